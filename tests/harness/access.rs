//! Test access to a cluster: to its replicas as the first administrator, and to its brokers as a device.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use async_recursion::async_recursion as boxed;
use revoq_broker::ListenerKind;
use revoq_credentials::policy::built_in;
use revoq_mqtt::{Connect, Version};
use revoq_proto::client::{Identity, Options as ClientOptions, Tls, endpoint};
use revoq_proto::context::Bundle;
use revoq_proto::v1;
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::process::Command;
use tonic::Status;
use tonic::transport::Channel;

use crate::http;
use crate::mqtt::{self, ConnectRejection, LeafCertificate, MqttTestClient};
use crate::process::{ProcessOutput, binary, run_with};
use crate::raw::RawMqttClient;
use crate::transports;
use crate::wait::until;

const METRIC_TIMEOUT: Duration = Duration::from_secs(60);
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for ready brokers to establish their mesh links, even under heavy load.
const LINK_TIMEOUT: Duration = Duration::from_secs(60);
/// The tenant that every cluster has.
pub const TENANT: &str = "default";
/// The authority that every cluster of the harness has.
pub const AUTHORITY: &str = "factory";

/// Requests a state transition over `channel`.
#[boxed]
pub async fn change_state(
    channel: Channel,
    transition: v1::Transition,
    selector: v1::selector::Selector,
    dry_run: bool,
) -> Result<v1::TransitionResponse, Status> {
    let request = v1::TransitionRequest {
        transition: transition.into(),
        selector: Some(v1::Selector { selector: Some(selector) }),
        dry_run,
        ..Default::default()
    };
    Ok(v1::credentials_client::CredentialsClient::new(channel)
        .transition(revoq_proto::without_wait(request))
        .await?
        .into_inner())
}

/// Issues a certificate with a generated key over `channel`.
#[boxed]
pub async fn issue(
    channel: Channel,
    tenant: &str,
    authority: &str,
    device: &str,
) -> Result<DeviceWithCertificate> {
    let request = v1::IssueCertificateRequest {
        tenant: tenant.into(),
        device: device.into(),
        authority: authority.into(),
        ..Default::default()
    };
    request_certificate(channel, request).await
}

async fn request_certificate(
    channel: Channel,
    request: v1::IssueCertificateRequest,
) -> Result<DeviceWithCertificate> {
    let name = request.device.clone();
    let issued = v1::certificates_client::CertificatesClient::new(channel).issue(request).await?.into_inner();
    let chain = issued.chain.iter().map(|der| CertificateDer::from(der.to_vec())).collect();
    let key = PrivateKeyDer::try_from(issued.private_key.to_vec()).map_err(anyhow::Error::msg)?;
    let certificate = issued.certificate.context("the response has no certificate")?;
    Ok(DeviceWithCertificate { name, leaf: LeafCertificate { chain, key }, certificate })
}

/// A device with a certificate issued by the cluster.
#[derive(Clone)]
pub struct DeviceWithCertificate {
    /// The device's name.
    pub name: String,
    /// The certificate chain and key that the device presents.
    pub leaf: LeafCertificate,
    /// The control plane's record of the certificate.
    pub certificate: v1::Certificate,
}

impl DeviceWithCertificate {
    /// Returns a selector for the device's certificate.
    pub fn selector(&self) -> v1::selector::Selector {
        v1::selector::Selector::Fingerprint(self.certificate.fingerprint.clone())
    }
}

/// The addresses of a broker.
#[derive(Clone, Debug)]
pub struct BrokerAddresses {
    /// MQTT over TLS.
    pub tls: SocketAddr,
    /// The broker's other listeners.
    pub other_listeners: Vec<(ListenerKind, SocketAddr)>,
    /// Health and metrics.
    pub http: SocketAddr,
}

/// The addresses of a cluster, and the first administrator's identity.
#[derive(Clone)]
pub struct ClusterAccess {
    /// The certificate of the cluster authority, which clients trust.
    pub root: CertificateDer<'static>,
    bundle: Bundle,
    bundle_path: PathBuf,
    replicas: Vec<SocketAddr>,
    brokers: Vec<BrokerAddresses>,
    directory: PathBuf,
}

