//! Random operations must have the same results in PostgreSQL as in the model of the lock.

use dlock::store::{PostgresAddress, PostgresBackend};

use crate::model::lock_rules::differential::{WITHIN, agree};
use crate::support::Store;
use crate::support::postgres::{has_pooler, has_postgres};

fn a_table_agrees_with_the_model(store: &Store, cases: u32) {
    let table = connect(store);
    store.run(&["setup"]).store_id();
    agree(&table, &|now| table.set_clock(Some(now)), &|| forget(store), cases);
}

fn connect(store: &Store) -> PostgresBackend {
    let address = PostgresAddress::parse(store.url(), "/".as_ref()).expect("a URL");
    PostgresBackend::new(&address, true, WITHIN)
}

fn forget(store: &Store) {
    store.sql("DELETE FROM TABLE; DELETE FROM TABLE_life");
}

#[test(ci(postgres), crowd)]
fn a_table_agrees_with_the_model_directly() {
    if has_postgres() {
        a_table_agrees_with_the_model(&Store::on_postgres(), 40);
    }
}

#[test(ci(postgres), crowd)]
fn a_table_agrees_with_the_model_through_a_pooler() {
    if has_postgres() && has_pooler() {
        a_table_agrees_with_the_model(&Store::on_pooler(), 20);
    }
}
