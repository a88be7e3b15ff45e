//! Errors of MySQL and MariaDB servers, and what they mean for a lock.
//!
//! The numbers are those of the MySQL reference manual ("Server Error Message Reference") and of the MariaDB
//! documentation ("Error Codes").

use super::address::Address;
use crate::store::ErrorKind;
use crate::store::api::error::{PRUNE_ADVICE, shown};
use crate::store::net::error::{self, ClassifyError, unprepared};

/// An error in an exchange with a server.
pub(super) type RequestError = error::RequestError<ServerError>;

/// An error that a server reports, or a reason why it is unsuitable.
#[derive(Debug)]
pub(in crate::store) enum ServerError {
    /// An error message of the server.
    Refused(SqlError),
    /// The server is read-only.
    Replica,
    /// The tables do not exist and the user may not create them, for this reason.
    Unprepared(String),
    /// The table would take two rows for one key.
    NoUniqueKey,
    /// Another session keeps the tables locked.
    TableLocked,
    /// The waiters have all connections that holders do not need.
    Crowded,
}

/// An error message of a server.
#[derive(Clone, Debug)]
pub(in crate::store) struct SqlError {
    pub(super) code: u16,
    pub(super) message: String,
    /// Whether the server was to commit a transaction.
    pub(super) at_commit: bool,
}

/// A transaction collided with another one and can be tried again at once: duplicate key, deadlock, the row has changed
/// since it was read (MariaDB), a conflict in a cluster, and a deadlock at the turnstile.
const COLLISIONS: [u16; 5] = [1062, 1213, 1020, 3101, 3058];

/// The row stayed locked: the usual wait is over, the statement was not to wait, or others are at the turnstile; see
/// [`super::schema::Statements::lock`].
const LOCKED_OUT: [u16; 3] = [1205, 3572, 1690];

/// The server ended the statement: `KILL QUERY`, or a time limit of MySQL or MariaDB.
const INTERRUPTED: [u16; 3] = [1317, 3024, 1969];

/// The server is about to close the connection: a shutdown, `KILL`, or a session that was idle for too long.
const FAREWELLS: [u16; 3] = [1053, 1927, 4031];

/// The server has no connection left, for anyone or for this user.
const CROWDED: [u16; 3] = [1040, 1203, 1226];

/// The server takes no writes: `read_only`, or `innodb_read_only`.
const READ_ONLY: [u16; 5] = [1290, 1792, 1836, 1036, 1874];

/// The server cannot create a table, or cannot lock it. The message ends with the reason.
const ENGINE_FAILED: [u16; 2] = [1005, 1015];

/// The server is a node of a cluster that has lost the majority, or still joins it.
const NOT_READY: u16 = 1047;

/// The disk or the table is full.
const FULL: [u16; 2] = [1021, 1114];

/// A commit failed for a reason outside the server, say in a cluster.
const FAILED_COMMIT: u16 = 1180;

/// The errors by which servers and proxies refuse `GET_LOCK`: an error without a number of its own (Percona XtraDB Cluster),
/// an unsupported feature (MariaDB 10.6.13 with Galera), an unknown function, and one that the user may not call.
const NO_NAMED_LOCKS: [u16; 4] = [1105, 1235, 1305, 1370];

/// The server refuses the login: user or password, host, account, plugin.
const NO_LOGIN: [u16; 8] = [1045, 1129, 1130, 1251, 1698, 1820, 1862, 3118];

/// The server has blocked the account after too many wrong passwords: on MySQL, and on MariaDB.
const BLOCKED_ACCOUNT: [u16; 2] = [3955, 4150];

/// A proxy has lost the server.
const SERVER_LOST: [u16; 2] = [2006, 2013];

/// The user lacks a right.
const DENIED: [u16; 4] = [1044, 1142, 1143, 1227];

