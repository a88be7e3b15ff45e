//! Finds and creates the tables of a store, and makes sure that they are the ones that all its clients use.
//!
//! A name without a schema depends on `search_path`, which differs between users and may change. A second table would be a
//! second store.

use super::PostgresBackend;
use super::address::Target;
use super::error::{RequestError, ServerError};
use super::schema::{self, BEGIN, CREATION_LOCK};
use super::wire::connection::{Connection, Statement, plain, with};
use crate::codes::log_warn;
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::api::error::shown;
use crate::store::engine::Server as _;
use crate::store::sql::rows::QueryResult;

/// Lists the publications that include each new table of the database, and of the schema `$1` or the default one.
const PUBLICATIONS: &str = "SELECT pubname FROM pg_publication WHERE puballtables";
const SCHEMA_PUBLICATIONS: &str = "SELECT pubname FROM pg_publication_namespace \
     JOIN pg_publication AS publication ON publication.oid = pnpubid \
     JOIN pg_namespace AS namespace ON namespace.oid = pnnspid \
     WHERE nspname = coalesce(nullif($1, ''), current_schema())";

/// Reads whether the policies of the table `$1` for the command `$2` let this user see each row.
const SEES_ALL_ROWS: &str = "SELECT bool_or(polpermissive AND is_open) AND bool_and(polpermissive OR is_open) FROM \
     (SELECT polpermissive, coalesce(pg_get_expr(polqual, polrelid) = 'true', NOT polpermissive) AS is_open FROM pg_policy \
      WHERE polrelid = $1::regclass AND polcmd::text IN ('*', $2) AND EXISTS \
      (SELECT FROM unnest(polroles) AS role WHERE CASE role WHEN 0 THEN true ELSE pg_has_role(role, 'USAGE') END)) AS policies";

/// The commands of policies, as `pg_policy.polcmd` has them. Both apply to the lock of a row.
pub(super) const FOR_SELECT: &str = "r";
pub(super) const FOR_UPDATE: &str = "w";

/// Reads whether logical replication fills the table `$1` from another server.
const IS_SUBSCRIBED: &str = "SELECT EXISTS (SELECT FROM pg_subscription_rel WHERE srrelid = to_regclass($1))";

/// Reads whether statements find the tables `$1` and `$2`. They may miss a new table until its creator gives up [`CREATION_LOCK`].
const CAN_USE_TABLES: &str = "SELECT to_regclass($1) IS NOT NULL AND to_regclass($2) IS NOT NULL";

/// What a session sees of the tables.
pub(super) struct Tables {
    is_standby: bool,
    has_records: bool,
    has_liveness: bool,
    /// The schema that would get new tables.
    pub(super) target: Option<String>,
    /// The other schemas with such a table of dlock. It is empty if the URL names the schema.
    pub(super) elsewhere: Vec<String>,
}

impl PostgresBackend {
    pub(super) fn find_tables(&self, connection: &mut Connection, until: BootInstant) -> Result<Tables, RequestError> {
        let table = &self.address.table;
        let ([records, liveness], target) = (schema::oids(table), schema::target_schema(table));
        let found = format!("SELECT pg_is_in_recovery(), {records} IS NOT NULL, {liveness} IS NOT NULL, {target}");
        let results = connection.execute(&[plain(&found), plain(&schema::other_schemas(table))], until)?;
        let [found, elsewhere] = &results[..] else { return Err(RequestError::Protocol) };
        Ok(Tables {
            is_standby: found.is_true(0),
            has_records: found.is_true(1),
            has_liveness: found.is_true(2),
            target: found.value(3).map(Into::into),
            elsewhere: names(elsewhere),
        })
    }

    /// Executes statements on the tables. If those are missing, the error says so only if the store is really empty.
    pub(super) fn execute_on_tables(
        &self,
        connection: &mut Connection,
        statements: &[Statement],
        until: BootInstant,
    ) -> Result<Vec<QueryResult>, RequestError> {
        let results = connection.execute(statements, until);
        if results.as_ref().is_err_and(RequestError::is_missing_store) {
            if !connection.roll_back(until) {
                return Err(RequestError::Timeout);
            }
            self.find_tables(connection, until)?.check()?;
        }
        results
    }

    /// Fails if row-level security, which applies to this user, may hide rows from this `command`.
    pub(super) fn check_policies(
        &self,
        connection: &mut Connection,
        command: &str,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        if ask(connection, with(SEES_ALL_ROWS, [self.address.table.records(), command.into()]), until)? {
            return Ok(());
        }
        let results = connection.execute(&[plain("SELECT current_user")], until)?;
        let role = results.first().and_then(|result| result.value(0)).ok_or(RequestError::Protocol)?;
        Err(RequestError::Server(ServerError::HiddenRows(role.into())))
    }

