//! The configuration keys of a replica, and the order in which their sources are applied.

use std::ffi::OsString;
use std::path::{Path, PathBuf, absolute};

use revoq_process::config::{self, Key, Loader, Setter};
use revoq_proto::key_file::SecretSource;
use revoq_proto::secret::Secret;
use revoq_replica::signer::{parse_address, parse_path};

use super::secrets::temporary;
use super::values::{
    archive, boolean, cluster, count, directory, endpoints, file, host_port, hosts, interval, node_name,
    size, socket, time, token,
};
use super::{Args, Config, ENVIRONMENT_PREFIX, Error, Roster};

const LOADER: Loader<Config> =
    Loader { prefix: ENVIRONMENT_PREFIX, keys: &[KEYS], table_array: None, plain_values_only: false };

const KEYS: &[Key<Config>] = &[
    key("name", |c, text| node_name(text).map(|()| c.name = text.to_owned())),
    key("data", |c, text| directory(text).map(|path| c.data = path)),
    key("listen", |c, text| socket(text).map(|address| c.listen = address)),
    key("advertise", |c, text| host_port(text).map(|()| c.advertise = Some(text.to_owned()))),
    key("http_listen", |c, text| socket(text).map(|address| c.http_listen = Some(address))),
    key("revocation_listen", |c, text| socket(text).map(|address| c.revocation_listen = Some(address))),
    key("web_listen", |c, text| socket(text).map(|address| c.web_listen = Some(address))),
    key("web_certificate", |c, text| file(text).map(|path| c.web_files_mut().certificate = path)),
    key("web_key", |c, text| file(text).map(|path| c.web_files_mut().key = path)),
    key("console_hosts", |c, text| hosts(text).map(|hosts| c.console_hosts = hosts)),
    key("cluster", |c, text| cluster(text).map(|()| c.cluster = Some(text.to_owned()))),
    key("replicas", |c, text| Roster::parse(text).map(|replicas| c.replicas = Some(replicas))),
    without_flag(
        secret("secret", |c, text| Secret::parse(text).map(|secret| c.secret = Some(secret))),
        "At least 32 random characters, the same on all replicas. Required for a new replica. It encrypts the keys in `data`. Each key that \
         holds a secret has a variant that names a file with it, such as `secret_file`",
    ),
    without_flag(
        secret("broker_secret", |c, text| Secret::parse(text).map(|secret| c.broker_secret = Some(secret))),
        "At least 32 random characters, the same on all replicas. Broker nodes that have it as \
         `join_secret` join without a token",
    ),
    without_flag(
        secret("previous_secret", |c, text| temporary(text).map(|secret| c.previous_secret = secret)),
        "The old `secret`, which is still accepted during a rotation",
    ),
    without_flag(
        secret("previous_broker_secret", |c, text| {
            temporary(text).map(|secret| c.previous_broker_secret = secret)
        }),
        "The old `broker_secret`, which is still accepted during a rotation",
    ),
    without_flag(
        secret("restore_secret", |c, text| temporary(text).map(|secret| c.restore_secret = secret)),
        "A further secret, which opens an older backup",
    ),
    key("restore", |c, text| file(text).map(|path| c.restore = Some(path))),
    key("drill", |c, text| boolean(text).map(|is_set| c.drill = is_set)),
    key("drop_later_denials", |c, text| boolean(text).map(|is_set| c.drop_later_denials = is_set)),
    // An invalid URL may contain a password.
    secret("archive", |c, text| archive(text).map(|location| c.archive = location)),
    without_flag(
        key("archive_keep", |c, text| count(text).map(|n| c.archive_keep = n)),
        "Minimum number of base backups to retain with their segments. More are retained if needed to span \
         `archive_keep` - 1 times `archive_every` [default: 7]",
    ),
    without_flag(
        key("archive_every", |c, text| interval(text).map(|time| c.archive_every = time)),
        "Interval between base backups, from 1s to 365d [default: 24h]",
    ),
    without_flag(
        key("signer.vault", |c, text| parse_address(text).map(|value| c.signer.vault = Some(value))),
        "URL of Vault or OpenBao, whose Transit engine holds the external keys of authorities",
    ),
    without_flag(
        key("signer.vault_mount", |c, text| parse_path(text).map(|value| c.signer.vault_mount = value)),
        "Path of the Transit engine [default: transit]",
    ),
    without_flag(
        key("signer.vault_namespace", |c, text| {
            parse_path(text).map(|value| c.signer.vault_namespace = Some(value))
        }),
        "Vault namespace [default: none]",
    ),
    without_flag(
        key("signer.vault_ca", |c, text| file(text).map(|value| c.signer.vault_ca = Some(value))),
        "File with the CA certificates of Vault's server [default: those of the system]",
    ),
    without_flag(
        key("signer.vault_token_file", |c, text| {
            file(text).map(|value| c.signer.vault_token_file = Some(value))
        }),
        "File with the Vault token, which is read for each request and renewed. With `signer.vault_role`, the \
         file with the JWT [default with a role: the token of the pod's service account]",
    ),
    without_flag(
        key("signer.vault_role", |c, text| parse_path(text).map(|value| c.signer.vault_role = Some(value))),
        "Role for Kubernetes authentication",
    ),
    without_flag(
        key("signer.vault_auth_mount", |c, text| {
            parse_path(text).map(|value| c.signer.vault_auth_mount = value)
        }),
        "Path of the Kubernetes authentication method, below `auth/` [default: kubernetes]",
    ),
    without_flag(
        key("signer.command", |c, text| file(text).map(|value| c.signer.command = Some(value))),
        "Program that signs with the external keys of authorities, instead of Vault",
    ),
    secret("join.token", |c, text| token(text).map(|()| c.join_mut().token = text.trim().to_owned())),
    key("join.endpoints", |c, text| endpoints(text).map(|list| c.join_mut().endpoints = list)),
    without_flag(
        key("timings.heartbeat", |c, text| time(text).map(|time| c.timings.heartbeat = time)),
        "Interval between the leader's heartbeats. It may be shorter than the round trip. An idle leader \
         extends it to 300ms, or to half of `timings.election_max` if that is less [default: 100ms]",
    ),
    without_flag(
        key("timings.election_min", |c, text| time(text).map(|time| c.timings.election_min = time)),
        "Lower end of the election timeout: at least twice `timings.heartbeat`, and less than \
         `timings.election_max`. Each failed election doubles the delay, up to 16 times [default: 300ms]",
    ),
    without_flag(
        key("timings.election_max", |c, text| time(text).map(|time| c.timings.election_max = time)),
        "Upper end of the election timeout. A replica has twice this time, and at least 3s, to respond to a \
         heartbeat or a vote request [default: 600ms]",
    ),
    without_flag(
        key("timings.compare", |c, text| time(text).map(|time| c.timings.compare = time)),
        "How often replicas compare their states [default: 1s]",
    ),
    without_flag(
        key("timings.handshake_timeout", |c, text| time(text).map(|time| c.timings.handshake_timeout = time)),
        "Time limit for a TLS handshake [default: 5s]",
    ),
    without_flag(
        key("timings.drain", |c, text| time(text).map(|time| c.timings.drain = time)),
        "How long open calls may take to finish at shutdown [default: 500ms]",
    ),
    without_flag(
        key("timings.broker_wait", |c, text| time(text).map(|time| c.timings.broker_wait = Some(time))),
        "Longest time to keep serving after SIGTERM, so that broker nodes that stop too can leave the \
         cluster. Set it to more than their shutdown takes [default: none]",
    ),
    without_flag(
        key("timings.quorum_wait", |c, text| interval(text).map(|time| c.timings.quorum_wait = Some(time))),
        "Longest time to keep serving after SIGTERM while the other replicas would have no quorum, from 1s to \
         365d. If all running replicas are stopping, they wait at most 30s [default: none]",
    ),
    without_flag(
        key("limits.connections", |c, text| count(text).map(|n| c.limits.connections = n)),
        "Maximum gRPC connections, and separately HTTPS connections. A further one replaces the oldest that has not \
         authenticated, or else waits [default: 8192]",
    ),
    without_flag(
        key("limits.handshakes", |c, text| count(text).map(|n| c.limits.handshakes = n)),
        "Maximum concurrent TLS handshakes. Further connections are closed [default: 512]",
    ),
    without_flag(
        key("limits.revocation_requests", |c, text| count(text).map(|n| c.limits.revocation_requests = n)),
        "Maximum CRL and OCSP requests per second. Further ones get `tryLater` or status 503 [default: 500]",
    ),
    without_flag(
        key("limits.memory", |c, text| size(text, 128).map(|n| c.limits.memory = Some(n))),
        "Memory to which caches and buffers are sized, at least 128MiB. The message log gets a quarter, the \
         credential store an eighth, and responses to broker nodes a sixteenth [default: the cgroup's \
         limit, or the machine's memory]",
    ),
    without_flag(
        key("limits.log_bytes", |c, text| size(text, 1).map(|n| c.limits.log_bytes = Some(n as u64))),
        "Size at which each Raft log is compacted, at least 1MiB. The leader retains more for a lagging \
         replica [default: 2MiB to 64MiB, by disk size]",
    ),
    without_flag(
        key("limits.journal_bytes", |c, text| size(text, 1).map(|n| c.limits.journal_bytes = Some(n as u64))),
        "Size of the journal of recent changes, at least 1MiB. If changes are dropped from it before they \
         are archived, a base backup follows [default: 2MiB to 128MiB, by disk size]",
    ),
    without_flag(
        key("limits.snapshot_logs", |c, text| count(text).map(|n| c.limits.snapshot_logs = n as u64)),
        "Like `limits.log_bytes`, but in log entries. The limit that is reached first applies \
         [default: 20000]",
    ),
    without_flag(
        key("limits.changes_kept", |c, text| count(text).map(|n| c.limits.changes_kept = n as u64)),
        "How many revisions a broker node can lag before it needs a full snapshot [default: 100000]",
    ),
    without_flag(
        key("limits.changes_in_memory", |c, text| count(text).map(|n| c.limits.changes_in_memory = n)),
        "How many recent changes are cached, within 32MiB or 1/32 of `limits.memory`. Older ones are read \
         from disk for each broker node [default: 16384]",
    ),
];

