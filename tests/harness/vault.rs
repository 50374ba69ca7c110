//! A real Vault server in development mode.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;
use tokio::process::Command;

use crate::hosts::proxies::reserve_port;
use crate::process::{OutputFollower, run};

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The server, which is killed on drop. Its root token is `root`.
pub struct Vault {
    /// The URL of the server.
    pub address: String,
    /// The URL of its API.
    pub api: String,
    ca: String,
    _process: OutputFollower,
}

impl Vault {
    /// Serves plain HTTP.
    pub async fn start(directory: &Path) -> Result<Vault> {
        Vault::launch(directory, "http", "-dev").await
    }

    /// Serves HTTPS, with the CA certificate in `vault-ca.pem`.
    pub async fn start_with_tls(directory: &Path) -> Result<Vault> {
        Vault::launch(directory, "https", "-dev-tls -dev-tls-cert-dir=.").await
    }

    async fn launch(directory: &Path, scheme: &str, mode: &str) -> Result<Vault> {
        // Vault does not report an ephemeral port.
        let (address, _reservation) = reserve_port().await?;
        std::fs::write(directory.join("vault.hcl"), "disable_clustering = true")?;
        let line = format!(
            "server {mode} -dev-no-store-token -dev-root-token-id=root -dev-listen-address={address} \
             -config=vault.hcl -log-level=error"
        );
        let mut process =
            OutputFollower::start(Command::new("vault").args(line.split(' ')).current_dir(directory))?;
        process.wait_for_line("Root Token", START_TIMEOUT).await?;
        let address = format!("{scheme}://{address}");
        let ca = directory.join("vault-ca.pem").display().to_string();
        Ok(Vault { api: format!("{address}/v1"), address, ca, _process: process })
    }

    /// Posts `body`, or reads if it is null. Returns the response's `auth` if it has one, and its `data` otherwise.
    pub async fn call(&self, path: &str, body: Value) -> Result<Value> {
        let url = format!("{}/{path}", self.api);
        let text = body.to_string();
        let mut arguments =
            vec!["-sS", "--noproxy", "*", "--fail-with-body", "-H", "X-Vault-Token: root", &url];
        if url.starts_with("https") {
            arguments.extend(["--cacert", &self.ca]);
        }
        if !body.is_null() {
            arguments.extend(["-d", &text]);
        }
        let done = run("curl", arguments).await?;
        ensure!(done.code == 0, "{path}: {done:?}");
        let mut response = serde_json::from_str::<Value>(&done.out).unwrap_or_default();
        Ok(if response["auth"].is_null() { response["data"].take() } else { response["auth"].take() })
    }
}