impl ClusterAccess {
    /// Loads the bundle at `bundle_path`. `directory` holds the test's files.
    pub fn new(
        bundle_path: PathBuf,
        replicas: Vec<SocketAddr>,
        brokers: Vec<BrokerAddresses>,
        directory: &Path,
    ) -> Result<ClusterAccess> {
        let bundle = Bundle::parse(&std::fs::read_to_string(&bundle_path)?)?;
        let mut roots = revoq_credentials::pem::decode_all(
            "authority",
            revoq_credentials::pem::CERTIFICATE,
            &bundle.authority,
        )?;
        let root = CertificateDer::from(roots.pop().context("the bundle has no authority")?);
        Ok(ClusterAccess { root, bundle, bundle_path, replicas, brokers, directory: directory.to_owned() })
    }

    /// The directory for the test's files.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The first administrator's bundle.
    pub fn bundle(&self) -> &Bundle {
        &self.bundle
    }

    /// The path of the first administrator's bundle.
    pub fn bundle_path(&self) -> &Path {
        &self.bundle_path
    }

    /// How many brokers there are, running or not.
    pub fn brokers(&self) -> usize {
        self.brokers.len()
    }

    /// The gRPC address of replica `n`.
    pub fn replica(&self, n: usize) -> SocketAddr {
        self.replicas[n]
    }

    /// How many replicas there are, running or not.
    pub fn replicas(&self) -> usize {
        self.replicas.len()
    }

    /// A channel to replica `n` as the first administrator.
    pub fn channel(&self, n: usize) -> Result<Channel> {
        self.channel_as(n, &self.bundle.certificate, &self.bundle.key)
    }

    /// A channel to replica `n` that authenticates with the given PEM certificate and key.
    pub fn channel_as(&self, n: usize, certificate: &str, key: &str) -> Result<Channel> {
        let tls = Tls::Mutual(Identity {
            certificates_pem: certificate.to_owned(),
            key_pem: key.to_owned(),
            authority_pem: self.bundle.authority.clone(),
        });
        Ok(endpoint(&self.replicas[n].to_string(), &tls, ClientOptions::default())?.connect_lazy())
    }

    /// Creates an authority in the tenant `default`.
    #[boxed]
    pub async fn create_authority(&self, name: &str) -> Result<v1::Authority> {
        let request =
            v1::CreateAuthorityRequest { tenant: TENANT.into(), name: name.into(), ..Default::default() };
        let mut client = v1::authorities_client::AuthoritiesClient::new(self.channel(0)?);
        client.create(request).await?.into_inner().authority.context("the response has no authority")
    }

    /// Issues a certificate with a generated key from the authority `factory`.
    #[boxed]
    pub async fn issue(&self, device: &str) -> Result<DeviceWithCertificate> {
        self.issue_by(AUTHORITY, device).await
    }

    /// Issues a certificate with a generated key from `authority`.
    #[boxed]
    pub async fn issue_by(&self, authority: &str, device: &str) -> Result<DeviceWithCertificate> {
        self.issue_in(TENANT, authority, device).await
    }

    /// Issues a certificate with a generated key in `tenant`.
    #[boxed]
    pub async fn issue_in(
        &self,
        tenant: &str,
        authority: &str,
        device: &str,
    ) -> Result<DeviceWithCertificate> {
        issue(self.channel(0)?, tenant, authority, device).await
    }

    /// Like [`Self::issue`], but the certificate is valid for `ttl_ms` milliseconds.
    #[boxed]
    pub async fn issue_for(&self, device: &str, ttl_ms: u64) -> Result<DeviceWithCertificate> {
        let request = v1::IssueCertificateRequest {
            tenant: TENANT.into(),
            device: device.into(),
            authority: AUTHORITY.into(),
            ttl_ms,
            ..Default::default()
        };
        request_certificate(self.channel(0)?, request).await
    }

    /// Registers an existing leaf certificate.
    #[boxed]
    pub async fn register(&self, device: &str, certificate: &[u8]) -> Result<v1::Certificate, Status> {
        let channel = self.channel(0).map_err(|error| Status::internal(error.to_string()))?;
        let request = v1::RegisterCertificateRequest {
            tenant: TENANT.into(),
            device: device.into(),
            certificate: certificate.to_vec().into(),
        };
        let response = v1::certificates_client::CertificatesClient::new(channel).register(request).await?;
        Ok(response.into_inner().certificate.expect("the response has a certificate"))
    }

