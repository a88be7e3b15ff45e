//! Every name that the documentation of 0.1.0 or 0.2.0 shows can still be used. The compiler checks it.
//!
//! `api` has the items of the last release, with their fields, variants and signatures.

/// Names methods and constants of types, to see that they are there.
macro_rules! name_methods {
    ($($owner:ty: $($method:ident)+;)+) => { $($(let _ = <$owner>::$method;)+)+ };
}

mod v0_1_0;
#[cfg(feature = "mysql")]
mod v0_2_0;
