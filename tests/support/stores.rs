//! The stores that a test can name in its attribute. There, the names of these constants are in lower case.
//!
//! Groups of Redis servers share nearly all code with a single server. So most tests run on a single server. Tests run
//! on groups if it matters which server has a key. `DLOCK_TEST_REDIS=sentinel` runs all tests on that group.

use super::Store;

/// A way to give a test a store of its own.
pub(crate) struct Fixture {
    /// The last part of the name of the test.
    pub(crate) name: &'static str,
    /// The kind of server, as in `tests/run --all redis`.
    pub(crate) kind: &'static str,
    /// Runs a test on a new store. If the server is not installed, the test is reported as skipped.
    pub(crate) run: fn(fn(&Store)),
}

/// A store, or a set of stores.
pub(crate) enum Stores {
    One(Fixture),
    Set(&'static [Self]),
}

impl Stores {
    pub(crate) fn fixtures(&self) -> Vec<&Fixture> {
        match self {
            Self::One(fixture) => vec![fixture],
            Self::Set(members) => members.iter().flat_map(Self::fixtures).collect(),
        }
    }
}

/// Defines a store on a server. A build without that kind of server has no such store.
macro_rules! server {
    ($kind:literal, $name:literal, $run:expr) => {
        Stores::Set(&[
            #[cfg(feature = $kind)]
            Stores::One(Fixture { name: $name, kind: $kind, run: $run }),
        ])
    };
}

pub(crate) const FILE: Stores = Stores::One(Fixture { name: "file", kind: "file", run: |test| test(&Store::new()) });
pub(crate) const REDIS: Stores = server!("redis", "redis", super::redis::on_the_usual_servers);
pub(crate) const POSTGRES: Stores = server!("postgres", "postgres", super::postgres::on_a_share);
pub(crate) const MYSQL: Stores = server!("mysql", "mysql", super::mysql::on_a_share);
pub(crate) const NATS: Stores = server!("nats", "nats", super::nats::on_a_share);
pub(crate) const ETCD: Stores = server!("etcd", "etcd", super::etcd::on_a_share);
pub(crate) const KUBERNETES: Stores = server!("kubernetes", "kubernetes", super::kubernetes::on_a_share);
pub(crate) const S3: Stores = server!("s3", "s3", super::s3::on_a_share);
pub(crate) const NFS: Stores = server!("nfs", "nfs", |test| test(&Store::on_nfs()));

pub(crate) const VALKEY: Stores =
    server!("redis", "valkey", |test| super::redis::on_a_server(super::redis::VALKEY, test));
pub(crate) const SENTINEL: Stores =
    server!("redis", "sentinel", |test| super::redis::on_a_share(Store::on_sentinels, test));
pub(crate) const CLUSTER: Stores =
    server!("redis", "cluster", |test| super::redis::on_a_share(Store::on_cluster, test));
pub(crate) const RING: Stores = server!("redis", "ring", |test| super::redis::on_a_share(Store::on_ring, test));

/// A quorum has code of its own. It keeps no queue order and supports only exclusive holders.
pub(crate) const QUORUM: Stores = server!("redis", "quorum", |test| super::redis::on_a_share(Store::on_quorum, test));

/// A quorum of three nodes, one of which is down, so that each request waits for the two others.
///
/// Meant for tests that compare the times of two reads. Otherwise a read leaves out a node that is a little late.
pub(crate) const BARE_QUORUM: Stores = server!("redis", "bare_quorum", super::redis::on_a_bare_quorum);

/// PostgreSQL behind a pooler that gives each transaction to another session.
///
/// Meant for tests that depend on sessions or notifications. `DLOCK_TEST_POOLER=all` runs the others there as well.
pub(crate) const POOLER: Stores = server!("postgres", "pooler", super::postgres::through_a_pooler);

/// An S3 server that obeys the condition of a deletion, unlike the usual one.
pub(crate) const SEAWEEDFS: Stores = server!("s3", "seaweedfs", |test| {
    if let Some(server) = super::s3::Server::start(super::s3::SEAWEEDFS) {
        // A new server takes a quarter of a minute for its first lock.
        Store::on_s3(&server).run(&["run", "--store-timeout", "1m", "k", "--", "true"]).is(0, "", "");
        test(&Store::on_s3(&server));
    }
});

/// The stores of CI on which `dlock prune` works, one of each kind.
pub(crate) const PRUNABLE: Stores = Stores::Set(&[FILE, REDIS, POSTGRES, MYSQL, NATS, ETCD, KUBERNETES, NFS]);

/// One store of each kind.
pub(crate) const EACH_KIND: Stores = Stores::Set(&[FILE, REDIS, POSTGRES, MYSQL, NATS, ETCD, KUBERNETES, S3, NFS]);

/// The stores that keep the queue in order, and support shared holders and slots.
pub(crate) const ORDERED_STORES: Stores = Stores::Set(&[EACH_KIND, VALKEY, SENTINEL, CLUSTER, RING]);

pub(crate) const EVERY_STORE: Stores = Stores::Set(&[ORDERED_STORES, QUORUM]);

/// Every store that dlock connects to.
pub(crate) const EVERY_SERVER: Stores =
    Stores::Set(&[REDIS, POSTGRES, MYSQL, NATS, ETCD, KUBERNETES, S3, VALKEY, SENTINEL, CLUSTER, RING, QUORUM]);
