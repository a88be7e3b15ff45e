//! Converts between the released types of the command line and their successors, which define and parse the options.

use std::ffi::OsString;

/// A released type, or the type of one of its fields.
pub(in crate::compat) trait Released: Sized {
    /// The type that dlock itself uses.
    type Successor;

    /// Returns a later verb or option in `successor` without which it would mean something else.
    fn novelty(_: &Self::Successor) -> Option<&'static str> {
        None
    }

    /// Returns [`Self::of`], or a message if there is a [`Self::novelty`].
    fn checked(successor: Self::Successor) -> Result<Self, String> {
        match Self::novelty(&successor) {
            Some(name) => Err(format!("'{name}' is newer than the types of this program; use the dlock command")),
            None => Ok(Self::of(successor)),
        }
    }

    /// Returns the part of `successor` that the released type has room for.
    fn of(successor: Self::Successor) -> Self;

    /// Returns the same value, with the defaults for all later options.
    fn successor(&self) -> Self::Successor;
}

pub(super) fn unknown_argument(message: String) -> clap::Error {
    clap::Error::raw(clap::error::ErrorKind::UnknownArgument, message)
}

/// Implements [`Released`] for types that are their own successors.
macro_rules! unchanged {
    ($($type:ty),*) => {$(
        impl Released for $type {
            type Successor = Self;

            fn of(successor: Self) -> Self {
                successor
            }

            fn successor(&self) -> Self {
                self.clone()
            }
        }
    )*};
}

unchanged!(bool, u8, u32, u64, i32, String, OsString, Vec<String>, Vec<OsString>);

impl<T: Released> Released for Option<T> {
    type Successor = Option<T::Successor>;

    fn of(successor: Self::Successor) -> Self {
        successor.map(T::of)
    }

    fn successor(&self) -> Self::Successor {
        self.as_ref().map(T::successor)
    }
}

/// Implements a trait of clap for released types, by their successors of the same names.
macro_rules! parsed_as_successor {
    (FromArgMatches: $name:ident) => {
        impl clap::FromArgMatches for $name {
            fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
                Self::checked(args::$name::from_arg_matches(matches)?).map_err(super::convert::unknown_argument)
            }

            fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
                let mut successor = self.successor();
                successor.update_from_arg_matches(matches)?;
                *self = Self::checked(successor).map_err(super::convert::unknown_argument)?;
                Ok(())
            }
        }
    };
    (Args: $($name:ident)*) => {$(
        parsed_as_successor!(FromArgMatches: $name);

        impl clap::Args for $name {
            fn group_id() -> Option<clap::Id> {
                args::$name::group_id()
            }

            fn augment_args(command: clap::Command) -> clap::Command {
                args::$name::augment_args(command)
            }

            fn augment_args_for_update(command: clap::Command) -> clap::Command {
                args::$name::augment_args_for_update(command)
            }
        }
    )*};
}

/// Defines public structs whose fields are a part of those of their successors.
macro_rules! released_structs {
    ($($(#[$attribute:meta])* $name:ident { $($field:ident: $type:ty),* $(,)? })*) => {$(
        $(#[$attribute])*
        #[derive(Debug)]
        pub struct $name {
            $(pub $field: $type,)*
        }

        impl Released for $name {
            type Successor = args::$name;

            fn of(successor: args::$name) -> Self {
                Self { $($field: Released::of(successor.$field),)* }
            }

            fn successor(&self) -> args::$name {
                let mut successor = args::$name::default();
                $(successor.$field = self.$field.successor();)*
                successor
            }
        }

        parsed_as_successor!(Args: $name);
    )*};
}

/// Defines public enums for the values of options. The first variant is the default.
macro_rules! released_values {
    ($($(#[$attribute:meta])* $name:ident { $default:ident: $default_help:tt, $other:ident: $other_help:tt })*) => {$(
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
        pub enum $name {
            #[default]
            #[doc = $default_help]
            $default,
            #[doc = $other_help]
            $other,
        }

        impl Released for $name {
            type Successor = args::$name;

            fn of(successor: args::$name) -> Self {
                match successor {
                    args::$name::$default => Self::$default,
                    args::$name::$other => Self::$other,
                }
            }

            fn successor(&self) -> args::$name {
                match self {
                    Self::$default => args::$name::$default,
                    Self::$other => args::$name::$other,
                }
            }
        }
    )*};
}

pub(super) use {parsed_as_successor, released_structs, released_values};
