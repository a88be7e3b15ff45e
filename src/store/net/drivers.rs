//! Shared by the URL parsers that accept the parameters of other programs' drivers and frameworks.
//!
//! Drivers differ in spelling, so the names here are in lowercase, without `-` and `_`.

/// Parameters that change neither the server, the database and the login, nor what TLS protects. dlock ignores them.
const HARMLESS: [&str; 7] = [
    // Connection pools.
    "pool poolsize maxpoolsize minpoolsize maxoverflow poolrecycle poolpreping poolmaxconns poolminconns \
     poolmaxconnlifetime poolmaxconnidletime poolhealthcheckperiod connectionlimit maxconnections maxidle queuelimit \
     waitforconnections maxconnectionlifetime maxidleconnectionlifetime reapingfrequency connmaxage connhealthchecks \
     persistent pgbouncer supa max",
    // Retries and checks of connections.
    "reconnect autoreconnect maxreconnects failoverreadonly keepalive tcpkeepalive enablekeepalive socketkeepalive \
     tcpnodelay checkconnliveness rejectreadonly healthcheckinterval loadbalancehosts hostrecheckseconds",
    // The conversion of values.
    "charset encoding collation characterencoding charactersetresults connectioncollation useunicode binaryprefix \
     parsetime loc timezone servertimezone connectiontimezone forceconnectiontimezonetosession uselegacydatetimecode \
     usejdbccomplianttimezoneshift zerodatetimebehavior tinyint1isbit datestrings decimalnumbers supportbignumbers \
     bignumberstrings typecast stringtype binaryparameters binarytransfer decoderesponses",
    // Statements and transactions.
    "preparedstatements prepare preparethreshold preparedstatementcachesize preparedstatementcachequeries \
     statementcachesize statementcachecapacity statementcachemode statementlimit defaultqueryexecmode preferquerymode \
     prefersimpleprotocol cacheprepstmts prepstmtcachesize prepstmtcachesqllimit useserverprepstmts interpolateparams \
     rewritebatchedstatements rewritebatchedinserts multistatements multiplestatements allowmultiqueries \
     namedplaceholders usecursorfetch defaultrowfetchsize clientfoundrows useaffectedrows columnswithalias autocommit \
     autosave atomicrequests advisorylocks disableserversidecursors sqlmode strict initcommand sessionvariables",
    // The protocol.
    "compress usecompression maxallowedpacket localinfile allowloadlocalinfile allowallfiles serverversion \
     assumeminserverversion createdatabaseifnotexist nullcatalogmeanscurrent permitmysqlscheme uselibpqcompat family",
    // Ways to log in. The server chooses one, and dlock decides whether it is safe.
    "allowpublickeyretrieval allowcleartextpasswords allownativepasswords getserverpublickey enablecleartextplugin \
     authplugin defaultauth",
    // Names in logs.
    "applicationname clientname programname connectionattributes loggerlevel logunclosedconnections",
];

/// Returns the name of a parameter in lowercase, without `-` and `_`.
pub(in crate::store) fn spelling(name: &str) -> String {
    name.to_ascii_lowercase().replace(['-', '_'], "")
}

/// Returns whether a parameter only tunes the driver of another program. That includes all its timeouts.
pub(in crate::store) fn is_harmless(name: &str) -> bool {
    let name = spelling(name);
    let is_timeout = name.ends_with("timeout") && name.bytes().all(|byte| byte.is_ascii_lowercase());
    is_timeout || HARMLESS.iter().flat_map(|names| names.split(' ')).any(|harmless| harmless == name)
}

/// Returns the meaning of a value that switches something on or off, or `None` for other values.
pub(in crate::store) fn switch(value: &str) -> Option<bool> {
    match &*value.to_ascii_lowercase() {
        "true" | "1" | "on" | "yes" => Some(true),
        "false" | "0" | "off" | "no" => Some(false),
        _ => None,
    }
}
