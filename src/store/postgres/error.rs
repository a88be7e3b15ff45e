//! Errors of PostgreSQL servers, and what they mean for a lock.

use fallible_iterator::FallibleIterator as _;
use postgres_protocol::message::backend::ErrorResponseBody;

use super::address::Address;
use crate::store::ErrorKind;
use crate::store::api::error::{PRUNE_ADVICE, shown};
use crate::store::net::error::{self, ClassifyError, unprepared};
use crate::store::net::tls;

/// An error in an exchange with a server.
pub(super) type RequestError = error::RequestError<ServerError>;

/// An error that a server reports, or a reason why it is unsuitable.
#[derive(Debug)]
pub(in crate::store) enum ServerError {
    /// An error message of the server.
    Refused(SqlError),
    /// The server is a standby.
    Standby,
    /// The server is read-only for this user, and the URL asks for one that is not.
    ReadOnly,
    /// The server is read-only for this user, and gets the table by logical replication.
    Subscriber,
    /// The server has committed, but has stopped to wait for its synchronous standby.
    Unconfirmed,
    /// The table is not in the `search_path`, but in this schema.
    InOtherSchema(String),
    /// The tables do not exist, and this publication would include them.
    Published(String),
    /// Row-level security may hide records from this role. Behind a pooler, the user of the URL may have another name.
    HiddenRows(String),
    /// The tables do not exist and the user may not create them, for this reason.
    Unprepared(String),
    /// The tables do not exist, and there is no schema to create them in.
    NoSchema,
    /// The waiters have all connections that holders do not need.
    Crowded,
    /// A pooler has accepted the login, but has not passed on the first statement.
    NoSession,
}

/// An error message of a server.
#[derive(Clone, Debug)]
pub(in crate::store) struct SqlError {
    /// SQLSTATE (PostgreSQL, appendix A).
    pub(super) code: String,
    pub(super) message: String,
    pub(super) stage: Stage,
    /// Whether it names a place in the statement.
    pub(super) has_position: bool,
}

/// The classes of errors that do not pass by themselves: features (0A), data (22), constraints (23), the login (28), the
/// database and the schema (3D, 3F), syntax and rights (42), limits of the program (54), and a fixed parameter (55P02).
const PERMANENT: [&str; 9] = ["0A", "22", "23", "28", "3D", "3F", "42", "54", "55P02"];

/// The classes of errors that may be over soon: connections (08), transactions that collide or may not write (25, 40), lack of
/// resources (53), locks (55P03), actions of an operator (57), and errors of the system (58, XX).
const PASSING: [&str; 8] = ["08", "25", "40", "53", "55P03", "57", "58", "XX"];

/// What poolers say at their limit of clients, and to a client that has waited too long for a session. Their codes are the same
/// for all errors: 08P01 for `PgBouncer`, and XX000 for Supavisor.
const POOL_IS_FULL: [&str; 6] = [
    "no more connections allowed",
    "client connections exceeded",
    "query_wait_timeout",
    "max clients reached",
    "max client connections reached",
    "unable to check out",
];

/// What the server was doing when it reported an error. The same code can mean different things.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Stage {
    Login,
    Statement,
    /// The last round trip of a transaction, which ends with `COMMIT`.
    Commit,
}

impl SqlError {
    pub(super) fn read(body: &ErrorResponseBody) -> Self {
        let mut error =
            Self { code: String::new(), message: String::new(), stage: Stage::Statement, has_position: false };
        let mut fields = body.fields();
        while let Ok(Some(field)) = fields.next() {
            let value = || String::from_utf8_lossy(field.value_bytes()).into_owned();
            match field.type_() {
                b'C' => error.code = value(),
                b'M' => error.message = value(),
                b'P' => error.has_position = true,
                _ => {}
            }
        }
        error
    }

