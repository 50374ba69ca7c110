//! The configuration of a replica: defaults, then a TOML file, then environment variables, then flags.

mod archive;
mod args;
mod layers;
mod secrets;
mod signer;
mod values;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use revoq_credentials::NodeName;
use revoq_proto::key_file::SecretSource;
use revoq_proto::listen::everywhere;
use revoq_proto::secret::Secret;
use revoq_replica::Error;
use revoq_replica::cluster::bootstrap::Roster;
use revoq_replica::cluster::join::Join;

pub use args::{Args, ENVIRONMENT_PREFIX};
pub(crate) use layers::upgrade_hold;
pub use signer::SignerConfig;

/// The default gRPC port.
const PORT: u16 = 9440;

/// The configuration of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The replica's name: permanent, and unique in the cluster.
    pub name: String,
    /// The data directory, which holds identity, keys and state.
    pub data: PathBuf,
    /// The gRPC listen address. Defaults to port 9440 on all interfaces.
    ///
    /// With port 0, an ephemeral port is chosen at the first start and stored in the data directory.
    pub listen: SocketAddr,
    /// The `host:port` at which broker nodes and other replicas connect. Defaults to the listen address.
    pub advertise: Option<String>,
    /// The plain HTTP address for `/healthz`, `/readyz`, `/metrics` and root certificates, if any.
    pub http_listen: Option<SocketAddr>,
    /// The plain HTTP address for the CRLs and OCSP of issuing authorities, if any.
    pub revocation_listen: Option<SocketAddr>,
    /// The address of the web console and the REST API, if any.
    pub web_listen: Option<SocketAddr>,
    /// The TLS files for `web_listen`. Without them it must be a loopback address.
    pub web_files: Option<ServerFiles>,
    /// The console's host names, as `host` or `host:port`, besides `localhost` and the listen address. Links
    /// from `revoqctl console` use the first.
    pub console_hosts: Vec<String>,
    /// The name of a new cluster, `revoq` by default. Read only when bootstrapping.
    pub cluster: Option<String>,
    /// The initial settings of a new cluster. Read only when bootstrapping.
    pub settings: Vec<(String, String)>,
    /// All replicas of the cluster, including this one. They discover each other and agree on which one
    /// bootstraps the cluster.
    pub replicas: Option<Roster>,
    /// The secret that the `replicas` share.
    pub secret: Option<Secret>,
    /// The secret with which broker nodes join without a token.
    pub broker_secret: Option<Secret>,
    /// The secret that `secret` replaces. It is still accepted from callers.
    pub previous_secret: Option<Secret>,
    /// The secret that `broker_secret` replaces. It is still accepted from broker nodes.
    pub previous_broker_secret: Option<Secret>,
    /// The secret that opens the backup `restore`, if that is not `secret`. It is used for nothing else.
    pub restore_secret: Option<Secret>,
    /// The backup or archive to restore if this replica bootstraps the cluster.
    pub restore: Option<PathBuf>,
    /// Whether `restore` creates a drill, which never writes an archive or uses a bridge or webhook.
    pub drill: bool,
    /// Whether `restore` drops the denials after its revision or time, which broker nodes would otherwise repeat.
    pub drop_later_denials: bool,
    /// The directory or `s3://BUCKET/PREFIX` to which the leader archives every change. Needs `secret`.
    pub archive: Option<String>,
    /// The number of base backups that the archive retains.
    pub archive_keep: usize,
    /// The interval between base backups.
    pub archive_every: Duration,
    /// The signer that holds the external keys of authorities.
    pub signer: SignerConfig,
    /// The file that gives `secret`, if one does.
    pub secret_source: Option<SecretSource>,
    /// How to join an existing cluster; read only at the first start. `None` bootstraps a new cluster.
    pub join: Option<Join>,
    /// Intervals and timeouts.
    pub timings: Timings,
    /// Limits.
    pub limits: Limits,
}

