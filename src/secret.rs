//! Keeps secret text out of messages.

use std::fmt;

/// A password, or a text that may contain one.
///
/// It has no `Display`, and its `Debug` output hides the text. Only [`Secret::expose`] returns the text.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Secret<T = String>(T);

impl<T> Secret<T> {
    /// Wraps a text.
    pub(crate) const fn new(text: T) -> Self {
        Self(text)
    }

    /// Returns the text, to send it to a server or to pass it to a command.
    pub(crate) const fn expose(&self) -> &T {
        &self.0
    }
}

impl<T> fmt::Debug for Secret<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Display;
    use std::marker::PhantomData;

    use super::Secret;

    struct DisplayCheck<T>(PhantomData<T>);

    trait Otherwise {
        const IS_SHOWN: bool = false;
    }

    impl<T> Otherwise for DisplayCheck<T> {}

    /// This constant takes precedence over that of the trait, where it exists.
    impl<T: Display> DisplayCheck<T> {
        const IS_SHOWN: bool = true;
    }

    #[test]
    fn a_secret_cannot_be_formatted_as_text() {
        const { assert!(DisplayCheck::<String>::IS_SHOWN && !DisplayCheck::<Secret>::IS_SHOWN) };
        assert_eq!(format!("{:?}", Secret::new("x")), "(hidden)");
    }
}
