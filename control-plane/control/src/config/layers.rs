//! Configuration sources. Each value keeps its origin, so that an error can name it.

use std::path::{Path, PathBuf};

use revoq_api::shortened;
use revoq_proto::input;
use revoq_replica::Error;

use super::Config;

/// `listen` is read from `REVOQ_CONTROL_LISTEN`, `join.token` from `REVOQ_CONTROL_JOIN_TOKEN`.
pub const ENVIRONMENT_PREFIX: &str = "REVOQ_CONTROL_";

/// All configuration keys.
pub(super) const KEYS: [&str; 30] = [
    "name",
    "data",
    "listen",
    "advertise",
    "http_listen",
    "web_listen",
    "web_certificate",
    "web_key",
    "console_hosts",
    "cluster",
    "replicas",
    "secret",
    "broker_secret",
    "restore",
    "join.token",
    "join.endpoints",
    "timings.heartbeat",
    "timings.election_min",
    "timings.election_max",
    "timings.compare",
    "timings.handshake_timeout",
    "timings.drain",
    "timings.broker_wait",
    "limits.connections",
    "limits.handshakes",
    "limits.memory",
    "limits.log_bytes",
    "limits.snapshot_logs",
    "limits.changes_kept",
    "limits.changes_in_memory",
];

/// The control plane of Revoq: one replica.
///
/// The first start with an empty data directory bootstraps a new cluster, or joins one if a join token is
/// given. Replicas that list each other in --replicas bootstrap one cluster together. Later starts load the
/// cluster from the data directory, and check that the name and address are unchanged. Each flag has an
/// environment variable with the prefix `REVOQ_CONTROL_`, and each except --config and --log has a key in the
/// configuration file.
#[derive(clap::Parser, Clone, Debug, Default)]
#[command(name = "revoq-control", version)]
pub struct Args {
    /// Configuration file (TOML).
    #[arg(long, value_name = "FILE", env = "REVOQ_CONTROL_CONFIG")]
    pub config: Option<PathBuf>,
    /// Name of this replica: permanent, and unique in the cluster.
    #[arg(long)]
    pub name: Option<String>,
    /// Data directory.
    #[arg(long, value_name = "DIRECTORY")]
    pub data: Option<String>,
    /// Address to listen on for gRPC [default: port 9440 on all interfaces, which needs --advertise].
    #[arg(long, value_name = "IP:PORT")]
    pub listen: Option<String>,
    /// Address at which broker nodes and other replicas reach this replica.
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Address for health, metrics and root certificates over HTTP.
    #[arg(long, value_name = "IP:PORT")]
    pub http_listen: Option<String>,
    /// Address for the web console and the REST API.
    #[arg(long, value_name = "IP:PORT")]
    pub web_listen: Option<String>,
    /// Server certificate for --web-listen (PEM); required unless that is a loopback address.
    #[arg(long, value_name = "FILE")]
    pub web_certificate: Option<String>,
    /// Private key for --web-certificate (PEM).
    #[arg(long, value_name = "FILE")]
    pub web_key: Option<String>,
    /// Host names of the console, besides `localhost` and the listen address; sign-in links use the first.
    #[arg(long, value_name = "HOST[:PORT],…")]
    pub console_hosts: Option<String>,
    /// Name of a new cluster.
    #[arg(long, value_name = "NAME")]
    pub cluster: Option<String>,
    /// All replicas of the cluster, identical on each; needs `secret` in the file or the environment.
    #[arg(long, value_name = "NAME=HOST:PORT,…")]
    pub replicas: Option<String>,
    /// Bootstrap the cluster from this backup; needs the `secret` of the cluster that was backed up.
    #[arg(long, value_name = "FILE")]
    pub restore: Option<String>,
    /// Join token, from `revoqctl cluster join`.
    #[arg(long, value_name = "TOKEN")]
    pub join_token: Option<String>,
    /// Replicas of the cluster to join, separated by commas.
    #[arg(long, value_name = "HOST:PORT,…")]
    pub join_endpoints: Option<String>,
    /// Log filter, for example `info` or `revoq_control=debug,info`.
    #[arg(long, value_name = "FILTER")]
    pub log: Option<String>,
}

impl Args {
    /// Returns the log filter from the flag, else from the environment, else the default.
    pub fn log_filter(&self) -> String {
        let variable = || std::env::var(format!("{ENVIRONMENT_PREFIX}LOG")).ok();
        self.log
            .clone()
            .or_else(variable)
            .unwrap_or_else(|| revoq_process::logging::DEFAULT_FILTER.to_owned())
    }

