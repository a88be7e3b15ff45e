//! What the attribute `#[test]` says about a function, and the tests that follow from it.

use std::collections::{BTreeMap, BTreeSet};

use super::Load;
use crate::support::Store;
use crate::support::stores::{Fixture, Stores};

/// A selection of tests. `man/contributing/tests.md` says what belongs in each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Tier {
    Quick,
    Ci,
    All,
}

/// A function with the attribute `#[test]`.
pub(crate) struct Declaration {
    /// The path of the function, which begins with the name of the crate.
    pub(crate) path: &'static str,
    pub(crate) tiers: &'static [(Tier, &'static [Stores])],
    pub(crate) load: Load,
    pub(crate) is_ignored: bool,
    pub(crate) body: Body,
}

inventory::collect!(Declaration);

/// The function of a test.
#[derive(Clone, Copy)]
pub(crate) enum Body {
    /// It runs once, and starts the servers that it has declared.
    Once(fn()),
    /// It runs once for each store, and gets a new store.
    WithStore(fn(&Store)),
    /// It runs once for each store, and starts the server with this name.
    WithName(fn(&str)),
}

/// One call of a declared function.
pub(crate) struct Test {
    pub(crate) name: String,
    pub(crate) tiers: BTreeSet<Tier>,
    /// The kinds of store that it uses.
    pub(crate) kinds: BTreeSet<&'static str>,
    pub(crate) declaration: &'static Declaration,
    fixture: &'static Fixture,
}

/// Returns all tests of this program, in the order of their names.
pub(crate) fn all_tests() -> Vec<Test> {
    let mut tests = BTreeMap::new();
    for declaration in inventory::iter::<Declaration> {
        let (_crate, function) = declaration.path.split_once("::").expect("a function is in a crate");
        for (tier, stores) in declaration.tiers {
            for fixture in stores.iter().flat_map(Stores::fixtures) {
                let name = match declaration.body {
                    Body::Once(_) => function.to_owned(),
                    Body::WithStore(_) | Body::WithName(_) => format!("{function}::{}", fixture.name),
                };
                let new = Test { name, tiers: [Tier::All].into(), kinds: BTreeSet::new(), declaration, fixture };
                let test = tests.entry(new.name.clone()).or_insert(new);
                test.tiers.insert(*tier);
                test.kinds.insert(fixture.kind);
            }
        }
    }
    tests.into_values().collect()
}

impl Test {
    /// Returns a function that runs the test.
    pub(super) fn body(&self) -> impl Fn() + Copy + use<> {
        let Self { declaration, fixture, .. } = *self;
        move || match declaration.body {
            Body::Once(body) => body(),
            Body::WithStore(body) => (fixture.run)(body),
            Body::WithName(body) => body(fixture.name),
        }
    }
}
