//! Random operations must have the same results in PostgreSQL as in the model of the lock.

use dlock::store::{PostgresAddress, PostgresBackend, RecordStore};

use crate::lock_rules::differential::{WITHIN, agree, changes_once_after_a_stop};
use crate::support::Store;
use crate::support::postgres::{has_pooler, has_postgres};

fn a_table_agrees_with_the_model(store: &Store, cases: u32) {
    let address = PostgresAddress::parse(store.url(), "/".as_ref()).expect("a URL");
    let table = RecordStore::new(PostgresBackend::new(&address, true, WITHIN));
    store.run(&["setup"]).is(0, "", "");
    let forget = || drop(store.sql("DELETE FROM TABLE; DELETE FROM TABLE_life"));
    agree(&table, &|now| table.backend().set_clock(Some(now)), &forget, cases);
}

#[test]
fn a_table_agrees_with_the_model_directly() {
    if has_postgres() {
        a_table_agrees_with_the_model(&Store::on_postgres(), 40);
    }
}

#[test]
fn a_table_agrees_with_the_model_through_a_pooler() {
    if has_postgres() && has_pooler() {
        a_table_agrees_with_the_model(&Store::on_pooler(), 20);
    }
}

#[test]
fn a_client_that_was_stopped_in_a_transaction_tries_again() {
    if has_postgres() {
        let store = Store::on_postgres();
        let address = PostgresAddress::parse(store.url(), "/".as_ref()).expect("a URL");
        let wait_for_row = || drop(store.sql("SELECT 1 FROM TABLE FOR UPDATE"));
        changes_once_after_a_stop(&PostgresBackend::new(&address, true, WITHIN), &wait_for_row);
    }
}
