//! A real S3 server, `weed` of the package `seaweedfs`, on the loopback interface.
//!
//! Storage and the S3 gateway are separate processes. Faults affect only the gateway, which restarts quickly.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rcgen::SanType;
use revoq_credentials::pem;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use serde_json::json;
use tempfile::TempDir;

use crate::external::ExternalAuthority;
use crate::hosts::proxies::reserve_port;
use crate::process::run_with;
use crate::wait::until;

/// The only bucket.
pub const BUCKET: &str = "revoq";

/// This key cannot create buckets, which the server otherwise does on the first write.
const ACCESS_KEY: &str = "archiver";
const ADMIN_ACCESS_KEY: &str = "admin";
/// The secret of both keys.
pub const SECRET_KEY: &str = "secret-key-of-the-test-server";
const REGION: &str = "us-east-1";
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of log lines printed on drop. They are visible only if the test fails.
const LINES_SHOWN: usize = 15;

/// A server with the empty bucket [`BUCKET`], stopped on drop.
///
/// The name of a test that uses it must end in `_with_s3`. A fleet reaches it only with `has_relays`.
pub struct S3Server {
    // Fields are dropped in order, so processes exit before their ports and directory are released.
    gateway: Option<WeedProcess>,
    _storage: WeedProcess,
    gateway_arguments: String,
    http_port: u16,
    https_port: u16,
    _reservations: Vec<UnixDatagram>,
    directory: TempDir,
}

impl S3Server {
    /// Starts the server, and waits until it stores objects.
    pub async fn start() -> Result<S3Server> {
        let directory = TempDir::with_prefix("revoq-s3-")?;
        write_credentials(directory.path())?;
        let mut ports = [0; 9];
        let mut reservations = Vec::new();
        for port in &mut ports {
            let (address, reservation) = reserve_port().await?;
            *port = address.port();
            reservations.push(reservation);
        }
        let [master, master_grpc, volume, volume_grpc, filer, filer_grpc, http_port, https_port, grpc] =
            ports;
        // Volumes are files that start empty.
        let storage_arguments = format!(
            "server -dir=. -ip=127.0.0.1 -master.telemetry=false -master.peers=none \
             -master.port={master} -master.port.grpc={master_grpc} -master.volumeSizeLimitMB=1024 \
             -volume.port={volume} -volume.port.grpc={volume_grpc} -volume.max=64 -volume.minFreeSpace=0 \
             -filer -filer.port={filer} -filer.port.grpc={filer_grpc} -filer.localSocket=filer.sock"
        );
        let gateway_arguments = format!(
            "s3 -ip.bind=127.0.0.1 -filer=127.0.0.1:{filer}.{filer_grpc} -config=identities.json -iam=false \
             -port={http_port} -port.https={https_port} -port.grpc={grpc} -port.iceberg=0 \
             -cert.file=server.pem -key.file=key.pem -localSocket=s3.sock"
        );
        let mut server = S3Server {
            gateway: None,
            _storage: WeedProcess::start(directory.path(), "storage.log", &storage_arguments)?,
            gateway_arguments,
            http_port,
            https_port,
            _reservations: reservations,
            directory,
        };
        server.restart().await?;
        // The administrator's first write creates the bucket.
        server.wait_for_success("/probe", &["--request", "PUT", "--data", "probe"]).await?;
        server.delete("probe").await?;
        Ok(server)
    }

    /// The variables with which a client reaches the server over plain HTTP.
    pub fn environment(&self) -> Vec<(&'static str, &'static str)> {
        let mut variables = client_variables(format!("http://127.0.0.1:{}", self.http_port));
        variables.push(("AWS_ALLOW_HTTP", "true"));
        variables
    }

    /// The variables for HTTPS. The client must also trust [`Self::authority_file`].
    pub fn tls_environment(&self) -> Vec<(&'static str, &'static str)> {
        client_variables(format!("https://127.0.0.1:{}", self.https_port))
    }

    /// The PEM file of the private CA that issued the server's certificate.
    pub fn authority_file(&self) -> PathBuf {
        self.directory.path().join("authority.pem")
    }

    /// Kills the gateway, so that connections are refused. The objects are kept.
    pub fn stop(&mut self) {
        self.gateway = None;
    }

    /// Starts a new gateway on the same ports, and waits until it responds.
    pub async fn restart(&mut self) -> Result<()> {
        self.stop();
        self.gateway =
            Some(WeedProcess::start(self.directory.path(), "gateway.log", &self.gateway_arguments)?);
        // Any response will do, because the bucket may not exist yet.
        self.wait_for_success("", &["--no-fail"]).await
    }

    /// Freezes the gateway, so that connections are accepted but get no response.
    pub fn pause(&self) -> Result<()> {
        let pid = self.gateway_pid()?;
        kill_process(pid, Signal::STOP)?;
        waitpid(Some(pid), WaitOptions::UNTRACED)?;
        Ok(())
    }