    /// Returns whether a standby refused to write: `read_only_sql_transaction`, or `feature_not_supported` for a
    /// transaction in mode READ WRITE. A proxy reports the latter at login, for a parameter that it does not know.
    fn is_from_standby(&self) -> bool {
        self.code == "25006" || self.code == "0A000" && self.stage != Stage::Login
    }

    /// Returns whether the error is `too_many_connections`, or that of a pooler at its limit.
    fn is_crowded(&self) -> bool {
        let message = self.message.to_lowercase();
        self.code == "53300" || self.is_in(&["08P01", "XX000"]) && POOL_IS_FULL.iter().any(|it| message.contains(it))
    }

    /// Returns whether a whole table stayed locked. The server waits for a table while it parses its name, and for a row later.
    fn is_table_locked(&self) -> bool {
        self.code == "55P03" && self.has_position
    }

    fn is_in(&self, classes: &[&str]) -> bool {
        classes.iter().any(|class| self.code.starts_with(class))
    }

    /// Returns whether the transaction may have been committed although the server, or a pooler, reported this error.
    ///
    /// That is so if the connection between them ended, an operator ended the session, the system failed, or an earlier commit
    /// is pending (`lock_not_available`).
    fn is_ambiguous(&self) -> bool {
        self.stage == Stage::Commit && self.is_in(&["08", "57P", "58", "XX", "55P03"])
    }
}

impl From<SqlError> for RequestError {
    fn from(error: SqlError) -> Self {
        Self::Server(ServerError::Refused(error))
    }
}

impl RequestError {
    /// Returns the SQLSTATE of the server's error, or an empty text for other errors.
    pub(super) fn code(&self) -> &str {
        match self.cause() {
            Self::Server(ServerError::Refused(error)) => &error.code,
            _ => "",
        }
    }

    /// Returns whether the transaction can be tried again at once. It collided with another one (`serialization_failure`,
    /// `deadlock_detected`), or this process was stopped in it (`idle_in_transaction_session_timeout`).
    pub(super) fn allows_retry(&self) -> bool {
        ["40001", "40P01", "25P03"].contains(&self.code())
    }

    /// Returns whether the server is a standby, or another kind of read-only copy.
    fn is_from_standby(&self) -> bool {
        match self.cause() {
            Self::Server(ServerError::Refused(error)) => error.is_from_standby(),
            failure => {
                matches!(failure, Self::Server(ServerError::Standby | ServerError::ReadOnly | ServerError::Subscriber))
            }
        }
    }

    /// Returns whether the row of a key stayed locked: `lock_not_available`, or `query_canceled` if that took several
    /// waits.
    pub(super) fn is_locked_out(&self) -> bool {
        let is_table = matches!(self.cause(), Self::Server(ServerError::Refused(error)) if error.is_table_locked());
        ["55P03", "57014"].contains(&self.code()) && !is_table
    }

    /// Returns whether another session may not have the error: the server is a standby, or it or a pooler has failed.
    pub(super) fn needs_new_connection(&self) -> bool {
        let is_server_fault = matches!(self.cause(), Self::Server(ServerError::Refused(error)) if error.is_in(&["08", "57P", "58", "XX"]));
        is_server_fault || self.is_timeout() || self.is_from_standby() || self.is_unknown()
    }

    /// Returns whether the server has no room for notifications: `program_limit_exceeded`.
    ///
    /// No other statement of dlock can exceed such a limit.
    pub(super) fn is_full_queue(&self) -> bool {
        self.code() == "54000"
    }

    /// Returns whether the encoding of the database lacks a character: `untranslatable_character`.
    pub(super) fn is_untranslatable(&self) -> bool {
        self.code() == "22P05"
    }

    /// Removes the information that nothing was changed, because a statement that does the change is on its way.
    pub(super) fn after_revert(self) -> Self {
        match self {
            Self::Unchanged(failure) => failure.after_revert(),
            Self::AtServer { server, failure } => Self::AtServer { server, failure: failure.after_revert().into() },
            failure => failure.at_commit(),
        }
    }