    /// Registers an existing token for a device in the tenant `default`.
    #[boxed]
    pub async fn create_token(&self, device: &str, text: &str) -> Result<v1::Token> {
        self.create_token_until(device, text, 0).await
    }

    /// Like [`Self::create_token`], with an expiry in milliseconds since the Unix epoch. 0 means no expiry.
    #[boxed]
    pub async fn create_token_until(&self, device: &str, text: &str, not_after_ms: u64) -> Result<v1::Token> {
        let tenant = TENANT.into();
        let device = device.into();
        let text = text.into();
        let request = v1::CreateTokenRequest { tenant, device, not_after_ms, text };
        let mut client = v1::tokens_client::TokensClient::new(self.channel(0)?);
        client.create(request).await?.into_inner().token.context("the response has no token")
    }

    /// Requests a state transition from replica `n`.
    #[boxed]
    pub async fn transition(
        &self,
        n: usize,
        transition: v1::Transition,
        selector: v1::selector::Selector,
        dry_run: bool,
    ) -> Result<v1::TransitionResponse, Status> {
        let channel = self.channel(n).map_err(|error| Status::internal(error.to_string()))?;
        change_state(channel, transition, selector, dry_run).await
    }

    /// Waits until the fence of a revision is complete, and returns the last update.
    #[boxed]
    pub async fn fence(&self, n: usize, revision: u64) -> Result<v1::FenceUpdate> {
        let mut client = v1::credentials_client::CredentialsClient::new(self.channel(n)?);
        let mut updates = client.fence(v1::FenceRequest { revision }).await?.into_inner();
        let listen = async {
            while let Some(update) = updates.message().await? {
                if update.complete {
                    return Ok(update);
                }
            }
            anyhow::bail!("the fence ended before it was complete")
        };
        tokio::time::timeout(mqtt::RESPONSE_TIMEOUT, listen).await.context("the fence did not complete")?
    }

    /// Returns the current state of a revision's fence.
    #[boxed]
    pub async fn first_fence_update(&self, n: usize, revision: u64) -> Result<v1::FenceUpdate> {
        let mut client = v1::credentials_client::CredentialsClient::new(self.channel(n)?);
        let mut updates = client.fence(v1::FenceRequest { revision }).await?.into_inner();
        let update = tokio::time::timeout(mqtt::RESPONSE_TIMEOUT, updates.message()).await;
        update.context("no fence update arrived")??.context("the fence stream ended early")
    }

    /// Requests a state transition from replica `n` and waits for its fence.
    #[boxed]
    pub async fn change(
        &self,
        n: usize,
        transition: v1::Transition,
        selector: v1::selector::Selector,
    ) -> Result<v1::FenceUpdate> {
        let response = self.transition(n, transition, selector, false).await?;
        self.fence(n, response.revision).await
    }

    /// Sets a replicated setting and waits for its fence.
    #[boxed]
    pub async fn set(&self, key: &str, value: &str) -> Result<v1::FenceUpdate> {
        let request = v1::SetSettingRequest { key: key.into(), value: value.into(), before: None };
        let response =
            v1::settings_client::SettingsClient::new(self.channel(0)?).set(request).await?.into_inner();
        self.fence(0, response.revision).await
    }

    /// Sets `sessions` to the value of `REVOQ_SESSIONS` (`node` or `replicated`), if that variable is set.
    ///
    /// A test that needs a specific mode sets `sessions` itself afterwards.
    #[boxed]
    pub async fn set_sessions(&self) -> Result<()> {
        if let Ok(mode) = std::env::var("REVOQ_SESSIONS") {
            self.set("sessions", &mode).await?;
        }
        Ok(())
    }