    fn flags(&self) -> [(&'static str, Option<&String>); 14] {
        [
            ("name", self.name.as_ref()),
            ("data", self.data.as_ref()),
            ("listen", self.listen.as_ref()),
            ("advertise", self.advertise.as_ref()),
            ("http_listen", self.http_listen.as_ref()),
            ("web_listen", self.web_listen.as_ref()),
            ("web_certificate", self.web_certificate.as_ref()),
            ("web_key", self.web_key.as_ref()),
            ("console_hosts", self.console_hosts.as_ref()),
            ("cluster", self.cluster.as_ref()),
            ("replicas", self.replicas.as_ref()),
            ("restore", self.restore.as_ref()),
            ("join.token", self.join_token.as_ref()),
            ("join.endpoints", self.join_endpoints.as_ref()),
        ]
    }
}

pub(super) struct ConfigValue {
    origin: String,
    key: String,
    value: String,
}

impl ConfigValue {
    fn wrong(&self, remedy: impl Into<String>) -> Error {
        // A malformed token is still a secret.
        let hidden = ["join.token", "secret", "broker_secret"].contains(&self.key.as_str());
        let value = if hidden { "…".to_owned() } else { shortened(&self.value) };
        Error::Config { origin: self.origin.clone(), key: self.key.clone(), value, remedy: remedy.into() }
    }
}

/// Reads all configuration layers. Each layer overrides the layers before it. `variable` reads the
/// environment.
pub(super) fn load(args: &Args, variable: impl Fn(&str) -> Option<String>) -> Result<Config, Error> {
    let mut values = Vec::new();
    if let Some(path) = &args.config {
        values.extend(file(path)?);
    }
    for key in KEYS {
        let name = format!("{ENVIRONMENT_PREFIX}{}", key.replace('.', "_").to_uppercase());
        if let Some(value) = variable(&name) {
            values.push(ConfigValue {
                origin: format!("environment variable {name}"),
                key: key.to_owned(),
                value,
            });
        }
    }
    for (key, value) in args.flags() {
        if let Some(value) = value {
            let origin = format!("flag --{}", key.replace(['.', '_'], "-"));
            values.push(ConfigValue { origin, key: key.to_owned(), value: value.clone() });
        }
    }
    build(args, &values)
}

fn build(args: &Args, values: &[ConfigValue]) -> Result<Config, Error> {
    let mut config = Config::new(String::new(), PathBuf::new());
    apply(&mut config, values)?;
    let missing = |key: &str, remedy: &str| {
        let origin =
            args.config.as_ref().map_or("configuration".to_owned(), |path| path.display().to_string());
        let (key, remedy) = (key.to_owned(), remedy.to_owned());
        Err(Error::Config { origin, key, value: String::new(), remedy })
    };
    if config.name.is_empty() {
        return missing("name", "required; give this replica a name");
    }
    if config.data.as_os_str().is_empty() {
        return missing("data", "required; set a directory for the replica's data");
    }
    match &config.join {
        Some(join) if join.endpoints.is_empty() => {
            return missing("join.endpoints", "required with join.token; list the cluster's replicas");
        }
        _ => {}
    }
    config.check()?;
    Ok(config)
}

/// Applies `values` in order.
pub(super) fn apply(config: &mut Config, values: &[ConfigValue]) -> Result<(), Error> {
    let mut each = values.iter();
    each.try_for_each(|value| config.set(&value.key, &value.value).map_err(|remedy| value.wrong(remedy)))
}

pub(super) fn file(path: &Path) -> Result<Vec<ConfigValue>, Error> {
    let wrong = |problem| Error::ConfigFile { path: path.to_owned(), problem };
    let content = input::read(path).map_err(Error::file(path))?;
    let text = input::text(&content).map_err(|error| wrong(error.to_string()))?;
    let table: toml::Table = input::toml(&text).map_err(wrong)?;
    let mut values = Vec::new();
    flatten(&path.display().to_string(), "", &table, &mut values)?;
    Ok(values)
}

fn flatten(
    origin: &str,
    prefix: &str,
    table: &toml::Table,
    values: &mut Vec<ConfigValue>,
) -> Result<(), Error> {
    for (key, value) in table {
        let key = format!("{prefix}{key}");
        if let toml::Value::Table(inner) = value {
            flatten(origin, &format!("{key}."), inner, values)?;
            continue;
        }
        let value = ConfigValue { origin: origin.to_owned(), key, value: plain(value) };
        if !KEYS.contains(&value.key.as_str()) {
            return Err(value.wrong(format!("no such key; the keys are {}", KEYS.join(", "))));
        }
        values.push(value);
    }
    Ok(())
}

/// Formats a value as text: strings unquoted, lists comma-separated, anything else as TOML.
fn plain(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        toml::Value::Array(list) => list.iter().map(plain).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}
