//! Defines enums whose variants users know by a fixed text. Scripts and alerts rely on that text, so it never changes.

/// Defines an enum, with the text of each variant beside its name.
macro_rules! stable_ids {
    ($(#[$attribute:meta])* $type:ident $($name:ident $text:literal)*) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $type {
            $($name,)*
        }

        impl $type {
            /// All variants.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the text that users see.
            #[must_use]
            pub const fn text(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }
        }

        impl ::std::fmt::Display for $type {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.write_str(self.text())
            }
        }
    };
}

pub(crate) use stable_ids;