    /// Replaces the initial policies of a tenant by `allow-all`, which yields to the first policy of a test.
    ///
    /// A release before 0.8.0 gives a tenant no policies, and leaves it open.
    #[boxed]
    pub async fn open_tenant(&self, tenant: &str) -> Result<()> {
        let mut client = v1::policies_client::PoliciesClient::new(self.channel(0)?);
        let initial =
            client.list(v1::ListPoliciesRequest { tenant: tenant.into() }).await?.into_inner().policies;
        if initial.is_empty() {
            return Ok(());
        }
        let text = built_in::allow_all().to_string();
        let policy = Some(v1::Policy { tenant: tenant.into(), name: built_in::ALLOW_ALL.into(), text });
        let clients = Some((&revoq_credentials::Attachment::Tenant).into());
        let mut changed = client
            .apply(v1::ApplyPolicyRequest { policy, clients, beside: None, ..Default::default() })
            .await?;
        for name in [built_in::OWN_TOPICS, built_in::SERVICES] {
            changed = client.delete(v1::PolicyName { tenant: tenant.into(), name: name.into() }).await?;
        }
        self.fence(0, changed.into_inner().revision).await.map(drop)
    }

    /// Creates a tenant in which every client may use every topic.
    #[boxed]
    pub async fn create_open_tenant(&self, tenant: &str) -> Result<()> {
        self.revoqctl_ok(&["tenant", "create", tenant]).await?;
        self.open_tenant(tenant).await
    }

    /// Opens the tenant `default`, and accepts anonymous clients wherever certificates are optional.
    #[boxed]
    pub(crate) async fn relax_defaults(&self) -> Result<()> {
        self.open_tenant(TENANT).await?;
        self.set("anonymous", "allow").await.map(drop)
    }

    /// Applies a policy to `clients` and waits for its fence.
    #[boxed]
    pub async fn apply_policy(
        &self,
        name: &str,
        text: &str,
        clients: v1::policy_clients::Clients,
    ) -> Result<v1::FenceUpdate> {
        let policy = v1::Policy { tenant: TENANT.into(), name: name.into(), text: text.into() };
        let clients = Some(v1::PolicyClients { clients: Some(clients) });
        let request =
            v1::ApplyPolicyRequest { policy: Some(policy), clients, beside: None, ..Default::default() };
        let mut client = v1::policies_client::PoliciesClient::new(self.channel(0)?);
        let response = client.apply(request).await?.into_inner();
        self.fence(0, response.revision).await
    }

    /// Returns the cluster status as replica `n` reports it.
    #[boxed]
    pub async fn status(&self, n: usize) -> Result<v1::ClusterStatusResponse, Status> {
        let channel = self.channel(n).map_err(|error| Status::internal(error.to_string()))?;
        let mut request = tonic::Request::new(v1::ClusterStatusRequest {});
        request.set_timeout(STATUS_TIMEOUT);
        Ok(v1::cluster_client::ClusterClient::new(channel).status(request).await?.into_inner())
    }

    /// Waits until the cluster has enabled a feature. The leader enables the features of the message log one
    /// after another, shortly after the log starts.
    #[boxed]
    pub async fn wait_feature(&self, feature: &str) -> Result<()> {
        until(&format!("{feature} is enabled"), Duration::from_secs(60), || async {
            let features = self.status(0).await.map_or_default(|status| status.features);
            Ok(features.iter().any(|name| name == feature).then_some(()))
        })
        .await
    }

    /// All live sessions.
    #[boxed]
    pub async fn sessions(&self) -> Result<v1::ListSessionsResponse> {
        let request = v1::ListSessionsRequest { limit: 10_000, ..Default::default() };
        let mut client = v1::sessions_client::SessionsClient::new(self.channel(0)?);
        Ok(client.list(request).await?.into_inner())
    }

    /// The TLS address of broker `n`.
    pub fn broker(&self, n: usize) -> SocketAddr {
        self.brokers[n].tls
    }

    /// The TCP address of broker `n`, which must listen there.
    pub fn broker_tcp(&self, n: usize) -> SocketAddr {
        self.broker_at(n, ListenerKind::Tcp)
    }

    /// The address of broker `n`'s listener of the given kind, which the test must have configured.
    pub fn broker_at(&self, n: usize, kind: ListenerKind) -> SocketAddr {
        let broker = &self.brokers[n];
        let also =
            broker.other_listeners.iter().find(|(other, _)| *other == kind).map(|(_, address)| *address);
        let tls = (kind == ListenerKind::Tls).then_some(broker.tls);
        also.or(tls).expect("the test configured this listener")
    }

