//! Runs `revoq-broker` nodes with a control plane.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use revoq_credentials::Attachment;
use revoq_proto::v1;
use tokio::process::Command;
use tonic::transport::Channel;

use super::{ServerKind, ServerProcess, first_line, free_addresses};
use crate::client::tls::{ClientCertificate, ClientTlsCredentials};
use crate::servers::replica::{AUTHORITY, ChangeRetention, ReplicaCluster, TENANT};
use crate::system::http::until_ready;

/// The username and password that devices may send in addition to their certificate.
pub(crate) const LOGIN: (&str, &str) = ("device", "pencil");
/// The device that TLS clients authenticate as.
pub(super) const DEVICE: &str = "device";
/// The SCRAM iteration count of the password.
const ITERATIONS: u32 = 4_096;

/// The control plane of the broker nodes, and credentials for their clients.
pub(crate) struct ControlPlaneFixture {
    pub(crate) cluster: ReplicaCluster,
    credentials: ClientTlsCredentials,
}

impl ControlPlaneFixture {
    /// Starts 1, 3 or 5 replicas.
    pub(crate) async fn start(replicas: usize) -> Result<ControlPlaneFixture> {
        let mut cluster = ReplicaCluster::start(replicas, ChangeRetention::default()).await?;
        let credentials = credentials(cluster.leader_channel().await?, cluster.root()?).await?;
        Ok(ControlPlaneFixture { cluster, credentials })
    }

    /// Applies a policy to all clients. Only its last statement allows the benchmark's topics.
    pub(crate) async fn apply_policy(&mut self) -> Result<()> {
        let others = ('a'..='r').map(|level| format!("allow publish devices/{level}/#\n"));
        let text = format!("allow connect\n{}allow publish,subscribe #\n", others.collect::<String>());
        let policy = v1::Policy { tenant: TENANT.into(), name: "bench".into(), text };
        let clients = v1::PolicyClients::from(&Attachment::Tenant);
        let request = v1::ApplyPolicyRequest { policy: Some(policy), clients: Some(clients), beside: None };
        let channel = self.cluster.leader_channel().await?;
        v1::policies_client::PoliciesClient::new(channel).apply(request).await?;
        Ok(())
    }

    /// Changes a setting of the cluster.
    pub(crate) async fn set(&mut self, key: &str, value: &str) -> Result<()> {
        set(self.cluster.leader_channel().await?, key, value).await
    }

    /// Returns the path of `revoq-broker` in the directory of this binary.
    pub(crate) fn binary() -> Result<PathBuf> {
        let binary = std::env::current_exe()?.with_file_name("revoq-broker");
        ensure!(binary.is_file(), "{} is missing; run cargo build -p revoq-broker --bins", binary.display());
        Ok(binary)
    }

    /// Starts a node with `worker_threads` threads or its default. Returns the node and its metrics address.
    pub(crate) async fn node(
        &mut self,
        binary: &Path,
        name: &str,
        worker_threads: Option<usize>,
    ) -> Result<(ServerProcess, SocketAddr)> {
        let token = self.cluster.leader_process().await?.broker_token().await?;
        start_node(
            &mut Command::new(binary),
            name,
            (&self.cluster.addresses, token),
            self.credentials.clone(),
            worker_threads,
        )
        .await
    }

    pub(crate) async fn stop(self) -> Result<()> {
        self.cluster.stop().await
    }
}

/// Starts a node that joins these replicas with a token. Returns the node and its metrics address.
pub(super) async fn start_node(
    command: &mut Command,
    name: &str,
    (replicas, token): (&[String], String),
    credentials: ClientTlsCredentials,
    worker_threads: Option<usize>,
) -> Result<(ServerProcess, SocketAddr)> {
    let binary = PathBuf::from(command.as_std().get_program());
    let version = first_line(&binary, &["--version"]).await?;
    let version = version.with_context(|| format!("{} does not exist", binary.display()))?;
    let [tcp, tls, http] = free_addresses()?;
    command
        .args(["--name", name])
        .args(["--control-plane", &replicas.join(",")])
        .args(["--tcp-listen", &tcp.to_string(), "--tls-listen", &tls.to_string()])
        .args(["--http-listen", &http.to_string(), "--tls-names", "localhost"])
        .env("REVOQ_BROKER_JOIN_TOKEN", token)
        // Not a flag, which a release without a mesh would reject.
        .env("REVOQ_BROKER_MESH_LISTEN", "127.0.0.1:0")
        .env("REVOQ_BROKER_LOG", "warn");
    if let Some(threads) = worker_threads {
        command.args(["--worker-threads", &threads.to_string()]);
    }
    let server = ServerProcess::start(ServerKind::Revoq, version, command, (tcp, tls), credentials).await?;
    until_ready(http).await?;
    Ok((server, http))
}

async fn set(channel: Channel, key: &str, value: &str) -> Result<()> {
    let request = v1::SetSettingRequest { key: key.into(), value: value.into(), before: None };
    v1::settings_client::SettingsClient::new(channel).set(request).await?;
    Ok(())
}

/// Allows plain TCP clients, issues a certificate for TLS clients, and sets a password for its device.
pub(super) async fn credentials(channel: Channel, root: Vec<u8>) -> Result<ClientTlsCredentials> {
    set(channel.clone(), "client_certificate", "optional").await?;
    let leaf = issue_certificate(channel.clone(), AUTHORITY, DEVICE.into()).await?.leaf;
    let (username, password) = LOGIN;
    let request = v1::SetPasswordRequest {
        tenant: TENANT.into(),
        username: username.into(),
        device: DEVICE.into(),
        verifier: Some((&revoq_admin::scram::verifier(password, ITERATIONS)?).into()),
        client_id: String::new(),
    };
    v1::passwords_client::PasswordsClient::new(channel).set(request).await?;
    Ok(ClientTlsCredentials { root, leaf })
}

/// A certificate and the fingerprint by which it is suspended.
pub(crate) struct IssuedCertificate {
    pub(crate) leaf: ClientCertificate,
    pub(crate) fingerprint: Vec<u8>,
}

pub(crate) async fn issue_certificate(
    channel: Channel,
    authority: &str,
    device: String,
) -> Result<IssuedCertificate> {
    let request = v1::IssueCertificateRequest {
        tenant: TENANT.into(),
        device,
        authority: authority.into(),
        ..Default::default()
    };
    let issued = v1::certificates_client::CertificatesClient::new(channel).issue(request).await?.into_inner();
    // Only the leaf is needed, because brokers know the authority.
    let chain = vec![issued.chain.first().context("the response has no chain")?.to_vec()];
    Ok(IssuedCertificate {
        leaf: ClientCertificate { chain, key: issued.private_key.to_vec() },
        fingerprint: issued.certificate.context("the response has no certificate")?.fingerprint.to_vec(),
    })
}
