//! A cluster of replicas for one test, on ephemeral loopback ports.

pub(crate) mod process;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rcgen::{CertificateParams, KeyPair};
use revoq_control::{Config, Join, NodeKind, Replica};
use revoq_credentials::pem;
use revoq_proto::client::{Identity, Options, Tls, endpoint};
use revoq_proto::context::Bundle;
use revoq_proto::v1;
use revoq_proto::v1::administrators_client::AdministratorsClient;
use revoq_proto::v1::broker_message::{Hello, Message};
use revoq_proto::v1::cluster_client::ClusterClient;
use revoq_proto::v1::node_client::NodeClient;
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::settings_client::SettingsClient;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

pub(crate) const TENANT: &str = "default";
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

type WatchStream = (mpsc::Sender<v1::BrokerMessage>, tonic::Streaming<v1::ControlMessage>);

/// In-process replicas, numbered from 0, and their data directories.
pub(crate) struct TestCluster {
    directory: TempDir,
    running: Vec<Option<Replica>>,
    adjust: fn(&mut Config),
}

impl TestCluster {
    /// Bootstraps a cluster and joins the other replicas to it.
    pub(crate) async fn start(count: usize) -> Result<TestCluster> {
        TestCluster::start_with(count, |_| {}).await
    }

    /// Like `start`, but applies `adjust` to each replica's configuration.
    pub(crate) async fn start_with(count: usize, adjust: fn(&mut Config)) -> Result<TestCluster> {
        let mut replicas = TestCluster { directory: TempDir::new()?, running: Vec::new(), adjust };
        replicas.running.push(Some(Replica::start(replicas.config(0)).await?));
        for _ in 1..count {
            replicas.add().await?;
        }
        Ok(replicas)
    }

    /// Joins one more replica.
    pub(crate) async fn add(&mut self) -> Result<()> {
        let token = self.get(0).create_join_token(NodeKind::Replica, Some(1), WAIT_TIMEOUT).await?;
        let joined = self.join(self.running.len(), token).await?;
        self.running.push(Some(joined));
        Ok(())
    }

    pub(crate) async fn join(&self, n: usize, token: String) -> Result<Replica> {
        let endpoints = vec![self.get(0).address().to_string()];
        let config = Config { join: Some(Join { token, endpoints }), ..self.config(n) };
        Ok(Replica::start(config).await?)
    }

    pub(crate) fn config(&self, n: usize) -> Config {
        let mut config = Config::new(format!("replica-{n}"), self.data(n));
        config.listen = "127.0.0.1:0".parse().expect("an address");
        config.http_listen = Some(config.listen);
        config.timings.heartbeat = Duration::from_millis(100);
        config.timings.election_min = Duration::from_millis(500);
        config.timings.election_max = Duration::from_millis(1_000);
        // A test that needs the message log bootstraps it explicitly.
        config.settings.retain(|(key, _)| key != "sessions");
        (self.adjust)(&mut config);
        config
    }

    pub(crate) fn data(&self, n: usize) -> PathBuf {
        self.directory.path().join(n.to_string())
    }

    pub(crate) fn get(&self, n: usize) -> &Replica {
        self.running[n].as_ref().expect("the replica is running")
    }

    pub(crate) async fn stop_one(&mut self, n: usize) {
        if let Some(replica) = self.running[n].take() {
            replica.shutdown().await;
        }
    }

    /// Restarts replica `n` from its data directory.
    pub(crate) async fn start_one(&mut self, n: usize) -> Result<()> {
        self.running[n] = Some(Replica::start(self.config(n)).await?);
        Ok(())
    }

    pub(crate) async fn stop(&mut self) {
        for replica in self.running.iter_mut().filter_map(Option::take) {
            replica.shutdown().await;
        }
    }

    /// Restarts all replicas from their data directories, at their previous addresses.
    pub(crate) async fn restart(&mut self) -> Result<()> {
        for n in 0..self.running.len() {
            self.running[n] = Some(Replica::start(self.config(n)).await?);
        }
        until("every replica is ready", async || {
            Ok(self.running.iter().flatten().all(Replica::is_ready).then_some(()))
        })
        .await
    }