    /// Returns whether broker `n` reports ready, and the response body.
    #[boxed]
    pub async fn readiness(&self, n: usize) -> Result<(bool, String)> {
        let (code, text) = self.broker_page(n, "/readyz").await?;
        Ok((code == 200, text))
    }

    /// Returns the status code and the body of an HTTP page of broker `n`.
    #[boxed]
    pub async fn broker_page(&self, n: usize, path: &str) -> Result<(u16, String)> {
        http::get(self.brokers[n].http, path).await
    }

    /// Creates a TLS 1.2 and 1.3 configuration that presents `leaf` and has its own ticket store.
    pub fn tls(&self, leaf: Option<&LeafCertificate>) -> Result<Arc<ClientConfig>> {
        mqtt::tls(&self.root, leaf, rustls::ALL_VERSIONS)
    }

    /// Connects a device to broker `n` with MQTT 5.0.
    #[boxed]
    pub async fn connect(
        &self,
        n: usize,
        device: &DeviceWithCertificate,
        client_id: &str,
    ) -> Result<MqttTestClient> {
        let attempt = self.try_connect(n, device, client_id).await?;
        attempt.map_err(|refused| anyhow::anyhow!("broker {n} rejected {client_id}: {refused:?}"))
    }

    /// Like [`Self::connect`], but returns a rejection as the inner error.
    #[boxed]
    pub async fn try_connect(
        &self,
        n: usize,
        device: &DeviceWithCertificate,
        client_id: &str,
    ) -> Result<Result<MqttTestClient, ConnectRejection>> {
        MqttTestClient::connect(self.broker(n), self.tls(Some(&device.leaf))?, Version::V5, client_id).await
    }

    /// Like [`Self::connect`], with a custom CONNECT.
    #[boxed]
    pub async fn connect_with(
        &self,
        n: usize,
        device: &DeviceWithCertificate,
        connect: Connect,
    ) -> Result<MqttTestClient> {
        let tls = self.tls(Some(&device.leaf))?;
        let attempt = MqttTestClient::connect_with(self.broker(n), tls, connect).await?;
        attempt.map_err(|refused| anyhow::anyhow!("broker {n} rejected {}: {refused:?}", device.name))
    }

    /// Connects to broker `n`, retrying for up to `limit` while it rejects the client.
    #[boxed]
    pub async fn connect_retrying(
        &self,
        n: usize,
        leaf: &LeafCertificate,
        connect: Connect,
        limit: Duration,
    ) -> Result<MqttTestClient> {
        until(&format!("broker {n} accepts {:?}", connect.client_id), limit, || async {
            let tls = self.tls(Some(leaf))?;
            Ok(MqttTestClient::connect_with(self.broker(n), tls, connect.clone()).await?.ok())
        })
        .await
    }

    /// Connects to broker `n` with any certificate. Returns `None` if the client is rejected.
    #[boxed]
    pub async fn connect_leaf(
        &self,
        n: usize,
        leaf: &LeafCertificate,
        client_id: &str,
    ) -> Result<Option<MqttTestClient>> {
        Ok(MqttTestClient::connect(self.broker(n), self.tls(Some(leaf))?, Version::V5, client_id).await?.ok())
    }

    /// Opens a TLS connection to broker `n` for a byte-level client, without sending CONNECT.
    #[boxed]
    pub async fn open_raw(
        &self,
        n: usize,
        leaf: Option<&LeafCertificate>,
        version: Version,
    ) -> Result<RawMqttClient> {
        let stream = transports::open(ListenerKind::Tls, self.broker(n), self.tls(leaf)?).await?;
        Ok(RawMqttClient::new(stream, version))
    }

