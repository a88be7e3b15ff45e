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

/// Defines a public enum with the released variants of an enum of [`stable_ids`]. Only that successor can grow.
macro_rules! released_ids {
    ($(#[$attribute:meta])* $type:ident of $successor:ty: $($name:ident)*) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[expect(missing_docs, reason = "the names speak for themselves, and the manual has a table of them")]
        pub enum $type {
            $($name,)*
        }

        impl $type {
            /// All variants.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the text that users see.
            #[must_use]
            pub const fn text(self) -> &'static str {
                self.successor().text()
            }

            pub(crate) const fn successor(self) -> $successor {
                match self {
                    $(Self::$name => <$successor>::$name,)*
                }
            }

            /// Returns the released variant, or `None` for a newer one.
            pub(crate) fn of(successor: $successor) -> Option<Self> {
                Self::ALL.iter().copied().find(|released| released.successor() == successor)
            }
        }

        impl ::std::fmt::Display for $type {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.write_str(self.text())
            }
        }
    };
}

pub(crate) use {released_ids, stable_ids};
