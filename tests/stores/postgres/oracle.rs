//! Random operations must have the same results in PostgreSQL as in the model of the lock.

use dlock::store::{PostgresAddress, PostgresBackend, RecordStore};

use crate::model::lock_rules::differential::{WITHIN, agree, changes_once_after_a_stop};
use crate::model::lock_rules::long_queue::{self, Clients};
use crate::support::Store;
use crate::support::postgres::{has_pooler, has_postgres};

fn a_table_agrees_with_the_model(store: &Store, cases: u32) {
    let table = connect(store);
    store.run(&["setup"]).store_id();
    agree(&table, &|now| table.backend().set_clock(Some(now)), &|| forget(store), cases);
}

fn connect(store: &Store) -> RecordStore<PostgresBackend> {
    let address = PostgresAddress::parse(store.url(), "/".as_ref()).expect("a URL");
    RecordStore::new(PostgresBackend::new(&address, true, WITHIN))
}

fn forget(store: &Store) {
    store.sql("DELETE FROM TABLE; DELETE FROM TABLE_life");
}

#[test(ci(postgres), crowd)]
fn a_long_queue_in_a_table_agrees_with_the_model() {
    if has_postgres() {
        let store = Store::on_postgres();
        store.run(&["setup"]).store_id();
        long_queue::agree(&|| connect(&store), PostgresBackend::set_clock, Clients::Shared, &|| forget(&store));
    }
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

#[test(ci(postgres), calm)]
fn a_client_that_was_stopped_in_a_transaction_tries_again() {
    if has_postgres() {
        let store = Store::on_postgres();
        let address = PostgresAddress::parse(store.url(), "/".as_ref()).expect("a URL");
        let wait_for_row = || drop(store.sql("SELECT 1 FROM TABLE FOR UPDATE"));
        changes_once_after_a_stop(&PostgresBackend::new(&address, true, WITHIN), &wait_for_row);
    }
}
