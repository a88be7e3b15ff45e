//! The URLs of the released versions still name the same stores. A run inside another run finds its lease by the identity
//! of the store.

use dlock::store::StoreUrl;

/// URLs from the manual of version 0.1.0, and the identity of the store for each.
const URLS_0_1_0: &[(&str, &str)] = &[
    ("file:/var/lib/locks", "file:/var/lib/locks"),
    ("file:locks", "file:/here/locks"),
    ("file:///var/lib/locks", "file:/var/lib/locks"),
    ("redis://redis.example", "redis://redis.example:6379/0?prefix=dlock"),
    ("redis://:secret@redis.example:6380/2", "redis://redis.example:6380/2?prefix=dlock"),
    ("redis://user:se%40cret@Redis.Example/0?prefix=jobs", "redis://redis.example:6379/0?prefix=jobs"),
    ("rediss://redis.example?ca=/ca.pem&cert=/c.pem&key=/k.pem", "redis://redis.example:6379/0?prefix=dlock"),
    ("redis+unix:///run/redis.sock?db=3&user=u&password=p", "redis+unix:///run/redis.sock?db=3&prefix=dlock"),
    (
        "redis+sentinel://s1.example,s2.example:26380/locks",
        "redis+sentinel://s1.example:26379,s2.example:26380/locks/0?prefix=dlock",
    ),
    (
        "redis+sentinel://u:p@s1,s2,s3/locks/4?sentinel_user=s&sentinel_password=q",
        "redis+sentinel://s1:26379,s2:26379,s3:26379/locks/4?prefix=dlock",
    ),
    ("rediss+sentinel://s1,s2/locks?sentinel_tls=no", "redis+sentinel://s1:26379,s2:26379/locks/0?prefix=dlock"),
    ("redis+cluster://n1,n2:7000", "redis+cluster://n1:6379,n2:7000?prefix=dlock"),
    ("rediss+cluster://u:p@n1,n2?wait_replicas=1", "redis+cluster://n1:6379,n2:6379?prefix=dlock"),
    ("redis+ring://n1,n2:6380/1", "redis+ring://n1:6379,n2:6380/1?prefix=dlock"),
    ("redis+ring://u:p@n1,v:q@n2", "redis+ring://n1:6379,n2:6379/0?prefix=dlock"),
    ("redis+quorum://r1,r2,r3", "redis+quorum://r1:6379,r2:6379,r3:6379/0?prefix=dlock"),
    ("rediss+quorum://u:p@r3,r2,r1/2?ca=/ca.pem", "redis+quorum://r1:6379,r2:6379,r3:6379/2?prefix=dlock"),
    ("postgres://db.example/locks", "postgres://db.example:5432/locks?prefix=dlock"),
    ("postgresql://user:secret@db.example:5433/locks?sslmode=require", "postgres://db.example:5433/locks?prefix=dlock"),
    (
        "postgres://user@h1,h2:5433/locks?target_session_attrs=read-write&prefix=ops.jobs",
        "postgres://h1:5432,h2:5433/locks?prefix=ops.jobs",
    ),
    (
        "postgres://user@/locks?host=/var/run/postgresql&port=5434",
        "postgres:///var/run/postgresql/.s.PGSQL.5434/locks?prefix=dlock",
    ),
    (
        "postgres://user@h/d?sslmode=verify-full&sslrootcert=/ca&sslcert=/c&sslkey=/k&channel_binding=disable&application_name=x&options=-cfoo%3D1&passfile=/p&connect_timeout=3&keepalives=1&gssencmode=disable",
        "postgres://h:5432/d?prefix=dlock",
    ),
    ("nats://nats.example", "nats://nats.example:4222?prefix=dlock"),
    (
        "nats://user:secret@n1,n2:4223?replicas=3&prefix=jobs&domain=hub&storage=file",
        "nats://n1:4222,n2:4223?prefix=jobs&domain=hub",
    ),
    ("nats://token@nats.example", "nats://nats.example:4222?prefix=dlock"),
    ("nats://nats.example?creds=/user.creds", "nats://nats.example:4222?prefix=dlock"),
    ("nats://nats.example?nkey=/user.nk", "nats://nats.example:4222?prefix=dlock"),
    ("etcd://e1.example,e2.example:2380", "etcd://e1.example:2379,e2.example:2380?prefix=dlock"),
    ("etcd://user:secret@e1?prefix=/team/locks", "etcd://e1:2379?prefix=/team/locks"),
    ("etcds://e1?ca=/ca.pem&cert=/c.pem&key=/k.pem", "etcd://e1:2379?prefix=dlock"),
    (
        "rediss+sentinel://s1,s2/locks?sentinel_tls=yes&sentinel_ca=/a&sentinel_cert=/b&sentinel_key=/c",
        "redis+sentinel://s1:26379,s2:26379/locks/0?prefix=dlock",
    ),
];