    pub(crate) fn bundle(&self) -> Result<Bundle> {
        let path = self.data(0).join("administrator.toml");
        let text = std::fs::read_to_string(path)?;
        // Building the configuration can write files.
        Ok(Bundle::parse(&text).or_else(|_| Bundle::open(&text, self.config(0).secret.as_slice()))?)
    }

    /// Replaces the initial policies of the tenant `default` by `allow-all`.
    pub(crate) async fn open_tenant(&self) -> Result<()> {
        let mut client = v1::policies_client::PoliciesClient::new(self.channel(0)?);
        for name in ["own-topics", "services"] {
            client.delete(v1::PolicyName { tenant: TENANT.into(), name: name.into() }).await?;
        }
        let policy = v1::Policy {
            tenant: TENANT.into(),
            name: "allow-all".into(),
            text: "allow everything-else".into(),
        };
        let clients = Some((&revoq_credentials::Attachment::Tenant).into());
        client
            .apply(v1::ApplyPolicyRequest {
                policy: Some(policy),
                clients,
                beside: None,
                ..Default::default()
            })
            .await?;
        Ok(())
    }

    /// Returns a channel to replica `n`, authenticated as the first administrator.
    pub(crate) fn channel(&self, n: usize) -> Result<Channel> {
        self.channel_as(n, &Tls::Mutual(self.bundle()?.identity()))
    }

    pub(crate) fn channel_as(&self, n: usize, tls: &Tls) -> Result<Channel> {
        Ok(endpoint(&self.get(n).address().to_string(), tls, Options::default())?.connect_lazy())
    }

    pub(crate) fn anonymous(&self) -> Result<Tls> {
        Ok(Tls::Anonymous { authority_pem: self.bundle()?.authority })
    }

    pub(crate) fn identity(&self, chain: &[impl AsRef<[u8]>], key: &[u8]) -> Result<Tls> {
        Ok(Tls::Mutual(Identity {
            certificates_pem: pem::encode_certificates(chain),
            key_pem: pem::encode(pem::PRIVATE_KEY, key),
            authority_pem: self.bundle()?.authority,
        }))
    }

    /// Joins a broker node and returns its TLS identity.
    pub(crate) async fn join_broker(&self, name: &str) -> Result<Tls> {
        let token = self.get(0).create_join_token(NodeKind::Broker, Some(1), WAIT_TIMEOUT).await?;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let csr = CertificateParams::default().serialize_request(&key)?.der().to_vec();
        let request = v1::JoinRequest {
            token,
            kind: v1::NodeKind::Broker.into(),
            name: name.to_owned(),
            csr: csr.into(),
            features: revoq_credentials::features::known(),
            ..Default::default()
        };
        let mut anonymous = NodeClient::new(self.channel_as(0, &self.anonymous()?)?);
        let joined = anonymous.join(request).await?.into_inner();
        self.identity(&joined.certificates, key.serialized_der())
    }

    /// Waits until every running replica has applied as much as the first one. A replica identifies callers by
    /// its own state, so it rejects a new node until then.
    pub(crate) async fn catch_up(&self) -> Result<()> {
        let applied = self.get(0).status().applied;
        until("every replica has caught up", async || {
            Ok(self.running.iter().flatten().all(|replica| replica.status().applied >= applied).then_some(()))
        })
        .await
    }

    /// Opens a broker node's watch stream. Retries until replica `n` knows the node.
    pub(crate) async fn watch(&self, n: usize, broker: &Tls, hello: &Hello) -> Result<WatchStream> {
        until("the replica knows the node", async || {
            let (to_replica, messages) = mpsc::channel(64);
            to_replica.send(v1::BrokerMessage { message: Some(Message::Hello(hello.clone())) }).await?;
            let mut node = NodeClient::new(self.channel_as(n, broker)?);
            Ok(Some((to_replica, node.watch(ReceiverStream::new(messages)).await?.into_inner())))
        })
        .await
    }

