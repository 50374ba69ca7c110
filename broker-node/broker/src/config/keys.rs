//! The configuration keys. For example, the key `tls_listen` is also the flag `--tls-listen` and the
//! environment variable `REVOQ_BROKER_TLS_LISTEN`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use revoq_credentials::NodeName;
use revoq_process::config::{Key, Loader};
use revoq_proto::input;
use revoq_proto::secret::Secret;
use revoq_proto::token::JoinToken;
use revoq_routing::SharedSubscriptionStrategy;

use super::limits::LIMITS;
use super::values::{
    addresses, advertised, boolean, bytes_within, duration, list, listen, one_address, origins, parse, path,
    paths, pause, url_path, within,
};
use super::{Config, IdentityFiles, Passphrase, tables};

pub(super) type ConfigKey = Key<Config>;

/// All keys, in the order of `--help`.
pub(super) const LOADER: Loader<Config> = Loader {
    prefix: "REVOQ_BROKER_",
    keys: &[KEYS, LIMITS],
    table_array: Some(tables::NAME),
    plain_values_only: true,
};

/// Defines a key from its name, parser and help text. It sets the field of the same name, unless another
/// follows `=>`.
macro_rules! key {
    ($name:ident, $read:expr, $help:literal) => {
        key!($name => $name, $read, $help)
    };
    ($name:ident => $($field:ident).+, $read:expr, $help:literal) => {
        ConfigKey {
            name: stringify!($name),
            help: $help,
            secret: false,
            set: |config, text| {
                config.$($field).+ = $read(text)?;
                Ok(())
            },
        }
    };
}
pub(super) use key;

/// Defines a key that sets a field of the node's identity.
macro_rules! identity {
    ($name:ident => $field:ident, $read:expr, $help:literal) => {
        ConfigKey {
            name: stringify!($name),
            help: $help,
            secret: false,
            set: |config, text| {
                identity(config).$field = $read(text)?;
                Ok(())
            },
        }
    };
}

const KEYS: &[ConfigKey] = &[
    key!(name, node_name, "Name of the node: 1 to 64 letters, digits and . _ : @ - [default: the host name]"),
    key!(
        control_plane,
        addresses,
        "Addresses of one or more replicas (host:port), separated by commas. Required"
    ),
    ConfigKey {
        name: "join_token",
        help: "Token from `revoqctl cluster join --kind broker` (prefer the environment or a file)",
        secret: true,
        set: |config, text| {
            config.join_token = Some(token(text)?);
            Ok(())
        },
    },
    ConfigKey {
        name: "join_token_file",
        help: "File that contains the join token",
        secret: false,
        set: |config, file| {
            config.join_token = Some(token(&read_secret(file, "join_token", config.join_token.is_some())?)?);
            Ok(())
        },
    },
    ConfigKey {
        name: "join_secret",
        help: "The replicas' `broker_secret`, to join without a token (prefer the environment or a file). It does \
               not expire, and works for any number of nodes",
        secret: true,
        set: |config, text| {
            config.join_secret = Some(Secret::parse(text)?);
            Ok(())
        },
    },
    ConfigKey {
        name: "join_secret_file",
        help: "File that contains the join secret",
        secret: false,
        set: |config, file| {
            config.join_secret =
                Some(Secret::parse(&read_secret(file, "join_secret", config.join_secret.is_some())?)?);
            Ok(())
        },
    },
    identity!(
        identity_node => node,
        parse,
        "Node id, to use a node certificate instead of a token. Set all four identity keys"
    ),
    identity!(identity_certificate => certificate, path, "Node certificate file (PEM)"),
    identity!(identity_key => key, path, "Private key file of the node certificate (PEM)"),
    identity!(identity_authority => authority, path, "The cluster's CA certificate file (PEM)"),
    key!(
        runtime_directory,
        directory,
        "Local directory, such as on tmpfs, that lets the next process prove that this one has exited, so \
         that `--wait` does not wait for it [default: none]"
    ),
    key!(
        tls_listen,
        listen,
        "Addresses for MQTT over TLS (IP:port), separated by commas, or off [default: [::]:8883]"
    ),
    key!(tcp_listen, listen, "Addresses for MQTT over unencrypted TCP [default: off]"),
    key!(ws_listen, listen, "Addresses for MQTT over unencrypted WebSocket [default: off]"),
    key!(wss_listen, listen, "Addresses for MQTT over secure WebSocket [default: off]"),
    key!(quic_listen, listen, "UDP addresses for MQTT over QUIC [default: off]"),
    key!(est_listen, one_address, "Address for certificate enrolment over EST (IP:port) [default: off]"),
    key!(
        est_wrap_lines,
        boolean,
        "Break the base64 of EST responses into lines, for libest [default: false]"
    ),
    key!(
        quic_multi_stream,
        boolean,
        "Allow multiple streams per QUIC connection: true or false [default: false]"
    ),
    key!(
        limits_by_memory,
        boolean,
        "Scale the default limits to the machine's memory, or to a lower cgroup limit. Explicit values are \
         not scaled [default: false]"
    ),
    key!(
        ws_path,
        url_path,
        "URL path for WebSocket connections, or * for any. Other paths get status 404 [default: /mqtt]"
    ),
    key!(
        ws_origins,
        origins,
        "Allowed WebSocket Origin headers, separated by commas. Other origins get status 403, but clients \
         without the header are allowed [default: any origin]"
    ),
    key!(
        trusted_proxies,
        parse,
        "Networks of proxies whose Forwarded and X-Forwarded-For headers are used, separated by commas [default: none]"
    ),
    key!(
        wss_request_certificate,
        boolean,
        "Request optional client certificates on wss listeners; browsers need false [default: true]"
    ),
    key!(
        proxy_protocol,
        boolean,
        "Require a PROXY protocol header on each connection: true or false [default: false]"
    ),
    key!(
        http_listen,
        one_address,
        "Address for health checks and metrics (IP:port), or off. It needs no authentication, and names every tenant \
         [default: 127.0.0.1:7480]"
    ),
    key!(
        mesh_listen,
        one_address,
        "Address for links from other broker nodes (IP:port). With off, messages stay on this node \
         [default: [::], ephemeral port]"
    ),
    key!(
        advertise,
        advertised,
        "Host or host:port at which other broker nodes reach this node. Set it behind NAT, or in a \
         container with published ports [default: the IP address of mesh_listen, or the local address used \
         to reach the control plane]"
    ),
    key!(
        tls_certificate,
        paths,
        "Server certificate files (PEM with the leaf first, or PKCS#12), separated by commas and selected \
         by SNI and by the key types that the client supports. The first is used if none matches [default: issued by the control plane]"
    ),
    key!(tls_key, paths, "Key files for tls_certificate, in the same order [default: in those files]"),
    ConfigKey {
        name: "tls_passphrase",
        help: "Passphrase of the server's certificate and key files (prefer the environment or a file)",
        secret: true,
        set: |config, text| {
            config.tls_passphrase = Some(Passphrase::new(text)?);
            Ok(())
        },
    },
    ConfigKey {
        name: "tls_passphrase_file",
        help: "File that contains the TLS passphrase",
        secret: false,
        set: |config, file| {
            if config.tls_passphrase.as_ref().is_some_and(|given| given.file().is_none()) {
                return Err("tls_passphrase is also set; set only one of the two".to_owned());
            }
            config.tls_passphrase = Some(Passphrase::read(Path::new(file))?);
            Ok(())
        },
    },
    key!(
        tls_names,
        names,
        "1 to 64 DNS names and IP addresses of the issued server certificate, separated by commas. It is \
         valid for 90 days, and renewed after 60 [default: the node's name]"
    ),
    key!(
        tls_record_size_max,
        record_size,
        "Maximum TLS record size, 512 to 16384 bytes. With off, data is sent in records of 2048 bytes, and no \
         handshake message is cut [default: off]"
    ),
    key!(sys_interval, interval, "Interval at which the $SYS topics are published, or off [default: 10s]"),
    key!(shared_strategy, strategy, "How a shared subscription selects a member [default: round_robin]"),
    key!(
        drain_delay => drain.delay,
        pause,
        "On shutdown, how long to keep accepting new clients after reporting not ready, so that load \
         balancers can react [default: 0s]"
    ),
    key!(drain_duration => drain.duration, pause, "After drain_delay, disconnect clients evenly over this period [default: 0s]"),
    key!(
        worker_threads,
        worker_threads,
        "Threads that serve connections, 1 to 1024, of which at most one per CPU does so at a time. Fewer \
         use less CPU time per message, so lower it on a shared machine [default: CPU count]"
    ),
];