    /// Adds the information that the transaction was about to be committed.
    pub(super) fn at_commit(self) -> Self {
        match self {
            Self::Server(ServerError::Refused(error)) => SqlError { stage: Stage::Commit, ..error }.into(),
            failure => failure,
        }
    }

    /// Returns whether the error is about the presence or absence of TLS, so that the other way to connect may work.
    pub(super) fn is_about_tls(&self) -> bool {
        // invalid_authorization_specification: pg_hba.conf has no line for such a connection.
        matches!(self.cause(), Self::Tls(_) | Self::NoTls) || self.code() == "28000"
    }
}

impl ClassifyError for ServerError {
    type Address = Address;

    const SERVER: &str = "postgres";
    const PROTOCOL: &str = "the protocol of PostgreSQL";
    const NO_TLS: (ErrorKind, &str) = (ErrorKind::Refused, "it does not speak TLS, and 'sslmode' demands it");

    fn of_tls(error: &rustls::Error) -> (ErrorKind, String) {
        tls::words(error, "?sslrootcert=FILE", "?sslcert=FILE&sslkey=FILE")
    }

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
        // The server sends these before it closes the connection: admin_shutdown and idle_session_timeout.
        matches!(self, Self::Refused(error) if ["57P01", "57P05"].contains(&&*error.code))
    }

    /// Returns whether the error is `undefined_table` or `invalid_schema_name`.
    fn is_missing_store(&self) -> bool {
        matches!(self, Self::Refused(error) if ["42P01", "3F000"].contains(&&*error.code))
    }

    fn is_unknown(&self) -> bool {
        matches!(self, Self::Refused(error) if !error.is_in(&PERMANENT) && !error.is_in(&PASSING))
    }

    fn is_definite(&self) -> bool {
        matches!(self, Self::Refused(error) if !error.is_ambiguous())
    }

    fn is_crowded(&self) -> bool {
        matches!(self, Self::Refused(error) if error.is_crowded())
    }

    fn is_blocked(&self) -> bool {
        matches!(self, Self::Refused(error) if error.is_table_locked())
    }

    fn meaning(self, address: &Address) -> (ErrorKind, String) {
        let table = address.table.prefix();
        match self {
            Self::Refused(error) => classify(&error, address),
            Self::Standby => (ErrorKind::Unreachable, STANDBY.into()),
            Self::ReadOnly => (
                ErrorKind::Unreachable,
                "it is read-only, and 'target_session_attrs' asks for a server that takes writes".into(),
            ),
            Self::Subscriber => {
                (ErrorKind::Unreachable, "it is a read-only subscriber; name its publisher first in the URL".into())
            }
            Self::Unconfirmed => {
                (ErrorKind::Unreachable, "its synchronous standby has not confirmed the change".into())
            }
            Self::InOtherSchema(schema) => (ErrorKind::Unfit, in_other_schema(table, &schema)),
            Self::Published(publication) => (ErrorKind::Unprepared, published(table, &publication)),
            Self::HiddenRows(role) => (ErrorKind::Refused, hidden_rows(address, &role)),
            Self::Unprepared(why) => unprepared(&format!("table '{table}'"), &why),
            Self::NoSchema => (ErrorKind::Unfit, no_schema(address)),
            Self::NoSession => (ErrorKind::Crowded, "its pooler has no free session, or the server is silent".into()),
            Self::Crowded => (ErrorKind::Crowded, "too few of its connections are left for waiters".into()),
        }
    }
}

/// Returns the message for a table that the session does not find, although another schema has it.
pub(super) fn in_other_schema(table: &str, schema: &str) -> String {
    format!(
        "its table '{table}' is in schema '{schema}', which is not in the search_path of this session; add \
         '?prefix={schema}.{table}' to the URL to share the locks, or name another schema there for a store of its own"
    )
}