    /// Changes a setting through replica `n`, and returns the revision.
    pub(crate) async fn set(&self, n: usize, key: &str, value: &str) -> Result<u64> {
        let request = v1::SetSettingRequest { key: key.to_owned(), value: value.to_owned(), before: None };
        Ok(SettingsClient::new(self.channel(n)?).set(request).await?.into_inner().revision)
    }

    pub(crate) async fn status(&self, n: usize) -> Result<v1::ClusterStatusResponse> {
        let mut client = ClusterClient::new(self.channel(n)?);
        Ok(client.status(v1::ClusterStatusRequest {}).await?.into_inner())
    }

    /// Waits until all replicas are voters, and returns the index of a follower.
    pub(crate) async fn follower(&self) -> Result<usize> {
        until("one replica leads and all others follow", async || {
            let leading = self.running.iter().flatten().position(Replica::is_leader);
            let Some(leading) = leading else { return Ok(None) };
            let status = self.status(leading).await?;
            let following = status.nodes.iter().filter(|node| node.status == "follower").count();
            let complete = following + 1 == self.running.len();
            Ok(complete.then_some((leading + 1) % self.running.len()))
        })
        .await
    }
}

/// Returns the `Hello` of a current-release broker node without a view.
pub(crate) fn hello() -> Hello {
    let features = revoq_credentials::features::known();
    Hello { incarnation: vec![1; 16].into(), features, ..Hello::default() }
}

pub(crate) fn transition_request(transition: v1::Transition, selector: Selector) -> v1::TransitionRequest {
    let selector = Some(v1::Selector { selector: Some(selector) });
    v1::TransitionRequest { transition: transition.into(), selector, ..Default::default() }
}

/// Issues a certificate for a cluster-wide administrator.
pub(crate) async fn administrator(
    replicas: &TestCluster,
    name: &str,
    role: v1::Role,
    ttl_ms: u64,
) -> Result<Tls> {
    let request =
        v1::IssueAdministratorRequest { name: name.into(), role: role.into(), ttl_ms, ..Default::default() };
    let issued = AdministratorsClient::new(replicas.channel(0)?).issue(request).await?.into_inner();
    replicas.identity(&issued.certificates, &issued.private_key)
}

/// Creates an administrator of one tenant, and returns a channel authenticated as that administrator.
pub(crate) async fn tenant_administrator(
    replicas: &TestCluster,
    name: &str,
    tenant: &str,
) -> Result<Channel> {
    let within = v1::RoleWithin { tenant: tenant.into(), role: v1::Role::Administrator.into() };
    let request =
        v1::IssueAdministratorRequest { name: name.into(), within: Some(within), ..Default::default() };
    let issued = AdministratorsClient::new(replicas.channel(0)?).issue(request).await?.into_inner();
    replicas.channel_as(0, &replicas.identity(&issued.certificates, &issued.private_key)?)
}

/// Polls until the closure returns a value. Errors are retried until the timeout.
pub(crate) async fn until<T>(what: &str, mut ask: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let answer = ask().await;
        if let Ok(Some(answer)) = answer {
            return Ok(answer);
        }
        if Instant::now() > deadline {
            answer.with_context(|| format!("waiting until {what}"))?;
            anyhow::bail!("timed out waiting until {what}");
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Checks that `result` is an error with this code, and that its message contains all of `names`.
pub(crate) fn expect_error<T: std::fmt::Debug>(
    result: Result<T, tonic::Status>,
    code: tonic::Code,
    names: &[&str],
) -> Result<()> {
    let status = result.err().context("expected an error")?;
    ensure!(status.code() == code, "expected {code:?}, got {status:?}");
    for name in names {
        ensure!(status.message().contains(name), "{name:?} is missing from: {}", status.message());
    }
    Ok(())
}
