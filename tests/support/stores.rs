//! Macros that run a test on several stores.
//!
//! Each macro takes the names of functions `fn promise(store: &Store)`. For each function it creates a module with one
//! test per store. If a server is not installed, the test is reported as skipped.
//!
//! Groups of Redis servers share nearly all code with a single server. So most tests run on a single server. Tests run
//! on groups if it matters which server has a key. `DLOCK_TEST_REDIS=sentinel` runs all tests on that group.

/// Creates the tests of one function on the named stores.
macro_rules! on_this_store {
    ($($store:ident)+: $promise:ident) => { $($crate::support::on_this_store!(@$store $promise);)+ };
    (@file $promise:ident) => {
        #[test]
        fn file() {
            super::$promise(&$crate::support::Store::new());
        }
    };
    (@redis $promise:ident) => {
        #[cfg(feature = "redis")]
        #[test]
        fn redis() {
            $crate::support::redis::on_the_usual_servers(super::$promise);
        }
    };
    (@postgres $promise:ident) => {
        #[cfg(feature = "postgres")]
        #[test]
        fn postgres() {
            $crate::support::postgres::on_a_share(super::$promise);
        }
    };
    (@mysql $promise:ident) => {
        #[cfg(feature = "mysql")]
        #[test]
        fn mysql() {
            $crate::support::mysql::on_a_share(super::$promise);
        }
    };
    (@nats $promise:ident) => {
        #[cfg(feature = "nats")]
        #[test]
        fn nats() {
            $crate::support::nats::on_a_share(super::$promise);
        }
    };
    (@etcd $promise:ident) => {
        #[cfg(feature = "etcd")]
        #[test]
        fn etcd() {
            $crate::support::etcd::on_a_share(super::$promise);
        }
    };
    // S3 refuses the signature of a host whose clock is months wrong.
    (@s3 a_run_that_waits_is_for_the_time_at_which_it_gets_the_key) => {};
    (@s3 a_monthly_job_succeeds_once_a_month) => {};
    (@s3 an_hourly_job_succeeds_in_every_real_hour) => {};
    (@s3 $promise:ident) => { $crate::support::on_this_store!(@crowds s3 $promise $promise); };
    (@kubernetes $promise:ident) => { $crate::support::on_this_store!(@crowds kubernetes $promise $promise); };
    // On these two stores all waiters are in one record, so the cost of a waiter is not constant, and crowds take long.
    (@crowds $store:ident three_hundred_waiters_get_the_key_at_a_constant_cost_each $promise:ident) => {};
    (@crowds $store:ident all_options_work_behind_a_hundred_waiters $promise:ident) => {
        $crate::support::on_this_store!(@http $store $promise #[ignore = "it takes long"]);
    };
    (@crowds $store:ident the_numbers_of_shuffled_builds_never_fall $promise:ident) => {
        $crate::support::on_this_store!(@http $store $promise #[ignore = "it takes long"]);
    };
    (@crowds $store:ident two_hundred_processes_that_start_at_once_all_get_the_key $promise:ident) => {
        $crate::support::on_this_store!(@http $store $promise #[ignore = "it takes long"]);
    };
    (@crowds $store:ident clients_with_and_without_timeouts_leave_no_waiter_behind $promise:ident) => {
        $crate::support::on_this_store!(@http $store $promise #[ignore = "it takes long"]);
    };
    (@crowds $store:ident $name:ident $promise:ident) => { $crate::support::on_this_store!(@http $store $promise); };
    (@http kubernetes $promise:ident $(#[$attribute:meta])?) => {
        #[cfg(feature = "kubernetes")]
        #[test]
        $(#[$attribute])?
        fn kubernetes() {
            $crate::support::kubernetes::on_a_share(super::$promise);
        }
    };
    (@http s3 $promise:ident $(#[$attribute:meta])?) => {
        #[cfg(feature = "s3")]
        #[test]
        $(#[$attribute])?
        fn s3() {
            $crate::support::s3::on_a_share(super::$promise);
        }
    };
    (@quorum $promise:ident) => {
        #[cfg(feature = "redis")]
        #[test]
        fn quorum() {
            $crate::support::redis::on_a_share($crate::support::Store::on_quorum, super::$promise);
        }
    };
    (@valkey $promise:ident) => {
        #[cfg(feature = "redis")]
        #[test]
        fn valkey() {
            $crate::support::redis::on_a_server($crate::support::redis::VALKEY, super::$promise);
        }
    };
    (@sentinel $promise:ident) => {
        #[cfg(feature = "redis")]
        #[test]
        fn sentinel() {
            $crate::support::redis::on_a_share($crate::support::Store::on_sentinels, super::$promise);
        }
    };
    (@cluster $promise:ident) => {
        #[cfg(feature = "redis")]
        #[test]
        fn cluster() {
            $crate::support::redis::on_a_share($crate::support::Store::on_cluster, super::$promise);
        }
    };
    (@ring $promise:ident) => {
        #[cfg(feature = "redis")]
        #[test]
        fn ring() {
            $crate::support::redis::on_a_share($crate::support::Store::on_ring, super::$promise);
        }
    };
}
pub(crate) use on_this_store;

/// Creates tests on a lock directory and a Redis server. Meant for output that does not depend on the store.
macro_rules! on_file_and_redis {
    ($($promise:ident),+ $(,)?) => {
        $(mod $promise {
            $crate::support::on_this_store![file redis: $promise];
        })+
    };
}
pub(crate) use on_file_and_redis;

/// Creates tests on one store of each kind.
macro_rules! on_stores {
    ($($promise:ident),+ $(,)?) => {
        $(mod $promise {
            $crate::support::on_this_store![file redis postgres mysql nats etcd kubernetes s3: $promise];
        })+
    };
}
pub(crate) use on_stores;

/// Creates tests on one store of each kind and on a quorum of Redis servers.
///
/// A quorum has code of its own. It keeps no queue order and supports only exclusive holders.
macro_rules! on_stores_and_quorum {
    ($($promise:ident),+ $(,)?) => {
        $(mod $promise {
            $crate::support::on_this_store![file redis postgres mysql nats etcd kubernetes s3 quorum: $promise];
        })+
    };
}
pub(crate) use on_stores_and_quorum;

/// Creates tests on all stores that keep the queue in order and support shared holders and slots.
macro_rules! on_all_ordered_stores {
    ($($promise:ident),+ $(,)?) => {
        $(mod $promise {
            $crate::support::on_this_store![file redis postgres mysql nats etcd kubernetes s3 valkey sentinel cluster ring: $promise];
        })+
    };
}
pub(crate) use on_all_ordered_stores;

/// Creates tests on all stores.
macro_rules! on_all_stores {
    ($($promise:ident),+ $(,)?) => {
        $(mod $promise {
            $crate::support::on_this_store![file redis postgres mysql nats etcd kubernetes s3 valkey sentinel cluster ring quorum: $promise];
        })+
    };
}
pub(crate) use on_all_stores;

/// Repeats tests behind a PostgreSQL pooler that gives each transaction to another session.
///
/// Meant for tests that depend on sessions or notifications. `DLOCK_TEST_POOLER=all` runs the others there as well.
macro_rules! through_a_pooler {
    ($($promise:ident),+ $(,)?) => {
        #[cfg(feature = "postgres")]
        mod pooler {
            $(#[test]
            fn $promise() {
                $crate::support::postgres::through_a_pooler(super::$promise);
            })+
        }
    };
}
pub(crate) use through_a_pooler;

/// Creates tests that other load on the machine could break, because they measure the timing of a cluster or of a kill.
///
/// `tests/run --rest` runs them after all others, one at a time.
macro_rules! on_a_calm_machine {
    ($($test:ident),+ $(,)?) => {
        mod on_a_calm_machine {
            $(#[test]
            fn $test() {
                super::$test();
            })+
        }
    };
}
pub(crate) use on_a_calm_machine;
