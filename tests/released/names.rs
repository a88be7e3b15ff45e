//! Every name that the documentation of a released library shows can still be used. The compiler checks it.

/// Names methods and constants of types, to see that they are there.
macro_rules! name_methods {
    ($($owner:ty: $($method:ident)+;)+) => { $($(let _ = <$owner>::$method;)+)+ };
}

mod v0_1_0;
#[cfg(feature = "mysql")]
mod v0_2_0;