/// The schemes and parameters that version 0.2.0 has added.
const URLS_0_2_0: &[(&str, &str)] = &[
    ("FILE:/var/lib/locks", "file:/var/lib/locks"),
    ("REDIS://redis.example", "redis://redis.example:6379/0?prefix=dlock"),
    ("valkey://v1/2", "redis://v1:6379/2?prefix=dlock"),
    ("valkeys://v1?tls_name=locks.example", "redis://v1:6379/0?prefix=dlock"),
    ("valkey+sentinel://s1,s2/locks", "redis+sentinel://s1:26379,s2:26379/locks/0?prefix=dlock"),
    ("valkeys+cluster://n1,n2?tls_name=locks.example", "redis+cluster://n1:6379,n2:6379?prefix=dlock"),
    ("valkey+ring://n1,n2", "redis+ring://n1:6379,n2:6379/0?prefix=dlock"),
    ("valkey+quorum://r1,r2,r3", "redis+quorum://r1:6379,r2:6379,r3:6379/0?prefix=dlock"),
    ("valkey+unix:///run/redis.sock", "redis+unix:///run/redis.sock?db=0&prefix=dlock"),
    ("unix:///run/redis.sock?db=3", "redis+unix:///run/redis.sock?db=3&prefix=dlock"),
    ("redis://r1?db=2&ssl=true&ca=/ca.pem", "redis://r1:6379/2?prefix=dlock"),
    ("redis://r1?ssl=false", "redis://r1:6379/0?prefix=dlock"),
    (
        "postgres://u@h/d?hostaddr=192.0.2.1&sslrootcert=system&sslnegotiation=direct&sslsni=1",
        "postgres://192.0.2.1:5432/d?prefix=dlock",
    ),
    (
        "postgres://u@h/d?sslcrl=/crl&sslcrldir=/crls&sslcertmode=disable&channel_binding=require&require_auth=scram-sha-256",
        "postgres://h:5432/d?prefix=dlock",
    ),
    (
        "postgres://u@h/d?ssl_min_protocol_version=TLSv1.2&ssl_max_protocol_version=TLSv1.3",
        "postgres://h:5432/d?prefix=dlock",
    ),
    (
        "postgres://?host=/run/pg&dbname=d&user=u&password=p&requirepeer=postgres",
        "postgres:///run/pg/.s.PGSQL.5432/d?prefix=dlock",
    ),
    (
        "postgres://u@h/d?keepalives_idle=1&keepalives_interval=1&keepalives_count=1&tcp_user_timeout=1&fallback_application_name=x&client_encoding=UTF8&load_balance_hosts=disable&sslcompression=0&krbsrvname=x&gsslib=x&gssdelegation=0",
        "postgres://h:5432/d?prefix=dlock",
    ),
    ("mysql://u@db.example:3306/locks", "mysql://db.example:3306/locks?prefix=dlock"),
    ("mariadb://u:se%40cret@h2:3307,h1:3306/locks?prefix=ops.jobs", "mysql://h1:3306,h2:3307/locks?prefix=ops.jobs"),
    (
        "mysql://u@/locks?socket=/run/mysqld/mysqld.sock&ssl-mode=DISABLED",
        "mysql:///run/mysqld/mysqld.sock/locks?prefix=dlock",
    ),
    ("mysql://u@h:3306/d?ssl-mode=VERIFY_IDENTITY&ca=/ca.pem&cert=/c.pem&key=/k.pem", "mysql://h:3306/d?prefix=dlock"),
    ("mysql://u@h:3306/d?ssl-mode=PREFERRED", "mysql://h:3306/d?prefix=dlock"),
    ("mysql://u@h:3306/d?ssl-mode=REQUIRED", "mysql://h:3306/d?prefix=dlock"),
    ("mysql://u@h:3306/d?ssl-mode=VERIFY_CA", "mysql://h:3306/d?prefix=dlock"),
    ("nats://user:secret@n1?creds=/user.creds&storage=memory", "nats://n1:4222?prefix=dlock"),
    ("nats+tls://n1?tls_first=true&ca=/ca.pem&cert=/c.pem&key=/k.pem", "nats://n1:4222?prefix=dlock"),
];

