//! A cluster of any release, with issued certificates and with successors of a manufacturer's certificates.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use rcgen::{CertificateParams, Issuer, KeyPair};
use revoq_credentials::Fingerprint;
use revoq_credentials::pem;
use revoq_mqtt::{Packet, Publish, QoS};
use revoq_proto::v1;

use crate::client::message;
use crate::client::tls::{ClientCertificate, named};
use crate::devices::{Connector, Credential, Network};
use crate::servers::admin::{AUTHORITY, TENANT, fence, issue_many, trust_hierarchy};
use crate::servers::{ClusterSize, ReleaseCluster, Transport};
use crate::system::clock::within;

/// The broker node on which devices renew and first connect.
const SETUP_NODE: usize = 0;
/// The broker node whose caches know no certificate before it is measured.
pub(super) const MEASURED_NODE: usize = 1;
pub(super) const REPLICAS: usize = 3;
const IN_FLIGHT: usize = 16;
const SETUP_TIMEOUT: Duration = Duration::from_secs(600);
/// Longer than a broker node waits before it reports the use of a certificate.
const REPORT_DELAY: Duration = Duration::from_secs(3);

pub(super) struct AdmissionCluster {
    pub(super) cluster: ReleaseCluster,
    pub(super) issued: Vec<BenchDevice>,
    pub(super) renewed: Vec<BenchDevice>,
}

pub(super) struct BenchDevice {
    pub(super) number: usize,
    pub(super) fingerprint: Fingerprint,
    pub(super) connector: Connector,
}

impl AdmissionCluster {
    /// Starts a cluster with `count` devices of each kind, all of which have connected before.
    pub(super) async fn start(broker: &Path, count: usize) -> Result<AdmissionCluster> {
        let size = ClusterSize { replicas: REPLICAS, nodes: 2 };
        let cluster = ReleaseCluster::start_with_message_log(broker, size).await?;
        let mut this = AdmissionCluster { cluster, issued: Vec::new(), renewed: Vec::new() };
        within(SETUP_TIMEOUT, "preparing the devices", async {
            let issuer = trust_hierarchy(&this.cluster.channel).await?;
            this.enable_renewal().await?;
            let issued = issue_many(&this.cluster.channel, AUTHORITY, count).await?.into_iter().zip(count..);
            this.issued = issued.map(|(one, n)| this.device(n, one.leaf)).collect::<Result<_>>()?;
            this.renewed = concurrently((0..count).map(|n| this.exchange(&issuer, n))).await?;
            reconnect(SETUP_NODE, &this.issued).await?;
            this.supersede().await
        })
        .await?;
        Ok(this)
    }

    async fn enable_renewal(&self) -> Result<()> {
        let channel = &self.cluster.channel;
        let tenant = TENANT.into();
        let authority = AUTHORITY.into();
        let request = v1::EnableRenewalRequest { tenant, authority, ttl_ms: 0, accept_external: true };
        let enabled = v1::renewals_client::RenewalsClient::new(channel.clone()).enable(request).await?;
        fence(channel, enabled.into_inner().revision).await.map(drop)
    }

    /// Registers a manufacturer's certificate, and exchanges it over MQTT.
    async fn exchange(&self, issuer: &Issuer<'_, KeyPair>, number: usize) -> Result<BenchDevice> {
        let name = format!("renewed-{number}");
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let der = named(&name).signed_by(&key, issuer)?.der().to_vec();
        let tenant = TENANT.into();
        let device = name.clone();
        let certificate = der.clone().into();
        let mut certificates = v1::certificates_client::CertificatesClient::new(self.cluster.channel.clone());
        certificates.register(v1::RegisterCertificateRequest { tenant, device, certificate }).await?;
        let old = self.device(number, ClientCertificate { chain: vec![der], key: key.serialize_der() })?;

        let mut client = old.connector.open_clean(SETUP_NODE).await?;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let csr = CertificateParams::default().serialize_request(&key)?.der().to_vec();
        let request = message("$revoq/certificate/renew".parse()?, csr);
        let request = Publish { qos: QoS::AtMostOnce, packet_id: None, ..request };
        client.send(&Packet::Publish(request)).await?;
        let mut chain = match client.read().await? {
            Some(Packet::Publish(response)) if response.topic.as_str().ends_with("/accepted") => {
                pem::decode_all("chain", pem::CERTIFICATE, std::str::from_utf8(&response.payload)?)?
            }
            other => bail!("{name} was not renewed: {other:?}"),
        };
        chain.truncate(1);
        self.device(number, ClientCertificate { chain, key: key.serialize_der() })
    }

    /// Connects the successors, and waits until all their predecessors are superseded.
    async fn supersede(&self) -> Result<()> {
        let mut client = v1::cluster_client::ClusterClient::new(self.cluster.channel.clone());
        while client.status(v1::ClusterStatusRequest::default()).await?.into_inner().denied
            < self.renewed.len() as u64
        {
            reconnect(SETUP_NODE, &self.renewed).await?;
            tokio::time::sleep(REPORT_DELAY).await;
        }
        Ok(())
    }

    fn device(&self, number: usize, leaf: ClientCertificate) -> Result<BenchDevice> {
        let fingerprint = Fingerprint::of(&leaf.chain[0]);
        let nodes = self.cluster.addresses(Transport::Tls);
        let connector = Network::local(nodes).connector(number, Credential::Certificate(leaf))?;
        Ok(BenchDevice { number, fingerprint, connector })
    }
}

/// Connects each device with a full handshake, and closes the connection.
pub(super) async fn reconnect(node: usize, devices: &[BenchDevice]) -> Result<()> {
    concurrently(devices.iter().map(async |one| one.connector.open_clean(node).await.map(drop))).await?;
    Ok(())
}

pub(super) async fn concurrently<T>(
    work: impl Iterator<Item = impl Future<Output = Result<T>>>,
) -> Result<Vec<T>> {
    stream::iter(work).buffered(IN_FLIGHT).try_collect().await
}
