//! The settings that are supported. Help texts use etcd's words wherever etcd has the flag.

use super::Effect::Supported;
use super::Kind::{Bool, Choice, Duration, Signed, Text, Unsigned, Urls};
use super::{Flag, Kind};

const U32: Kind = Unsigned(u32::MAX as u64);

const fn flag(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind, default, help, effect: Supported }
}

pub const MEMBER: &[Flag] = &[
    flag("name", Text, "default", "Human-readable name for this member. With --address: the host name."),
    flag(
        "address",
        Text,
        "",
        "Name or IP address under which other machines reach this member, as HOST or HOST:PORT. Members use that port \
         (default 2380) and clients the one below it, both with certificates of the cluster's own CA. Clients on \
         127.0.0.1 need no TLS. More members are added with `dqlited add-node`.",
    ),
    flag(
        "listen-address",
        Text,
        "",
        "IP address to listen on for --address, as IP or IP:PORT. If not set: --address itself if it is an IP address \
         of this machine, otherwise all of them.",
    ),
    flag("data-dir", Text, "dqlited.data", "Path to the data directory. It is created if it does not exist."),
    flag(
        "listen-client-urls",
        Urls,
        "http://localhost:2379",
        "List of URLs to listen on for client gRPC traffic, and for client HTTP traffic unless \
         --listen-client-http-urls is set.",
    ),
    flag(
        "listen-client-http-urls",
        Urls,
        "",
        "List of URLs to listen on for HTTP-only client traffic (health, version, metrics). Setting this \
         flag removes HTTP from --listen-client-urls.",
    ),
    flag(
        "listen-metrics-urls",
        Urls,
        "",
        "List of additional URLs to listen on for /metrics, /health, /livez and /readyz. For https, the \
         client TLS settings are used.",
    ),
    flag(
        "listen-peer-urls",
        Urls,
        "http://localhost:2380",
        "List of URLs to listen on for peer traffic. A single-member cluster listens for peers only if this \
         flag, --initial-advertise-peer-urls or --initial-cluster differs from its default; set one of them \
         if members are to join later.",
    ),
    flag(
        "metrics",
        Choice(&["basic", "extensive"]),
        "basic",
        "Level of detail for exported metrics. 'extensive' adds server-side gRPC latency histograms \
         (grpc_server_handling_seconds).",
    ),
    flag(
        "snapshot-count",
        Unsigned(u64::MAX),
        "",
        "Number of applied entries to keep in the Raft log for members that lag behind. A member that needs \
         older entries receives a snapshot. If 0 or not set: 100000. A single-member cluster ignores this \
         flag and keeps its last two log segments.",
    ),
    flag(
        "config-file",
        Text,
        "",
        "Path to a configuration file, TOML (.toml) or YAML (.yaml, .yml, .json), with flag names as keys. \
         Unlike in etcd, flags and environment variables still apply and take precedence.",
    ),
];

pub const CLUSTERING: &[Flag] = &[
    flag(
        "advertise-client-urls",
        Urls,
        "http://localhost:2379",
        "List of this member's client URLs to advertise to clients and to the rest of the cluster. Required \
         if --listen-client-urls is set.",
    ),
    flag(
        "initial-advertise-peer-urls",
        Urls,
        "http://localhost:2380",
        "List of this member's peer URLs to advertise to the rest of the cluster. The member ID is derived \
         from them and from --initial-cluster-token. After the first start, change them with `etcdctl member \
         update`.",
    ),
    flag(
        "initial-cluster",
        Text,
        "",
        "Initial cluster configuration for bootstrapping: NAME=URL,NAME=URL,... with the same list on each \
         member. The cluster starts once all of them are running. If not set: this member only. With \
         --initial-cluster-state=existing: this member and at least one member of the cluster.",
    ),
    flag(
        "initial-cluster-state",
        Choice(&["new", "existing"]),
        "new",
        "Initial cluster state: 'new' when bootstrapping a new cluster, 'existing' when joining a cluster to \
         which this member was added with `etcdctl member add`. Ignored on restarts.",
    ),
    flag(
        "experimental-set-member-localaddr",
        Bool,
        "false",
        "Connect to other members from the first IP address in --initial-advertise-peer-urls.",
    ),
    flag(
        "site",
        Text,
        "",
        "Name of the place where this member runs: a datacenter or a cloud region. Members of one site may fail together, so \
         --voters spreads the votes over the sites. If not set: members less than 3 ms apart count as one site.",
    ),
    flag(
        "voters",
        Choice(&["3", "5"]),
        "",
        "Let the cluster choose the members that vote: at most this many, and if possible so few of each site that the \
         cluster survives the loss of any one. The other members are stand-bys: they serve clients, and get a vote when a \
         voter stops or is gone. Set it on all members; the largest value counts. If not set: with --address, the value of the \
         last start or 3; otherwise every member votes, as in etcd.",
    ),
    flag("max-learners", U32, "1", "Maximum number of learner members in the cluster."),
    flag(
        "heartbeat-interval",
        U32,
        "100",
        "Time (in milliseconds) between two heartbeats of the leader. Not used by a single-member cluster.",
    ),
    flag(
        "election-timeout",
        U32,
        "1000",
        "Time (in milliseconds) without a heartbeat after which a member starts an election: at least five \
         times --heartbeat-interval, at most 50000. If neither flag is set, elections start after 700. As in \
         etcd, the request timeout (5 s plus twice this value) and the minimum lease TTL (1.5 times this \
         value) depend on it.",
    ),
    flag(
        "initial-cluster-token",
        Text,
        "etcd-cluster",
        "Initial cluster token for the cluster during bootstrap. A different token for each cluster protects \
         against unintended cross-cluster interaction.",
    ),
];