/// The PEM files of a server certificate chain and its key. They may be renewed in place.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerFiles {
    /// The certificate, leaf first.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// The settings whose values in a new cluster differ from their values in a cluster that was created before
/// these settings existed.
fn new_settings() -> Vec<(String, String)> {
    [("anonymous", "refuse"), ("sessions", "replicated")]
        .map(|(key, value)| (key.into(), value.into()))
        .into()
}

/// Intervals and timeouts of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timings {
    /// The interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// A follower starts an election after the leader has been silent for `election_max` plus a time between
    /// `election_min` and `election_max`.
    pub election_min: Duration,
    /// See `election_min`.
    pub election_max: Duration,
    /// The interval between comparisons of the replicas' states.
    pub compare: Duration,
    /// A TLS handshake that takes longer is dropped.
    pub handshake_timeout: Duration,
    /// How long open calls may take to finish at shutdown.
    pub drain: Duration,
    /// How long `revoq-control` keeps serving after SIGTERM while broker nodes shut down too. None by default.
    pub broker_wait: Option<Duration>,
    /// How long `revoq-control` keeps serving after SIGTERM while a quorum depends on it. None by default.
    pub quorum_wait: Option<Duration>,
}

impl Default for Timings {
    fn default() -> Timings {
        Timings {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(300),
            election_max: Duration::from_millis(600),
            compare: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(5),
            drain: Duration::from_millis(500),
            broker_wait: None,
            quorum_wait: None,
        }
    }
}

/// Limits of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of open connections of each TLS listener.
    pub connections: usize,
    /// The maximum number of concurrent TLS handshakes. Further connections are dropped.
    pub handshakes: usize,
    /// The maximum number of CRL and OCSP requests per second. Further ones are told to try later.
    pub revocation_requests: usize,
    /// The memory limit in bytes, to which caches and buffers are sized. `None` detects it.
    pub memory: Option<usize>,
    /// Bytes of Raft log between two compactions. `None` derives it from the size of the disk.
    pub log_bytes: Option<u64>,
    /// The size limit of the journal in bytes. `None` derives it from the size of the disk.
    pub journal_bytes: Option<u64>,
    /// Raft log entries between two compactions.
    pub snapshot_logs: u64,
    /// The number of change rows retained for watchers that resume.
    pub changes_kept: u64,
    /// The number of recent change rows cached in memory, encoded once for all watchers. At most 32 MiB.
    pub changes_in_memory: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            connections: 8_192,
            handshakes: 512,
            revocation_requests: 500,
            memory: None,
            log_bytes: None,
            journal_bytes: None,
            snapshot_logs: 20_000,
            changes_kept: 100_000,
            changes_in_memory: 16_384,
        }
    }
}

impl Config {
    /// Defaults for a replica called `name` with its data under `data`.
    pub fn new(name: impl Into<String>, data: impl Into<PathBuf>) -> Config {
        Config {
            name: name.into(),
            data: data.into(),
            listen: everywhere(PORT),
            advertise: None,
            http_listen: None,
            revocation_listen: None,
            web_listen: None,
            web_files: None,
            console_hosts: Vec::new(),
            cluster: None,
            settings: new_settings(),
            replicas: None,
            secret: None,
            broker_secret: None,
            previous_secret: None,
            previous_broker_secret: None,
            restore_secret: None,
            restore: None,
            drill: false,
            drop_later_denials: false,
            archive: None,
            archive_keep: 7,
            archive_every: Duration::from_hours(24),
            signer: SignerConfig::default(),
            secret_source: None,
            join: None,
            timings: Timings::default(),
            limits: Limits::default(),
        }
    }

    /// Reads file, environment and flags.
    pub fn load(args: &Args) -> Result<Config, Error> {
        layers::load(args, |name| std::env::var_os(name))
    }

    /// Like [`Config::load`], but requires no key and checks no constraint between values.
    pub fn load_partial(args: &Args) -> Result<Config, Error> {
        layers::merge(args, |name| std::env::var_os(name))
    }

