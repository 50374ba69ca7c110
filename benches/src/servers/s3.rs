//! An S3 server on loopback: `weed` of the package `seaweedfs`.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use super::{POLL_INTERVAL, free_addresses};
use crate::system::clock::within;

pub(crate) const BUCKET: &str = "revoq";
const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "bench"), ("AWS_SECRET_ACCESS_KEY", "bench-secret")];
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// A server with the empty bucket [`BUCKET`], killed on drop.
pub(crate) struct S3Server {
    _process: Child,
    /// The variables with which a client reaches it.
    pub(crate) environment: Vec<(&'static str, String)>,
}

impl S3Server {
    pub(crate) async fn start(directory: &Path) -> Result<S3Server> {
        let mut command = Command::new("weed");
        let options = "-logtostderr=true server -dir=. -ip=127.0.0.1 -master.telemetry=false -master.peers=none \
            -master.volumeSizeLimitMB=1024 -volume.max=64 -volume.minFreeSpace=0 -filer.localSocket=filer.sock \
            -s3 -s3.port.iceberg=0 -s3.localSocket=s3.sock";
        command.args(options.split(' ')).current_dir(directory);
        let addresses @ [_, _, filer, s3] = free_addresses()?;
        for (part, http) in ["master", "volume", "filer", "s3"].into_iter().zip(addresses) {
            let [grpc] = free_addresses()?;
            command.args([
                format!("-{part}.port={}", http.port()),
                format!("-{part}.port.grpc={}", grpc.port()),
            ]);
        }
        // It would take options and proxies from the environment.
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).envs(KEYS);
        let log = directory.join("weed.log");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log)?).kill_on_drop(true);
        let mut process =
            command.spawn().context("starting weed: install the conda-forge package seaweedfs")?;
        within(START_TIMEOUT, "starting the S3 server", async {
            while TcpStream::connect(s3).await.is_err() {
                if let Some(status) = process.try_wait()? {
                    bail!("weed exited with {status}:\n{}", std::fs::read_to_string(&log)?);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            create_bucket(filer).await
        })
        .await?;
        let endpoint = format!("http://{s3}");
        let variables = [
            ("AWS_ENDPOINT_URL", endpoint.as_str()),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_REGION", "us-east-1"),
            ("NO_PROXY", "127.0.0.1"),
        ];
        let environment =
            variables.into_iter().chain(KEYS).map(|(name, value)| (name, value.into())).collect();
        Ok(S3Server { _process: process, environment })
    }
}

/// A bucket is a directory of the filer, whose requests need no signature.
async fn create_bucket(filer: SocketAddr) -> Result<()> {
    let mut stream = TcpStream::connect(filer).await?;
    let mut status = String::new();
    stream
        .write_all(format!("POST /buckets/{BUCKET}/ HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes())
        .await?;
    // The filer leaves the connection open.
    BufReader::new(stream).read_line(&mut status).await?;
    ensure!(status.contains(" 201 "), "creating the bucket: {status}");
    Ok(())
}