pub const TLS: &[Flag] = &[
    flag(
        "cert-file",
        Text,
        "",
        "Path to the TLS certificate file (PEM) for client connections. A changed file is reloaded without a \
         restart.",
    ),
    flag("key-file", Text, "", "Path to the TLS key file (PEM) of --cert-file."),
    flag(
        "trusted-ca-file",
        Text,
        "",
        "Path to the trusted CA certificate file (PEM) for client certificates. As in etcd, setting this \
         flag enables client certificate authentication.",
    ),
    flag(
        "client-cert-auth",
        Bool,
        "false",
        "Enable client certificate authentication. Requires --trusted-ca-file.",
    ),
    flag(
        "peer-cert-file",
        Text,
        "",
        "Path to the TLS certificate file (PEM) for peer connections. This member presents it both as a \
         server and as a client.",
    ),
    flag("peer-key-file", Text, "", "Path to the TLS key file (PEM) of --peer-cert-file."),
    flag(
        "peer-trusted-ca-file",
        Text,
        "",
        "Path to the trusted CA certificate file (PEM) for peer certificates. Required with https peer URLs. \
         Setting it enables peer certificate authentication.",
    ),
    flag(
        "peer-client-cert-auth",
        Bool,
        "false",
        "Enable peer certificate authentication. It is always enabled with https peer URLs.",
    ),
    flag(
        "tls-min-version",
        Choice(&["TLS1.2", "TLS1.3"]),
        "TLS1.2",
        "Minimum TLS version for client connections.",
    ),
    flag(
        "tls-max-version",
        Choice(&["TLS1.2", "TLS1.3"]),
        "",
        "Maximum TLS version for client connections. If not set: the newest.",
    ),
];

pub const LIMITS: &[Flag] = &[
    flag(
        "quota-backend-bytes",
        Signed,
        "0",
        "Raise the NOSPACE alarm when the database exceeds this size in bytes. 0 means 2 GiB; a negative \
         number disables the quota.",
    ),
    flag(
        "max-request-bytes",
        U32,
        "1572864",
        "Maximum client request size in bytes the server will accept, at most 134217728 (128 MiB).",
    ),
    flag("max-txn-ops", U32, "128", "Maximum number of operations permitted in a transaction."),
    flag(
        "max-concurrent-streams",
        U32,
        "4294967295",
        "Maximum number of concurrent streams that each client connection can open. 0 means no limit.",
    ),
    flag(
        "grpc-keepalive-interval",
        Duration,
        "2h",
        "Time without traffic after which the server pings a client to check if the connection is alive (0 \
         to disable).",
    ),
    flag(
        "grpc-keepalive-timeout",
        Duration,
        "20s",
        "Additional time to wait for the answer to a ping before the connection is closed (0 to disable). A \
         client that stops reading a large response for this long is also disconnected if other requests \
         wait for memory.",
    ),
];

pub const HISTORY: &[Flag] = &[
    flag(
        "auto-compaction-mode",
        Choice(&["periodic", "revision"]),
        "periodic",
        "Interpret --auto-compaction-retention as a duration ('periodic') or as a number of revisions \
         ('revision').",
    ),
    flag(
        "auto-compaction-retention",
        Text,
        "0",
        "Auto compaction retention length: a duration like 30m or a number of hours in mode 'periodic', a \
         number of revisions in mode 'revision'. 0 disables auto compaction.",
    ),
    flag(
        "watch-progress-notify-interval",
        Duration,
        "10m",
        "Interval between progress notifications to idle watchers that asked for them, at least 100ms.",
    ),
];

pub const LOGGING: &[Flag] = &[
    flag(
        "log-level",
        Choice(&["debug", "info", "warn", "error", "panic", "fatal"]),
        "info",
        "Minimum level of log messages. 'panic' and 'fatal' are the same as 'error'.",
    ),
    flag(
        "log-format",
        Choice(&["json", "console"]),
        "",
        "Format of log messages: JSON objects, or text for people ('console'). If not set: console if stderr \
         is a terminal, json otherwise.",
    ),
    flag(
        "warning-apply-duration",
        Duration,
        "100ms",
        "Log a warning for each request that takes longer than this, with the time spent in each stage.",
    ),
    flag(
        "log-outputs",
        Choice(&["default", "stderr"]),
        "default",
        "Where to write log messages. Both values mean stderr.",
    ),
];

pub const UNSAFE: &[Flag] = &[flag(
    "unsafe-no-fsync",
    Bool,
    "false",
    "Disable fsync. Unsafe: a power failure or an operating system crash loses acknowledged writes.",
)];