/// The schemes and parameters that version 0.3.0 has added.
const URLS_0_3_0: &[(&str, &str)] = &[
    ("redis-sentinel://s1,s2/3#locks", "redis+sentinel://s1:26379,s2:26379/locks/3?prefix=dlock"),
    ("redis://r1?socket_timeout=5&protocol=3", "redis://r1:6379/0?prefix=dlock"),
    ("postgis://u@h/d?pool=5", "postgres://h:5432/d?prefix=dlock"),
    ("pgsql://u@h/d?connection_limit=1&pgbouncer=true", "postgres://h:5432/d?prefix=dlock"),
    ("postgresql+psycopg://u@h/d?schema=ops", "postgres://h:5432/d?prefix=ops.dlock"),
    ("jdbc:postgresql://h/d?user=u&currentSchema=ops&ssl=true", "postgres://h:5432/d?prefix=ops.dlock"),
    ("mysql2://u@h:3306/d?pool=5", "mysql://h:3306/d?prefix=dlock"),
    ("trilogy://u@h:3306/d", "mysql://h:3306/d?prefix=dlock"),
    ("mysql+pymysql://u@h:3306/d?charset=utf8mb4", "mysql://h:3306/d?prefix=dlock"),
    ("jdbc:mysql://h:3306/d?user=u", "mysql://h:3306/d?prefix=dlock"),
    ("jdbc:mariadb://h:3306/d?user=u", "mysql://h:3306/d?prefix=dlock"),
    ("u:p@tcp(h:3306)/d?parseTime=true", "mysql://h:3306/d?prefix=dlock"),
    ("s3://bucket?endpoint=https://s3.example", "s3://bucket/dlock?endpoint=https://s3.example"),
    (
        "s3://bucket/team/locks?endpoint=https://s3.example:9000&region=r&ca=/ca.pem&creds=/credentials",
        "s3://bucket/team/locks?endpoint=https://s3.example:9000",
    ),
    ("kubernetes://jobs?kubeconfig=config", "kubernetes://jobs?server=https://k.example:6443&prefix=dlock"),
    ("k8s://?kubeconfig=config&context=c&prefix=team", "kubernetes://usual?server=https://k.example:6443&prefix=team"),
];

/// The parameters and values that version 0.4.0 has added.
const URLS_0_4_0: &[(&str, &str)] = &[
    ("s3://bucket?endpoint=https://s3.example&sse=AES256", "s3://bucket/dlock?endpoint=https://s3.example"),
    ("s3://bucket?endpoint=https://s3.example&sse=aws:kms", "s3://bucket/dlock?endpoint=https://s3.example"),
    ("s3://bucket?endpoint=https://s3.example&kms_key=alias/locks", "s3://bucket/dlock?endpoint=https://s3.example"),
    ("k8s://?kubeconfig=config&context=u@k", "kubernetes://other?server=https://k.example:6443&prefix=dlock"),
];

/// The scheme that version 0.5.0 has added.
#[cfg(feature = "nfs")]
const URLS_0_5_0: &[(&str, &str)] = &[
    ("nfs:/here/locks", "nfs:/here/locks"),
    ("nfs:///here/locks", "nfs:/here/locks"),
    ("nfs:locks", "nfs:/here/locks"),
    ("NFS:/here/./locks/", "nfs:/here/locks"),
];

/// The file `config` of these URLs.
const KUBECONFIG: &str = "
current-context: c
contexts:
- {name: c, context: {cluster: k, user: u, namespace: usual}}
- {name: u@k, context: {cluster: k, user: u, namespace: other}}
clusters: [{name: k, cluster: {server: 'https://k.example:6443'}}]
users: [{name: u, user: {token: t}}]
";

#[test]
fn released_urls_keep_their_identities() {
    let features = [
        ("redis", cfg!(feature = "redis")),
        ("postgres", cfg!(feature = "postgres")),
        ("mysql", cfg!(feature = "mysql")),
        ("nats", cfg!(feature = "nats")),
        ("etcd", cfg!(feature = "etcd")),
        ("s3", cfg!(feature = "s3")),
        ("kubernetes", cfg!(feature = "kubernetes")),
    ];
    let is_known =
        |identity: &str| features.iter().all(|(scheme, is_there)| *is_there || !identity.starts_with(scheme));
    let here = tempfile::tempdir().expect("a directory");
    std::fs::write(here.path().join("config"), KUBECONFIG).expect("a file");
    let all = URLS_0_1_0.iter().chain(URLS_0_2_0).chain(URLS_0_3_0).chain(URLS_0_4_0);
    for (url, identity) in all.filter(|(_, identity)| is_known(identity)) {
        let identity = identity.replace("/here", here.path().to_str().expect("UTF-8"));
        let parsed = StoreUrl::parse(url, here.path()).unwrap_or_else(|error| panic!("{url}: {error}"));
        assert_eq!(parsed.identity(), identity, "{url}");
    }
}

#[cfg(feature = "nfs")]
#[test(ci(nfs))]
fn released_urls_of_nfs_keep_their_identities() {
    use crate::support::{Store, finish};
    let store = Store::on_nfs();
    let here = store.dir.path().canonicalize().expect("it is there");
    let here = here.to_str().expect("UTF-8");
    for (url, identity) in URLS_0_5_0 {
        let done = finish(store.dlock(&["status", "--json", "-S", &url.replace("/here", here)]).current_dir(here));
        let status: serde_json::Value = serde_json::from_str(&done.stdout).unwrap_or_else(|_| panic!("{done:#?}"));
        assert_eq!(status["store"], identity.replace("/here", here), "{url}");
    }
}
