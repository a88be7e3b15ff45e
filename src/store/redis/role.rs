//! Keeps a client that only reads from trusting a replica.

use std::sync::atomic::{AtomicBool, Ordering};

use super::pool::RequestOptions;
use super::request::Request;
use super::{RedisStore, sentinel};
use crate::os::clock::BootInstant;
use crate::store::{Cx, ErrorKind, StoreError};

impl RedisStore {
    /// Lets the reads of this store fail on a replica, which may lag behind. Sentinels and clusters lead to a master anyway.
    pub(in crate::store) fn for_reading(self) -> Self {
        Self { must_ask_role: AtomicBool::new(!self.router.has_failover()), ..self }
    }

    /// Fails if the server says that it is a replica. Each user may send `HELLO`, but a proxy may not know it.
    pub(super) fn check_role(&self, cx: Cx) -> Result<(), StoreError> {
        if !self.must_ask_role.load(Ordering::Relaxed) {
            return Ok(());
        }
        let hello = Request { slot: 0, command: redis::cmd("HELLO"), record_only: None };
        let until = BootInstant::now().after(self.time_left(cx));
        match self.router.ask(&hello, RequestOptions::until(until)) {
            Ok((reply, server)) if sentinel::field(&reply, "role") == Some("replica") => {
                self.router.pool.distrust(&server);
                let message = format!("{}: it is a replica, which may not know all locks", self.info.name);
                return Err(StoreError::new(ErrorKind::Unreachable, message).before_anything());
            }
            Err(failure) if failure.is_timeout() || failure.is_unsent() => return Err(self.store_error(failure)),
            _ => self.must_ask_role.store(false, Ordering::Relaxed),
        }
        Ok(())
    }
}
