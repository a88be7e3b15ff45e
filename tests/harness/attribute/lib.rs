//! The attribute that runs a test in the harness. Rust needs a separate crate for it.

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// Marks a function as a test, and passes its body to `harness::run`.
///
/// # Panics
/// If the item is not a function.
#[proc_macro_attribute]
pub fn test(_arguments: TokenStream, function: TokenStream) -> TokenStream {
    let code = |text: &str| text.parse::<TokenStream>().expect("it is valid Rust");
    let mut head: Vec<TokenTree> = function.into_iter().collect();
    let Some(TokenTree::Group(body)) = head.pop() else { panic!("a test is a function") };
    let span = body.span();
    let closure = code("||").into_iter().chain([body.into()]).collect();
    let call = code("::harness::run").into_iter().chain([Group::new(Delimiter::Parenthesis, closure).into()]);
    let mut body = Group::new(Delimiter::Brace, call.chain(code(";")).collect());
    body.set_span(span);
    code("#[::core::prelude::v1::test]").into_iter().chain(head).chain([body.into()]).collect()
}