/// Returns the message for missing tables that a run must not create.
pub(super) fn published(table: &str, publication: &str) -> String {
    format!(
        "it has no table '{table}', and a new one would stop the subscribers of publication '{publication}'; use another \
         database, or create the tables on each subscriber with 'dlock setup --print', and then run 'dlock setup'"
    )
}

fn hidden_rows(address: &Address, role: &str) -> String {
    // Without a role, the policy would show the secret ids of leases to all others.
    let role = format!("\"{}\"", shown(role).replace('"', "\"\""));
    let table = address.table.prefix();
    format!(
        "row-level security may hide locks in table '{table}' from user '{}'; turn it off, or run 'CREATE POLICY dlock ON \
         {table} TO {role} USING (true)', and the same for '{table}_life'",
        address.access.user
    )
}

/// Returns the message for missing tables that cannot be created without a schema.
fn no_schema(address: &Address) -> String {
    let (table, user) = (address.table.prefix(), &address.access.user);
    let why = match table.split_once('.') {
        Some((schema, _)) => format!("no schema '{schema}'; let an administrator create it, or name another one"),
        None => format!(
            "no schema for user '{user}' to create it in; name one with '?prefix=SCHEMA.{table}', or let an \
             administrator set the user's search_path and grant USAGE"
        ),
    };
    format!("it has no table '{table}', and {why}")
}

const STANDBY: &str = "it is a standby, which grants no locks";

/// Classifies an error message of the server.
fn classify(error: &SqlError, address: &Address) -> (ErrorKind, String) {
    let text = shown(&error.message);
    let (user, database) = (&address.access.user, &address.access.database);
    match &*error.code {
        // The standby may become the primary soon.
        _ if error.is_from_standby() => (ErrorKind::Unreachable, STANDBY.into()),
        _ if error.is_table_locked() => (ErrorKind::Crowded, address.table.is_locked()),
        // lock_not_available
        "55P03" => (
            ErrorKind::Unreachable,
            "another client keeps the key's row locked, or a commit waits for a standby".into(),
        ),
        _ if error.is_crowded() => (ErrorKind::Crowded, format!("it says '{text}'")),
        // disk_full
        "53100" => (ErrorKind::Unreachable, format!("it says '{text}'; {PRUNE_ADVICE}")),
        "28000" | "28P01" => (ErrorKind::Refused, format!("it says '{text}'")),
        // invalid_column_reference: no unique index fits `ON CONFLICT`.
        "42P10" => (
            ErrorKind::Unfit,
            format!(
                "{}, or the same for '{}_life' with (key, lease)",
                address.table.no_key("key"),
                address.table.prefix()
            ),
        ),
        "22P05" => (ErrorKind::Unfit, format!("it says '{text}'; use another key or owner, or a database in UTF8")),
        // insufficient_privilege
        "42501" if error.message.contains("row-level security") => {
            (ErrorKind::Refused, hidden_rows(address, &address.access.user))
        }
        "42501" => {
            (ErrorKind::Refused, format!("it says '{text}'; 'dlock setup --print' prints what user '{user}' needs"))
        }
        // invalid_catalog_name
        "3D000" => {
            (ErrorKind::Unfit, format!("it has no database '{database}'; name another one in the URL, or create it"))
        }
        // Poolers use one code for all errors, so only the text tells them apart.
        "08P01" if error.message.contains("unsupported startup parameter") => {
            (ErrorKind::Unfit, format!("it says '{text}'; a pooler does not accept '?options='"))
        }
        "08P01" if error.message.contains("no such database") => (ErrorKind::Unfit, format!("it says '{text}'")),
        "08P01" if error.message.contains("no such user") || error.message.contains("auth") => {
            (ErrorKind::Refused, format!("it says '{text}'"))
        }
        _ if error.is_in(&PASSING) => (ErrorKind::Unreachable, format!("it says '{text}'")),
        code => (ErrorKind::Unfit, format!("it says '{text}' ({code})")),
    }
}
