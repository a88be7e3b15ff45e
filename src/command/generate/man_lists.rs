//! The lists in the man page of dlock itself: stores, variables and files.

/// The forms of URLs, for the page of dlock itself.
pub(super) const STORES: [(&str, &str); 14] = [
    ("file:DIR", "a directory of this machine"),
    ("nfs:DIR", "a directory that many hosts share by NFS. dlock setup makes the store"),
    (
        "redis://USER:PASSWORD@HOST:PORT/DB?prefix=NAME",
        "a Redis or Valkey server. All parts except the host are optional. rediss:// uses TLS, with ?ca=FILE, \
         cert=FILE and key=FILE. With ?wait_replicas=N a lock counts as acquired once N replicas have it",
    ),
    ("redis+unix:///SOCKET", "a Redis or Valkey server on this machine"),
    ("redis+sentinel://SENTINEL,SENTINEL/MASTER", "the master that these sentinels watch"),
    ("redis+cluster://NODE,NODE", "a Redis or Valkey cluster"),
    ("redis+ring://NODE,NODE", "independent servers that share the keys by consistent hashing"),
    ("redis+quorum://NODE,NODE,NODE", "independent servers; a majority of them must grant each lock"),
    ("postgres://USER@HOST/DATABASE", "a table in a PostgreSQL database. The URL is read as libpq reads it"),
    ("mysql://USER@HOST/DATABASE", "a table in a MySQL or MariaDB database"),
    (
        "nats://HOST,HOST",
        "a bucket in NATS JetStream, with ?replicas=3 on three servers of a cluster. nats+tls:// uses TLS",
    ),
    ("s3://BUCKET/PATH", "objects in a bucket of S3, with ?endpoint=URL on another server than AWS"),
    ("etcd://HOST,HOST,HOST", "an etcd cluster. etcds:// uses TLS"),
    ("kubernetes://NAMESPACE", "Leases in Kubernetes, with the service account of a pod or with a kubeconfig"),
];

pub(super) const ENVIRONMENT: [(&str, &str); 19] = [
    ("DLOCK_STORE", "the store: its URL, or its name in the config file. --store overrides it"),
    ("DLOCK_STORE_FILE", "a file with the URL of the store, which keeps passwords out of argument lists"),
    ("DLOCK_STORE_ID", "the id that the store must have, as dlock setup prints it. Another store is refused with 78"),
    ("DLOCK_CONFIG", "the config file. --config overrides it"),
    ("DLOCK_NOTE", "the note of the lease. --note overrides it"),
    ("DLOCK_OWNER", "the owner of the lease. --owner overrides it"),
    (
        "DLOCK_KEY, DLOCK_LEASE, DLOCK_FENCE",
        "set for the command: the name of the lock, the id of its lease and its fencing token",
    ),
    ("DLOCK_SLOT", "set for the command of a run with --slots N: a number from 1 to N that no other holder has"),
    ("DLOCK_SCHEDULED", "set for the command of a run with a schedule: the time that the run is for, in RFC 3339"),
    ("DLOCK_ATTEMPT", "set for the command of a run with a schedule: the number of its start for that time, from 1"),
    (
        "DLOCK_HELD, DLOCK_HELD_BY",
        "set for the command: the locks that all enclosing runs hold, and their processes, so that it can enter them again",
    ),
    (
        "XDG_STATE_HOME",
        "where the default lock directory is, except for root. cron does not set it, so its jobs may use another \
         directory than a login shell",
    ),
    ("XDG_CONFIG_HOME", "where the config file of a user is, in dlock/config.toml"),
    ("HOME", "used without XDG_STATE_HOME and XDG_CONFIG_HOME, which default to ~/.local/state and ~/.config"),
    ("TZ", "the zone in which dlock shows times, and the default zone of a schedule"),
    (
        "CRON_TZ",
        "the zone of a schedule, in place of TZ. --time-zone overrides it. So does the config file, unless CRON_TZ \
         stands in the file of dlock cron",
    ),
    ("PATH", "where dlock looks for the command"),
    ("CI", "if it is not empty, --sequence and an owner need a named store"),
    ("NO_COLOR", "turns off bold and coloured text if it is not empty"),
];

pub(super) const FILES: [(&str, &str); 4] = [
    (
        "~/.config/dlock/config.toml",
        "the config file, in TOML. store (a URL or a name), ttl, kill_after, store_timeout and time_zone set the \
         defaults of the options of the same name. store_id is the id that the store must have. [stores.NAME] with url \
         or url_file names a store. accept lists the ids of doctor's findings that are accepted. Relative paths start \
         at the directory of the file",
    ),
    (
        "/etc/dlock.toml",
        "the config file for users who have none of their own. It also has the store and its id if the file of a user \
         names no store. With pinned = true its store is used for all users and cannot be overridden",
    ),
    ("/var/lib/dlock", "the default lock directory for root"),
    ("~/.local/state/dlock", "the default lock directory for other users"),
];
