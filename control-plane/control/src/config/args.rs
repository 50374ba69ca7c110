//! The command line of `revoq-control`.

use std::path::PathBuf;

/// `listen` is read from `REVOQ_CONTROL_LISTEN`, `join.token` from `REVOQ_CONTROL_JOIN_TOKEN`.
pub const ENVIRONMENT_PREFIX: &str = "REVOQ_CONTROL_";

/// The control plane of Revoq: one replica.
///
/// The first start with an empty data directory bootstraps a new cluster, or joins one if a join token is
/// given. Replicas that list each other in --replicas bootstrap one cluster together. Later starts load the
/// cluster from the data directory, and check that the name and address are unchanged. Each flag has an
/// environment variable with the prefix `REVOQ_CONTROL_`, and each except --config and --log has a key in the
/// configuration file.
#[derive(clap::Parser, Clone, Debug, Default)]
#[command(name = "revoq-control", version, after_long_help = super::layers::help_without_flags())]
pub struct Args {
    /// Configuration file (TOML).
    #[arg(long, value_name = "FILE", env = "REVOQ_CONTROL_CONFIG")]
    pub config: Option<PathBuf>,
    /// Name of this replica: 1 to 64 letters, digits and . _ : @ -. Required, permanent, and unique in the cluster.
    #[arg(long)]
    pub name: Option<String>,
    /// Data directory, which is created with mode 0700. Required.
    #[arg(long, value_name = "DIRECTORY")]
    pub data: Option<String>,
    /// Address to listen on for gRPC [default: port 9440 on all interfaces, which needs --advertise].
    #[arg(long, value_name = "IP:PORT")]
    pub listen: Option<String>,
    /// Permanent address at which broker nodes and other replicas reach this replica [default: its address in
    /// --replicas, or else --listen].
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Address for health, metrics and root certificates over HTTP.
    #[arg(long, value_name = "IP:PORT")]
    pub http_listen: Option<String>,
    /// Address for the CRLs and OCSP of issuing authorities over HTTP.
    #[arg(long, value_name = "IP:PORT")]
    pub revocation_listen: Option<String>,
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
    /// Name of a new cluster: 1 to 32 letters, digits and . _ -. The default is `revoq`.
    #[arg(long, value_name = "NAME")]
    pub cluster: Option<String>,
    /// All replicas of the cluster, identical on each; needs `secret` in the file or the environment.
    #[arg(long, value_name = "NAME=HOST:PORT,…")]
    pub replicas: Option<String>,
    /// Bootstrap the cluster from a backup file, or from an archive: a directory or `s3://BUCKET/PREFIX`, with
    /// `@REVISION` or `@TIME` to stop early; needs the `secret` of the lost cluster.
    #[arg(long, value_name = "LOCATION")]
    pub restore: Option<String>,
    /// Join token, from `revoqctl cluster join --kind replica`; read only if the data directory is empty.
    #[arg(long, value_name = "TOKEN")]
    pub join_token: Option<String>,
    /// Replicas of the cluster to join, separated by commas; required with a join token.
    #[arg(long, value_name = "HOST:PORT,…")]
    pub join_endpoints: Option<String>,
    /// Log filter, for example `info` or `revoq_control=debug,info`. The Raft library logs only if the filter
    /// names it, as in `info,openraft=warn`.
    #[arg(long, value_name = "FILTER")]
    pub log: Option<String>,
    /// Archive every change to this directory, which all replicas share, or to `s3://BUCKET/PREFIX`; needs
    /// `secret`.
    #[arg(long, value_name = "LOCATION")]
    pub archive: Option<String>,
    /// Restore a backup or archive into a temporary directory, check its digests, and exit; needs only `secret`.
    #[arg(long, value_name = "LOCATION")]
    pub verify_archive: Option<PathBuf>,
    /// Check the configuration, the files that it names and the data directory, and exit. Binds no port, writes
    /// nothing, and contacts neither replicas nor S3.
    #[arg(long, conflicts_with = "verify_archive")]
    pub check: bool,
    /// With --restore: make the cluster a drill, which never writes an archive or uses a bridge or webhook.
    #[arg(long)]
    pub drill: bool,
    /// With --restore to a revision or time: undo the later suspensions, revocations and deletions too, which
    /// running broker nodes would otherwise repeat.
    #[arg(long)]
    pub drop_later_denials: bool,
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

    /// Returns the value of the flag for a configuration key.
    pub(super) fn flag(&self, key: &str) -> Option<&String> {
        match key {
            "name" => self.name.as_ref(),
            "data" => self.data.as_ref(),
            "listen" => self.listen.as_ref(),
            "advertise" => self.advertise.as_ref(),
            "http_listen" => self.http_listen.as_ref(),
            "revocation_listen" => self.revocation_listen.as_ref(),
            "web_listen" => self.web_listen.as_ref(),
            "web_certificate" => self.web_certificate.as_ref(),
            "web_key" => self.web_key.as_ref(),
            "console_hosts" => self.console_hosts.as_ref(),
            "cluster" => self.cluster.as_ref(),
            "replicas" => self.replicas.as_ref(),
            "archive" => self.archive.as_ref(),
            "restore" => self.restore.as_ref(),
            "join.token" => self.join_token.as_ref(),
            "join.endpoints" => self.join_endpoints.as_ref(),
            _ => None,
        }
    }
}