/// This key is read only from the environment. After a rollback, the previous release ignores an unknown
/// variable, but would not start with an unknown flag or key in its file.
const UPGRADE_HOLD: &str = "upgrade_hold";
const KEYS_WITH_HOLD: &[&[Key<Config>]] = &[KEYS, &[key(UPGRADE_HOLD, |_, _| Ok(()))]];

/// Returns whether the features of a new release wait until an administrator finalizes the upgrade.
pub(crate) fn upgrade_hold(environment: impl Fn(&str) -> Option<OsString>) -> Result<bool, Error> {
    let variable = format!("{ENVIRONMENT_PREFIX}{}", UPGRADE_HOLD.to_uppercase());
    let Some(value) = environment(&variable) else { return Ok(false) };
    let value = value.to_string_lossy();
    value.parse().map_err(|_| Error::Config {
        origin: format!("environment variable {variable}"),
        key: UPGRADE_HOLD.to_owned(),
        value: value.to_string(),
        remedy: "expected true or false".to_owned(),
    })
}

const fn key(name: &'static str, set: Setter<Config>) -> Key<Config> {
    Key { name, help: "", secret: false, set }
}

const fn secret(name: &'static str, set: Setter<Config>) -> Key<Config> {
    Key { secret: true, ..key(name, set) }
}

