//! Defines enums whose variants users know by a fixed text. Scripts and alerts rely on that text, so it never changes.

/// An enum of [`stable_ids`].
pub(crate) trait StableIds: Sized + 'static {
    /// All variants.
    const ALL: &[Self];
}

/// Defines an enum, with the text of each variant beside its name.
macro_rules! stable_ids {
    ($(#[$attribute:meta])* $type:ident $($name:ident $text:literal)*) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $type {
            $($name,)*
        }

        impl $crate::codes::StableIds for $type {
            const ALL: &[Self] = &[$(Self::$name,)*];
        }

        impl $type {
            /// Returns the text that users see.
            pub(crate) const fn text(self) -> &'static str {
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

pub(super) use stable_ids;