    /// Ends [`Self::pause`].
    pub fn resume(&self) -> Result<()> {
        Ok(kill_process(self.gateway_pid()?, Signal::CONT)?)
    }

    /// The keys of all objects, sorted.
    pub async fn keys(&self) -> Result<Vec<String>> {
        let listing = self.request("?list-type=2", &[]).await?;
        ensure!(listing.contains("<IsTruncated>false"), "the bucket has more than one page of objects");
        let keys = listing.split("<Key>").skip(1).filter_map(|rest| rest.split('<').next());
        let mut keys: Vec<String> = keys.map(str::to_owned).collect();
        keys.sort();
        Ok(keys)
    }

    /// Whether an object was uploaded in several parts, as the suffix of its entity tag shows.
    pub async fn is_multipart(&self, key: &str) -> Result<bool> {
        let headers = self.request(&format!("/{key}"), &["--head"]).await?.to_lowercase();
        let tag = headers.lines().find_map(|line| line.strip_prefix("etag:")).context("no entity tag")?;
        Ok(tag.contains('-') && !tag.trim().ends_with("-1\""))
    }

    /// Deletes an object.
    pub async fn delete(&self, key: &str) -> Result<()> {
        self.request(&format!("/{key}"), &["--request", "DELETE"]).await.map(drop)
    }

    fn gateway_pid(&self) -> Result<Pid> {
        Ok(Pid::from_child(&self.gateway.as_ref().context("the S3 gateway is stopped")?.child))
    }

    async fn wait_for_success(&self, path: &str, options: &[&str]) -> Result<()> {
        let attempt = || async { Ok(self.request(path, options).await.ok().map(drop)) };
        until("the S3 server is ready", START_TIMEOUT, attempt).await
    }

    /// Sends a request as the administrator. `path` follows the bucket's name, and `options` are curl's.
    async fn request(&self, path: &str, options: &[&str]) -> Result<String> {
        let mut curl = tokio::process::Command::new("curl");
        curl.args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--max-time", "60"])
            .args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args(["--aws-sigv4", &format!("aws:amz:{REGION}:s3")])
            .args(["--user", &format!("{ADMIN_ACCESS_KEY}:{SECRET_KEY}")])
            .args(options)
            .arg(format!("http://127.0.0.1:{}/{BUCKET}{path}", self.http_port));
        let done = run_with(&mut curl).await?;
        ensure!(done.code == 0, "{options:?} {BUCKET}{path}: {}", done.err);
        Ok(done.out)
    }
}

fn client_variables(endpoint: String) -> Vec<(&'static str, &'static str)> {
    vec![
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ("AWS_REGION", REGION),
        ("AWS_ENDPOINT_URL", &*endpoint.leak()),
        ("NO_PROXY", "127.0.0.1"),
    ]
}

/// Writes the access keys, and the server's certificate with its key and CA.
fn write_credentials(directory: &Path) -> Result<()> {
    let identity = |key: &str, actions: &[&str]| json!({ "name": key, "credentials": [{ "accessKey": key, "secretKey": SECRET_KEY }], "actions": actions });
    let identities =
        [identity(ADMIN_ACCESS_KEY, &["Admin"]), identity(ACCESS_KEY, &["Read", "Write", "List"])];
    std::fs::write(directory.join("identities.json"), json!({ "identities": identities }).to_string())?;
    let authority = ExternalAuthority::root("Storage")?;
    let leaf = authority.leaf_with("s3", |params| {
        params.subject_alt_names.push(SanType::IpAddress(Ipv4Addr::LOCALHOST.into()));
    })?;
    std::fs::write(directory.join("authority.pem"), authority.pem())?;
    std::fs::write(directory.join("server.pem"), pem::encode(pem::CERTIFICATE, &leaf.chain[0]))?;
    std::fs::write(directory.join("key.pem"), pem::encode(pem::PRIVATE_KEY, leaf.key.secret_der()))?;
    Ok(())
}

/// Dropping it kills the process and prints the tail of its log.
struct WeedProcess {
    child: Child,
    log: PathBuf,
}

impl WeedProcess {
    fn start(directory: &Path, log: &str, arguments: &str) -> Result<WeedProcess> {
        let log = directory.join(log);
        let mut command = Command::new("weed");
        command.arg("-logtostderr=true").args(arguments.split(' ')).current_dir(directory);
        // It would take options, keys and proxies from the environment.
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log)?);
        let child = command.spawn().context("weed did not start: tests/run installs SeaweedFS")?;
        Ok(WeedProcess { child, log })
    }
}

impl Drop for WeedProcess {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        eprintln!("--- the end of {}", self.log.display());
        log.lines()
            .skip(log.lines().count().saturating_sub(LINES_SHOWN))
            .for_each(|line| eprintln!("{line}"));
    }
}
