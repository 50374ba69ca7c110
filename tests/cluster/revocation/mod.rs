//! Revocations hold through CA hierarchies, restores and upgrades, and across tenants.

mod fences;
mod first_use;
mod hierarchy;
mod previews;
mod random_fleets;
mod reach;
pub(crate) mod restore;
mod serials;
mod tenants;
mod threshold;
mod undo;
mod upgrade;

use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use revoq_credentials::pem;
use revoq_proto::v1;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::ProcessOutput;
use revoq_tests::{ClusterAccess, LeafCertificate, MqttTestClient, is_long};

use crate::revoqctl::{run, succeed};

const TIMEOUT: Duration = Duration::from_secs(120);

/// `None` if the handshake or CONNECT is rejected.
pub(crate) async fn connect(
    cluster: &ClusterAccess,
    leaf: &LeafCertificate,
) -> Result<Option<MqttTestClient>> {
    let client_id = revoq_credentials::Fingerprint::of(&leaf.chain[0]).to_string();
    cluster.connect_leaf(0, leaf, &client_id).await
}

async fn session(cluster: &ClusterAccess, leaf: &LeafCertificate) -> Result<MqttTestClient> {
    connect(cluster, leaf).await?.context("the certificate is rejected")
}

async fn is_rejected(cluster: &ClusterAccess, leaf: &LeafCertificate) -> Result<bool> {
    Ok(connect(cluster, leaf).await?.is_none())
}

/// Writes certificates to `NAME.pem`.
fn write(cluster: &ClusterAccess, name: &str, chain: &[&[u8]]) -> Result<()> {
    Ok(std::fs::write(cluster.directory().join(format!("{name}.pem")), pem::encode_certificates(chain))?)
}

/// Trusts an external authority. `options` must be empty or begin with a space.
async fn trust(
    cluster: &ClusterAccess,
    name: &str,
    authority: &ExternalAuthority,
    options: &str,
) -> Result<ProcessOutput> {
    write(cluster, name, &[&authority.chain[0]])?;
    succeed(cluster, &format!("authority trust {name} --certificate {name}.pem{options}")).await
}

async fn register(cluster: &ClusterAccess, device: &str, chain: &[&[u8]]) -> Result<ProcessOutput> {
    write(cluster, device, chain)?;
    succeed(cluster, &format!("certificate register {device} {device}.pem")).await
}

/// Registers `count` devices, and returns an evenly spaced sample of about 20.
async fn register_many(
    cluster: &ClusterAccess,
    issuer: &ExternalAuthority,
    count: u64,
) -> Result<Vec<LeafCertificate>> {
    let client = v1::certificates_client::CertificatesClient::new(cluster.channel(0)?);
    let add = async |number: u64| {
        let device = format!("many-{number}");
        let mut client = client.clone();
        let leaf = issuer.leaf(&device, 1_000_000 + number)?;
        let tenant = "default".to_owned();
        let certificate = leaf.chain[0].to_vec().into();
        client.register(v1::RegisterCertificateRequest { tenant, device, certificate }).await?;
        anyhow::Ok(number.is_multiple_of((count / 20).max(1)).then_some(leaf))
    };
    stream::iter(0..count)
        .map(add)
        .buffer_unordered(64)
        .try_filter_map(async |leaf| Ok(leaf))
        .try_collect()
        .await
}

/// Appends the issuer to the chain that the client presents.
fn with_issuer(mut leaf: LeafCertificate, issuer: &ExternalAuthority) -> LeafCertificate {
    leaf.chain.push(issuer.chain[0].clone());
    leaf
}