/// The further errors that do not pass by themselves.
const PERMANENT: [&[u16]; 5] = [
    &BLOCKED_ACCOUNT,
    // The handshake, the database, the name of a table, a missing login plugin, a demand for TLS, and a locked account.
    &[1043, 1046, 1049, 1102, 1103, 1146, 1524, 3159, 4151],
    // A statement, a variable or a function that the server does not know or allow.
    &[1064, 1193, 1231, 1235, 1286, 1305, 1370, 1665],
    // A table with other columns.
    &[1054, 1071, 1136, 1364, 1709],
    // A value that does not fit.
    &[1153, 1267, 1300, 1366, 1406],
];

/// The errors that may be over soon: an interrupted statement or commit, a collision, a shutdown, a full disk or table, a cluster
/// node that is not ready, and a lost connection between a proxy and the server.
const PASSING: [&[u16]; 6] =
    [&INTERRUPTED, &COLLISIONS, &FAREWELLS, &SERVER_LOST, &FULL, &[NOT_READY, FAILED_COMMIT, 9001]];

impl SqlError {
    fn is_in(&self, lists: &[&[u16]]) -> bool {
        lists.iter().any(|list| list.contains(&self.code))
    }

    fn is_read_only(&self) -> bool {
        READ_ONLY.contains(&self.code) || ENGINE_FAILED.contains(&self.code) && self.message.contains("errno: 165")
    }

    fn is_ambiguous(&self) -> bool {
        self.at_commit && self.is_in(&[&FAREWELLS, &INTERRUPTED, &SERVER_LOST, &[NOT_READY, FAILED_COMMIT]])
    }
}

impl From<SqlError> for RequestError {
    fn from(error: SqlError) -> Self {
        Self::Server(ServerError::Refused(error))
    }
}

impl RequestError {
    /// Returns the number of the server's error, or 0 for other errors.
    pub(super) fn code(&self) -> u16 {
        match self.cause() {
            Self::Server(ServerError::Refused(error)) => error.code,
            _ => 0,
        }
    }

    /// Returns whether the transaction can be tried again at once.
    pub(super) fn is_collision(&self) -> bool {
        COLLISIONS.contains(&self.code())
    }

    /// Returns whether the row of a key stayed locked.
    pub(super) fn is_locked_out(&self) -> bool {
        LOCKED_OUT.contains(&self.code())
    }

    /// Returns whether another client, or a time limit, ended the statement.
    pub(super) fn is_interrupted(&self) -> bool {
        INTERRUPTED.contains(&self.code())
    }

    /// Returns whether the server does not know a system variable.
    pub(super) fn is_unknown_variable(&self) -> bool {
        self.code() == 1193
    }

    /// Returns whether the server may have refused a statement because it has no named locks.
    pub(super) fn may_lack_named_locks(&self) -> bool {
        NO_NAMED_LOCKS.contains(&self.code())
    }

    /// Returns whether the user may not do this.
    pub(super) fn is_denied(&self) -> bool {
        [1044, 1142].contains(&self.code())
    }

    /// Returns whether the server takes no writes.
    pub(super) fn is_read_only(&self) -> bool {
        match self.cause() {
            Self::Server(ServerError::Refused(error)) => error.is_read_only() || error.code == NOT_READY,
            failure => matches!(failure, Self::Server(ServerError::Replica)),
        }
    }

    /// Returns the error of a statement that waits for no row. `ER_LOCK_WAIT_TIMEOUT` then means that the table is locked.
    pub(super) fn of_table(self) -> Self {
        if self.code() == 1205 { Self::Server(ServerError::TableLocked) } else { self }
    }

    /// Returns whether another member of a cluster may do better, although this server takes writes.
    pub(super) fn is_of_this_member(&self) -> bool {
        let is_busy = matches!(self.cause(), Self::Server(ServerError::TableLocked | ServerError::Crowded));
        is_busy || self.is_timeout() || self.is_unknown()
    }

    /// Returns whether the server has turned dlock away for now, without telling whether it is the primary.
    pub(super) fn may_hide_primary(&self) -> bool {
        self.is_crowded() || self.is_unknown() || BLOCKED_ACCOUNT.contains(&self.code())
    }

    /// Returns whether the transaction may have been committed although the server reported an error.
    pub(super) fn is_ambiguous(&self) -> bool {
        matches!(self.cause(), Self::Server(ServerError::Refused(error)) if error.is_ambiguous())
    }

