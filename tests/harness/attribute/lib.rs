//! The attributes that declare tests. Rust needs a separate crate for them.

use proc_macro::TokenStream;
use quote::{ToTokens as _, quote};
use syn::meta::ParseNestedMeta;
use syn::{Error, Expr, Ident, ItemFn, parse_macro_input, parse_quote, token};

/// Marks a function as a unit test, and passes its body to `harness::run_unit_test`.
#[proc_macro_attribute]
pub fn unit_test(arguments: TokenStream, function: TokenStream) -> TokenStream {
    parse_macro_input!(arguments as syn::parse::Nothing);
    let mut function = parse_macro_input!(function as ItemFn);
    let body = &function.block;
    function.block = parse_quote!({ ::harness::run_unit_test(|| #body); });
    quote!(#[::core::prelude::v1::test] #function).into()
}

/// Declares an end-to-end test to `tests/support/runner`, as in `#[test(quick(file, redis), ci(every_store), calm)]`.
///
/// `man/contributing/tests.md` explains the arguments.
#[proc_macro_attribute]
pub fn test(arguments: TokenStream, function: TokenStream) -> TokenStream {
    let mut declared = Arguments::default();
    let parser = syn::meta::parser(|argument| declared.add(&argument));
    parse_macro_input!(arguments with parser);
    let mut function = parse_macro_input!(function as ItemFn);

    let is_ignored = function.attrs.iter().any(|attribute| attribute.path().is_ident("ignore"));
    function.attrs.retain(|attribute| !attribute.path().is_ident("ignore"));
    let name = &function.sig.ident;
    let body = match function.sig.inputs.first() {
        None => quote!(Once),
        Some(_) if !declared.names_stores => {
            return Error::new(name.span(), "name its stores: #[test(quick(file, redis))]").to_compile_error().into();
        }
        Some(parameter) if parameter.to_token_stream().to_string().ends_with("str") => quote!(WithName),
        Some(_) => quote!(WithStore),
    };
    let mut tiers = declared.tiers;
    if tiers.is_empty() {
        tiers.push(parse_quote!((crate::support::runner::Tier::Quick, &[crate::support::stores::FILE])));
    }
    let load = declared.load.unwrap_or(parse_quote!(Usual));
    quote! {
        #function

        ::inventory::submit!(crate::support::runner::Declaration {
            path: concat!(module_path!(), "::", stringify!(#name)),
            tiers: &[#(#tiers),*],
            load: crate::support::runner::Load::#load,
            is_ignored: #is_ignored,
            body: crate::support::runner::Body::#body(#name),
        });
    }
    .into()
}

/// The arguments of [`macro@test`].
#[derive(Default)]
struct Arguments {
    /// Pairs of a tier and its stores.
    tiers: Vec<Expr>,
    names_stores: bool,
    load: Option<Ident>,
}

impl Arguments {
    fn add(&mut self, argument: &ParseNestedMeta<'_>) -> syn::Result<()> {
        let word = argument.path.require_ident()?;
        let text = word.to_string();
        let variant = || Ident::new(&(text[..1].to_uppercase() + &text[1..]), word.span());
        match &*text {
            "quick" | "ci" | "all" => self.add_tier(&variant(), argument)?,
            "crowd" | "calm" | "alone" if self.load.is_none() => self.load = Some(variant()),
            _ => {
                return Err(argument.error("expected tiers (quick, ci, all), and at most one of crowd, calm and alone"));
            }
        }
        Ok(())
    }

    /// Adds a tier with the stores in its parentheses. Without parentheses, the test needs no server.
    fn add_tier(&mut self, tier: &Ident, argument: &ParseNestedMeta<'_>) -> syn::Result<()> {
        let mut stores = Vec::new();
        if argument.input.peek(token::Paren) {
            self.names_stores = true;
            argument.parse_nested_meta(|store| {
                let name = store.path.require_ident()?;
                stores.push(Ident::new(&name.to_string().to_uppercase(), name.span()));
                Ok(())
            })?;
        } else {
            stores.push(parse_quote!(FILE));
        }
        self.tiers.push(parse_quote!((crate::support::runner::Tier::#tier, &[#(crate::support::stores::#stores),*])));
        Ok(())
    }
}