    /// Applies a file, which may be partial. Call [`Config::check`] afterwards to validate the result.
    pub fn read(&mut self, file: &Path) -> Result<(), Error> {
        layers::read_file(self, file)
    }

    /// Checks the constraints between values.
    pub fn check(&self) -> Result<(), Error> {
        self.check_archive()?;
        self.signer.open()?;
        if self.name.parse::<NodeName>().is_err() {
            let remedy = "give the replica a name of 1 to 64 letters, digits and . _ : @ -";
            return wrong("name", &self.name, remedy);
        }
        self.check_replicas()?;
        self.check_secrets()?;
        if self.advertised().is_none() && self.listen.ip().is_unspecified() {
            let remedy = "set advertise to the host:port at which others reach this replica, \
                          or listen on one address";
            return wrong("listen", &self.listen.to_string(), remedy);
        }
        self.check_web()?;
        let times = &self.timings;
        if times.election_min < times.heartbeat * 2 || times.election_max <= times.election_min {
            let value = format!("{:?}", times.election_min);
            let remedy = "must be at least twice timings.heartbeat, and below timings.election_max";
            return wrong("timings.election_min", &value, remedy);
        }
        Ok(())
    }

    /// Returns the advertised address, if one is configured.
    pub(crate) fn advertised(&self) -> Option<&str> {
        let listed = || self.replicas.as_ref().and_then(|replicas| replicas.address(&self.name));
        self.advertise.as_deref().or_else(listed)
    }

    /// Whether this replica can join an existing cluster when it has no data.
    pub(crate) fn can_join(&self) -> bool {
        let has_token = self.join.as_ref().is_some_and(|join| !join.token.is_empty());
        has_token || (self.replicas.is_some() && self.secret.is_some())
    }

    fn check_web(&self) -> Result<(), Error> {
        let Some(listen) = self.web_listen else { return Ok(()) };
        match &self.web_files {
            None if !listen.ip().is_loopback() => {
                let remedy =
                    "give web_certificate and web_key, or listen on a loopback address such as 127.0.0.1";
                wrong("web_listen", &listen.to_string(), remedy)
            }
            Some(files) if files.certificate.as_os_str().is_empty() => {
                wrong("web_certificate", "", "required with web_key")
            }
            Some(files) if files.key.as_os_str().is_empty() => {
                wrong("web_key", "", "required with web_certificate")
            }
            _ => Ok(()),
        }
    }

    fn check_replicas(&self) -> Result<(), Error> {
        match (&self.replicas, &self.secret) {
            (None, _) => Ok(()),
            (Some(_), None) => {
                wrong("secret", "", "required with replicas; use the same random string on every replica")
            }
            (Some(_), _) if self.join.is_some() => {
                wrong("join.token", "…", "remove it; with replicas and secret, joining is automatic")
            }
            (Some(replicas), _) if replicas.address(&self.name).is_none() => {
                wrong("replicas", "…", &format!("this replica, {}, is not in the list", self.name))
            }
            (Some(replicas), _)
                if self.advertise.as_deref().is_some_and(|own| replicas.address(&self.name) != Some(own)) =>
            {
                wrong(
                    "advertise",
                    self.advertise.as_deref().unwrap_or_default(),
                    "differs from this replica's address in replicas",
                )
            }
            _ => Ok(()),
        }
    }

    fn web_files_mut(&mut self) -> &mut ServerFiles {
        self.web_files.get_or_insert_default()
    }

    fn join_mut(&mut self) -> &mut Join {
        self.join.get_or_insert_with(|| Join { token: String::new(), endpoints: Vec::new() })
    }
}

/// Returns the error for a value that conflicts with others.
pub(crate) fn wrong(key: &str, value: &str, remedy: &str) -> Result<(), Error> {
    let origin = "configuration".to_owned();
    let key = key.to_owned();
    Err(Error::Config { origin, key, value: value.to_owned(), remedy: remedy.to_owned() })
}

#[cfg(test)]
mod tests;