    /// Writes a device's `chain.pem` and `key.pem` and the cluster's `root.pem`, and returns their directory.
    pub fn write_pem(&self, device: &DeviceWithCertificate) -> Result<PathBuf> {
        let directory = self.directory().join(&device.name);
        std::fs::create_dir_all(&directory)?;
        let chain: Vec<&[u8]> = device.leaf.chain.iter().map(AsRef::as_ref).collect();
        std::fs::write(directory.join("chain.pem"), revoq_credentials::pem::encode_certificates(&chain))?;
        let key =
            revoq_credentials::pem::encode(revoq_credentials::pem::PRIVATE_KEY, device.leaf.key.secret_der());
        std::fs::write(directory.join("key.pem"), key)?;
        std::fs::write(directory.join("root.pem"), &self.bundle.authority)?;
        Ok(directory)
    }

    /// Builds a `revoqctl` command that runs as the first administrator.
    pub fn revoqctl_command(&self, arguments: &[&str]) -> Result<Command> {
        let mut command = Command::new(binary("revoqctl")?);
        command.args(arguments).env("REVOQ_CONTEXT", &self.bundle_path);
        command.env("REVOQ_CONFIG", self.directory().join("contexts.toml")).current_dir(self.directory());
        // As in a replica's container, where it decrypts the key in the data directory.
        if arguments.windows(2).any(|pair| pair[0] == "--context" && self.directory.join(pair[1]).is_dir()) {
            command.env("REVOQ_CONTROL_SECRET", crate::fleet::SECRET);
        }
        Ok(command)
    }

    /// Runs `revoqctl` as the first administrator.
    #[boxed]
    pub async fn revoqctl(&self, arguments: &[&str]) -> Result<ProcessOutput> {
        run_with(&mut self.revoqctl_command(arguments)?).await
    }

    /// Like [`Self::revoqctl`], but requires success and returns the standard output.
    #[boxed]
    pub async fn revoqctl_ok(&self, arguments: &[&str]) -> Result<String> {
        let done = self.revoqctl(arguments).await?;
        anyhow::ensure!(done.code == 0, "revoqctl {arguments:?}: {done:?}");
        Ok(done.out)
    }

    /// Like [`Self::revoqctl_ok`], but requests and parses JSON.
    #[boxed]
    pub async fn revoqctl_json(&self, arguments: &[&str]) -> Result<serde_json::Value> {
        let out = self.revoqctl_ok(&[arguments, &["--output", "json"]].concat()).await?;
        serde_json::from_str(&out).context(out)
    }

    /// Waits until every broker has a link to every other. All brokers must be running.
    #[boxed]
    pub async fn wait_linked(&self) -> Result<()> {
        self.wait_links(0..self.brokers(), self.brokers() - 1).await
    }

    /// Waits until every broker holds a lease from the message log's leader.
    #[boxed]
    pub async fn wait_message_log(&self) -> Result<()> {
        for n in 0..self.brokers() {
            until("the message log is available", LINK_TIMEOUT, || async {
                Ok((self.metric(n, "revoq_broker_message_log_available", "").await? > 0.0).then_some(()))
            })
            .await?;
        }
        Ok(())
    }

    /// Waits until each of `brokers` has at least `links` mesh links.
    #[boxed]
    pub async fn wait_links(&self, brokers: Range<usize>, links: usize) -> Result<()> {
        until("the brokers have established their mesh links", LINK_TIMEOUT, || async {
            for n in brokers.clone() {
                if self.metric(n, "revoq_broker_mesh_links", "").await? < links as f64 {
                    return Ok(None);
                }
            }
            Ok(Some(()))
        })
        .await
    }

    /// Waits until [`Self::metric`] returns `value`.
    #[boxed]
    pub async fn wait_metric(&self, n: usize, name: &str, label: &str, value: f64) -> Result<()> {
        until(&format!("{name}{{{label}}} of broker {n} is {value}"), METRIC_TIMEOUT, || async {
            Ok((self.metric(n, name, label).await? == value).then_some(()))
        })
        .await
    }

    /// All metrics of broker `n`.
    #[boxed]
    pub async fn metrics(&self, n: usize) -> Result<String> {
        http::page(self.brokers[n].http, "/metrics").await
    }

    /// The sum of a metric of broker `n` over the rows that contain `label`.
    #[boxed]
    pub async fn metric(&self, n: usize, name: &str, label: &str) -> Result<f64> {
        http::metric(self.brokers[n].http, name, label).await
    }
}