fn directory(text: &str) -> Result<Option<PathBuf>, String> {
    path(text).map(Some)
}

fn worker_threads(text: &str) -> Result<Option<usize>, String> {
    within(text, 1, 1024).map(|threads| Some(threads as usize))
}

pub(super) fn record_size(text: &str) -> Result<Option<usize>, String> {
    if text.trim() == "off" {
        return Ok(None);
    }
    let size = bytes_within(text, 512, 16_384).map_err(|_| "expected 512 to 16384 bytes (16KiB), or off")?;
    usize::try_from(size).map(Some).map_err(|error| error.to_string())
}

fn interval(text: &str) -> Result<Option<Duration>, String> {
    if matches!(text.trim(), "0" | "off") { Ok(None) } else { duration(text).map(Some) }
}

fn strategy(text: &str) -> Result<SharedSubscriptionStrategy, String> {
    let names = || SharedSubscriptionStrategy::ALL.map(SharedSubscriptionStrategy::name).join(", ");
    SharedSubscriptionStrategy::from_name(text.trim()).ok_or_else(|| format!("expected one of {}", names()))
}

fn node_name(text: &str) -> Result<String, String> {
    Ok(parse::<NodeName>(text)?.to_string())
}

/// Reads the secret `key` from a file. Unlike the loader's own `_file` names, the keys that call this are also flags.
fn read_secret(file: &str, key: &str, is_set: bool) -> Result<String, String> {
    if is_set {
        return Err(format!("{key} is also set; set only one of the two"));
    }
    input::read_text(Path::new(file)).map_err(|error| error.to_string())
}

fn token(text: &str) -> Result<String, String> {
    parse::<JoinToken>(text)?;
    Ok(text.trim().to_owned())
}

#[expect(clippy::unnecessary_wraps, reason = "all value parsers have this signature")]
fn names(text: &str) -> Result<Vec<String>, String> {
    Ok(list(text))
}

fn identity(config: &mut Config) -> &mut IdentityFiles {
    config.identity.get_or_insert_with(|| IdentityFiles {
        node: 0,
        certificate: PathBuf::new(),
        key: PathBuf::new(),
        authority: PathBuf::new(),
    })
}
