//! URLs from the settings of applications name the same stores as the plain URLs of dlock.

use std::path::Path;

use dlock::store::StoreUrl;

use crate::support::address::PORT;
use crate::support::mysql::has_mysql;
use crate::support::postgres::{ADMIN, has_postgres, shared_server};
use crate::support::{DLOCK, Store, mysql};

/// Checks that each URL finds the key that a run holds in `plain`, and has the same identity.
fn name_the_same_store(plain: &Store, urls: &[String]) {
    let holder = plain.hold("k");
    let identity = |store: &Store| {
        let done = store.run(&["status", "--json"]);
        let status: serde_json::Value = serde_json::from_str(&done.stdout).unwrap_or_else(|_| panic!("{done:#?}"));
        status["store"].as_str().expect("an identity").to_owned()
    };
    for url in urls {
        let pasted = Store::new().at_url(url);
        assert_eq!(identity(&pasted), identity(plain), "{url}");
        pasted.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k'"]);
        // The inner run only gets the key if the URL that it inherits names the same store.
        pasted.run(&["run", "own", "--", DLOCK.path(), "run", "-n", "own", "--", "true"]).is(0, "", "");
    }
    holder.finish().is(0, "", "");
}

#[test(all(mysql))]
fn urls_of_mysql_drivers_are_accepted() {
    if !has_mysql() {
        return;
    }
    let (store, server) = (Store::on_mysql(), mysql::shared_server());
    let urls = [
        "mysql2://LOGIN@HOST/locks?encoding=utf8mb4&pool=5&reconnect=true",
        "trilogy://LOGIN@HOST/locks?checkout_timeout=5",
        "mysql+pymysql://LOGIN@HOST/locks?charset=latin1",
        "mysql://LOGIN@HOST/locks?connection_limit=5&pool_timeout=0&schema=public",
        "mysql://LOGIN@HOST/locks?serverVersion=8.0.32&charset=utf8mb4",
        "mysql://LOGIN@tcp(HOST)/locks?multiStatements=true&allowCleartextPasswords=1",
        "dlock:pass word@tcp(HOST)/locks?parseTime=True&loc=Local",
        "jdbc:mysql://HOST/locks?user=dlock&password=pass%20word&useSSL=false&allowPublicKeyRetrieval=true",
        "jdbc:mariadb:sequential://HOST/locks?user=dlock&password=pass%20word&serverTimezone=UTC",
    ];
    let complete = |url: &str| {
        let url = url.replace("LOGIN", "dlock:pass%20word").replace("HOST", &format!("{}:{PORT}", server.host));
        format!("{url}&prefix={}", store.mysql_table())
    };
    name_the_same_store(&store, &urls.map(complete));
}

#[test(all(postgres))]
fn urls_of_postgres_drivers_are_accepted() {
    if !has_postgres() {
        return;
    }
    let server = shared_server();
    server.ask("CREATE SCHEMA pasted");
    let complete = |url: &str| url.replace("USER", ADMIN).replace("HOST", &format!("{}:{PORT}", server.host));
    let plain = |prefix: &str| Store::new().at_url(&format!("{}?prefix={prefix}", server.url()));
    let urls = [
        "postgresql+psycopg2://USER@HOST/postgres?prefix=pasted",
        "postgresql+asyncpg://USER@HOST/postgres?prepared_statement_cache_size=0&ssl=prefer&prefix=pasted",
        "postgis://USER@HOST/postgres?pool=5&encoding=unicode&prefix=pasted",
        "pgsql://USER@HOST/postgres?charset=utf8&prefix=pasted",
        "postgresql://USER@HOST/postgres?schema=public&pgbouncer=true&connection_limit=1&prefix=pasted",
        "jdbc:postgresql://HOST/postgres?user=USER&password=a@b&ApplicationName=x&ssl=false&prefix=pasted",
    ];
    name_the_same_store(&plain("pasted"), &urls.map(complete));
    let urls = [
        "postgresql://USER@HOST/postgres?schema=pasted",
        "postgres://USER@HOST/postgres?search_path=pasted&pool_max_conns=4",
        "jdbc:postgresql://HOST/postgres?user=USER&currentSchema=pasted,public&targetServerType=primary",
    ];
    name_the_same_store(&plain("pasted.dlock"), &urls.map(complete));
}

#[test(quick(redis))]
fn urls_of_redis_clients_are_accepted() {
    crate::support::redis::on_a_share(Store::on_sentinels, |store| {
        name_the_same_store(store, &[store.url().replace("redis+sentinel", "redis-sentinel")]);
    });
}

#[test]
fn other_forms_have_the_identity_of_the_plain_url() {
    let parse = |url: &str| StoreUrl::parse(url, Path::new("/here")).unwrap_or_else(|error| panic!("{url}: {error}"));
    for (pasted, plain) in [
        ("redis-sentinel://a,b/1#main", "redis+sentinel://a,b/main/1"),
        ("rediss-sentinel://a?sentinelMasterId=main&timeout=5s", "rediss+sentinel://a/main"),
        ("redis://h/1?socket_timeout=5&ssl=True&ssl_cert_reqs=required&ssl_ca_certs=c", "rediss://h/1?ca=c"),
        ("u:p/?#@unix(/run/s)/d?parseTime=true", "mysql://u@/d?socket=/run/s"),
        ("mariadb+mariadbconnector://u@localhost/d?unix_socket=s", "mysql://u@/d?socket=s"),
    ] {
        assert_eq!(parse(pasted).identity(), parse(plain).identity());
        assert_eq!(parse(parse(pasted).text().to_str().expect("UTF-8")), parse(pasted));
    }
}

#[test]
fn an_unknown_parameter_is_refused_with_the_known_ones() {
    let run = |url: &str| Store::new().at_url(url).run(&["setup", "--print"]);
    for start in ["redis://h", "postgis://u@h/d", "mysql2://u@h/d", "nats://h", "etcd://h"] {
        run(&format!("{start}?sslidentity=f")).says(78, &["'sslidentity'", "knows", "prefix"]);
    }
    for start in ["jdbc:mysql://h/d", "jdbc:postgresql://h/d"] {
        let done = run(&format!("{start}?password=a&s3cret"));
        done.says(78, &["%26"]);
        assert!(!done.stderr.contains("s3cret"), "{done:#?}");
    }
}