    /// Fails if a session that is read-only by default shows that the locks are on another server.
    ///
    /// That default alone shows nothing: administrators also set it to guard a primary against mistakes.
    pub(super) fn check_read_only(&self, connection: &mut Connection, until: BootInstant) -> Result<(), RequestError> {
        if self.address.target == Target::ReadWrite {
            return Err(RequestError::Server(ServerError::ReadOnly));
        }
        if self.is_subscribed(connection, until)? {
            return Err(RequestError::Server(ServerError::Subscriber));
        }
        Ok(())
    }

    /// Returns whether a subscription fills the table, as far as the user may know.
    pub(super) fn is_subscribed(&self, connection: &mut Connection, until: BootInstant) -> Result<bool, RequestError> {
        let may_ask = ask(connection, plain("SELECT has_table_privilege('pg_subscription_rel', 'SELECT')"), until)?;
        Ok(may_ask && ask(connection, with(IS_SUBSCRIBED, [self.address.table.records()]), until)?)
    }

    /// Returns a publication that would send new tables to its subscribers. They stop at a table that they do not have.
    pub(super) fn publication(
        &self,
        connection: &mut Connection,
        until: BootInstant,
    ) -> Result<Option<String>, RequestError> {
        let mut results = connection.execute(&[plain(PUBLICATIONS)], until)?;
        // Servers before version 15 have no publications of schemas.
        let of_schema = with(SCHEMA_PUBLICATIONS, [self.address.table.container().unwrap_or_default().into()]);
        results.extend(RequestError::unless_missing(connection.execute(&[of_schema], until))?.into_iter().flatten());
        Ok(results.iter().flat_map(names).next())
    }

    /// Returns whether the first lock would create the tables. Fails as that lock would if it could not.
    pub(super) fn would_create_tables(
        &self,
        connection: &mut Connection,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let found = self.find_tables(connection, until)?;
        if found.has_records && found.has_liveness {
            return Ok(false);
        }
        found.check()?;
        if let Some(publication) = self.publication(connection, until)? {
            return Err(RequestError::Server(ServerError::Published(publication)));
        }
        let schema = found.target.ok_or(RequestError::Server(ServerError::NoSchema))?;
        if !ask(connection, with("SELECT has_schema_privilege($1::text, 'CREATE')", [schema.clone()]), until)? {
            let reason = format!("the user lacks CREATE on schema '{}'", shown(&schema));
            return Err(RequestError::Server(ServerError::Unprepared(reason)));
        }
        Ok(true)
    }

    /// Creates the tables if they do not exist.
    pub(super) fn create_tables(&self, until: BootInstant) -> Result<(), RequestError> {
        match self.with_connection(Cx::until(until), |connection, until| self.create_on(connection, until)) {
            // insufficient_privilege
            Err(failure) if failure.code() == "42501" => {
                let RequestError::Server(ServerError::Refused(error)) = failure.cause() else { return Err(failure) };
                Err(RequestError::Server(ServerError::Unprepared(shown(&error.message))).unchanged())
            }
            created => created.map_err(RequestError::unchanged),
        }
    }

    fn create_on(&self, connection: &mut Connection, until: BootInstant) -> Result<(), RequestError> {
        let table = &self.address.table;
        if ask(connection, with(CAN_USE_TABLES, [table.records(), table.liveness()]), until)? {
            return Ok(());
        }
        let publication = self.publication(connection, until)?;
        // The client that had the lock before may have used another schema.
        connection.execute(&[plain(BEGIN), plain(CREATION_LOCK)], until)?;
        let found = self.find_tables(connection, until)?;
        found.check()?;
        let mut creation = if found.has_records { Vec::new() } else { schema::create_records(table).into() };
        creation.extend((!found.has_liveness).then(|| schema::create_liveness(table)));
        if !creation.is_empty() && found.target.is_none() {
            return Err(RequestError::Server(ServerError::NoSchema));
        }
        let statements: Vec<_> = creation.iter().map(|text| plain(text)).chain([plain("COMMIT")]).collect();
        connection.execute(&statements, until)?;
        if let Some(publication) = publication {
            let prefix = table.prefix();
            log_warn!(
                Config,
                "publication '{publication}' includes the new tables '{prefix}' and '{prefix}_life'; create them on each \
                 subscriber now, with 'dlock setup --print', or its replication stops"
            );
        }
        Ok(())
    }
}

impl Tables {
    /// Fails if the table is missing here, but the store may have it.
    fn check(&self) -> Result<(), RequestError> {
        match self.elsewhere.first() {
            _ if self.is_standby => Err(RequestError::Server(ServerError::Standby)),
            Some(schema) if !self.has_records => Err(RequestError::Server(ServerError::InOtherSchema(schema.clone()))),
            _ => Ok(()),
        }
    }
}

/// Executes a query whose answer is true or false.
fn ask(connection: &mut Connection, query: Statement, until: BootInstant) -> Result<bool, RequestError> {
    Ok(connection.execute(&[query], until)?.first().is_some_and(|result| result.is_true(0)))
}

/// Returns the first column of a result, as it can stand in a message.
fn names(result: &QueryResult) -> Vec<String> {
    result.rows.iter().filter_map(|row| row.first()?.as_deref()).map(shown).collect()
}