    /// Adds the information that the server was about to commit.
    pub(super) fn at_commit(self) -> Self {
        match self {
            Self::Server(ServerError::Refused(error)) => SqlError { at_commit: true, ..error }.into(),
            failure => failure,
        }
    }
}

impl ClassifyError for ServerError {
    type Address = Address;

    const SERVER: &str = "mysql";
    const PROTOCOL: &str = "the protocol of MySQL";
    const NO_TLS: (ErrorKind, &str) = (ErrorKind::Refused, "it does not speak TLS, and 'ssl-mode' demands it");

    fn without_password(self, address: &Address) -> Self {
        match self {
            Self::Refused(error) => {
                Self::Refused(SqlError { message: address.without_password(&error.message), ..error })
            }
            Self::Unprepared(why) => Self::Unprepared(address.without_password(&why)),
            other => other,
        }
    }

    fn is_farewell(&self) -> bool {
        matches!(self, Self::Refused(error) if FAREWELLS.contains(&error.code))
    }

    fn is_missing_store(&self) -> bool {
        // ER_NO_SUCH_TABLE
        matches!(self, Self::Refused(error) if error.code == 1146)
    }

    fn is_unknown(&self) -> bool {
        let Self::Refused(error) = self else { return false };
        let is_explained = error.is_read_only() || error.is_in(&[&CROWDED, &NO_LOGIN, &LOCKED_OUT, &DENIED]);
        !is_explained && !error.is_in(&PERMANENT) && !error.is_in(&PASSING)
    }

    fn is_definite(&self) -> bool {
        matches!(self, Self::Refused(error) if !error.is_ambiguous())
    }

    fn is_crowded(&self) -> bool {
        matches!(self, Self::Refused(error) if CROWDED.contains(&error.code))
    }

    fn is_blocked(&self) -> bool {
        matches!(self, Self::TableLocked)
    }

    fn meaning(self, address: &Address) -> (ErrorKind, String) {
        match self {
            Self::Refused(error) => classify(&error, address),
            Self::Replica => (ErrorKind::Unreachable, READS_ONLY.into()),
            Self::Unprepared(why) => unprepared(&format!("table '{}'", address.table.prefix()), &why),
            Self::NoUniqueKey => (ErrorKind::Unfit, address.table.no_key("name")),
            Self::TableLocked => (ErrorKind::Crowded, address.table.is_locked()),
            Self::Crowded => (ErrorKind::Crowded, "too few of its connections are left for waiters".into()),
        }
    }
}

const READS_ONLY: &str = "it is read-only, like a replica, and grants no locks";

/// Classifies an error message of the server.
fn classify(error: &SqlError, address: &Address) -> (ErrorKind, String) {
    let text = shown(&error.message);
    match error.code {
        // The replica may become the primary soon.
        _ if error.is_read_only() => (ErrorKind::Unreachable, READS_ONLY.into()),
        code if CROWDED.contains(&code) => (ErrorKind::Crowded, format!("it says '{text}'")),
        code if NO_LOGIN.contains(&code) => (ErrorKind::Refused, format!("it says '{text}'")),
        code if LOCKED_OUT.contains(&code) => {
            (ErrorKind::Unreachable, "another client keeps the key's row locked".into())
        }
        code if DENIED.contains(&code) => {
            let user = &address.access.user;
            (ErrorKind::Refused, format!("it says '{text}'; 'dlock setup --print' prints what user '{user}' needs"))
        }
        1049 => {
            let database = &address.access.database;
            (ErrorKind::Unfit, format!("it has no database '{database}'; name another one in the URL, or create it"))
        }
        code if FULL.contains(&code) => (ErrorKind::Unreachable, format!("it says '{text}'; {PRUNE_ADVICE}")),
        _ if error.is_in(&PASSING) => (ErrorKind::Unreachable, format!("it says '{text}'")),
        code => (ErrorKind::Unfit, format!("it says '{text}' ({code})")),
    }
}