/// A key without a flag has its own help text.
const fn without_flag(mut key: Key<Config>, help: &'static str) -> Key<Config> {
    key.help = help;
    key
}

/// Returns the section of `--help` on the keys that have no flag.
pub(super) fn help_without_flags() -> String {
    let keys = KEYS.iter().filter(|key| !key.help.is_empty());
    let entries: Vec<_> = keys.map(|key| format!("  {}\n          {}\n", key.name, key.help)).collect();
    format!("Keys without a flag, for the file or the environment:\n{}", entries.join("\n"))
}

/// Applies the file, environment and flags to the defaults, and validates the result.
pub(super) fn load(args: &Args, environment: impl Fn(&str) -> Option<OsString>) -> Result<Config, Error> {
    let config = merge(args, environment)?;
    let missing = |key: &str, remedy: &str| {
        let origin =
            args.config.as_ref().map_or("configuration".to_owned(), |path| path.display().to_string());
        let key = key.to_owned();
        let remedy = remedy.to_owned();
        Err(Error::Config { origin, key, value: String::new(), remedy })
    };
    if config.name.is_empty() {
        return missing("name", "required; give this replica a name");
    }
    if config.data.as_os_str().is_empty() {
        return missing("data", "required; set a directory for the replica's data");
    }
    if config.join.as_ref().is_some_and(|join| join.endpoints.is_empty()) {
        return missing("join.endpoints", "required with join.token; list the cluster's replicas");
    }
    config.check()?;
    Ok(config)
}

/// Like [`load`], but requires no key.
pub(super) fn merge(args: &Args, environment: impl Fn(&str) -> Option<OsString>) -> Result<Config, Error> {
    Loader { keys: KEYS_WITH_HOLD, ..LOADER }.warn_of_unknown_variables();
    upgrade_hold(&environment)?;
    let mut config = Config::new(String::new(), PathBuf::new());
    if let Some(path) = &args.config {
        read_file(&mut config, path)?;
    }
    LOADER.apply_overrides(&mut config, |key| args.flag(key), &environment).map_err(convert)?;
    if let Some(file) = environment(&format!("{ENVIRONMENT_PREFIX}SECRET_FILE")) {
        config.secret_source = absolute(file).ok().map(SecretSource::File);
    }
    config.drill |= args.drill;
    config.drop_later_denials |= args.drop_later_denials;
    Ok(config)
}

pub(super) fn read_file(config: &mut Config, path: &Path) -> Result<(), Error> {
    config::read(path).and_then(|table| LOADER.apply_file(config, path, &table)).map_err(convert)?;
    config.secret_source = absolute(path).ok().filter(|_| config.secret.is_some()).map(SecretSource::Config);
    Ok(())
}

fn convert(error: config::Error) -> Error {
    match error {
        config::Error::UnreadableFile(path, cause) => Error::File { path, cause },
        config::Error::InvalidFile(path, problem) => Error::ConfigFile { path, problem },
        config::Error::Value { origin, key, value, problem } => {
            Error::Config { origin, key, value, remedy: problem }
        }
    }
}
