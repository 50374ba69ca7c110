//! Revocations hold through CA hierarchies, restores and upgrades, and across tenants.

mod first_use;
mod hierarchy;
mod restore;
mod serials;
mod tenants;
mod upgrade;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use revoq_mqtt::Version;
use revoq_proto::{pem, v1};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::Done;
use revoq_tests::{Access, Client, Leaf};

const WITHIN: Duration = Duration::from_secs(120);

/// `None` if the handshake or CONNECT is rejected.
async fn connect(cluster: &Access, leaf: &Leaf) -> Result<Option<Client>> {
    let client_id = revoq_credentials::Fingerprint::of(&leaf.chain[0]).to_string();
    Ok(Client::connect(cluster.broker(0), cluster.tls(Some(leaf))?, Version::V5, &client_id).await?.ok())
}

async fn session(cluster: &Access, leaf: &Leaf) -> Result<Client> {
    connect(cluster, leaf).await?.context("the certificate is rejected")
}

async fn is_rejected(cluster: &Access, leaf: &Leaf) -> Result<bool> {
    Ok(connect(cluster, leaf).await?.is_none())
}

/// Runs `revoqctl` with space-separated arguments.
async fn run(cluster: &Access, line: &str) -> Result<Done> {
    cluster.revoqctl(&line.split(' ').collect::<Vec<_>>()).await
}

/// Like [`run`], but the command must succeed.
async fn succeed(cluster: &Access, line: &str) -> Result<Done> {
    let done = run(cluster, line).await?;
    ensure!(done.code == 0, "revoqctl {line}: {done:?}");
    Ok(done)
}

/// Writes certificates to `NAME.pem`.
fn write(cluster: &Access, name: &str, chain: &[&[u8]]) -> Result<()> {
    Ok(std::fs::write(cluster.folder().join(format!("{name}.pem")), pem::encode_certificates(chain))?)
}

/// Trusts an external authority. `options` must be empty or begin with a space.
async fn trust(cluster: &Access, name: &str, authority: &ExternalAuthority, options: &str) -> Result<Done> {
    write(cluster, name, &[&authority.chain[0]])?;
    succeed(cluster, &format!("authority trust {name} --certificate {name}.pem{options}")).await
}

async fn register(cluster: &Access, device: &str, chain: &[&[u8]]) -> Result<Done> {
    write(cluster, device, chain)?;
    succeed(cluster, &format!("certificate register {device} {device}.pem")).await
}

/// Registers `count` devices, and returns an evenly spaced sample of about 20.
async fn register_many(cluster: &Access, issuer: &ExternalAuthority, count: u64) -> Result<Vec<Leaf>> {
    let client = v1::certificates_client::CertificatesClient::new(cluster.channel(0)?);
    let add = async |number: u64| {
        let (device, mut client) = (format!("many-{number}"), client.clone());
        let leaf = issuer.leaf(&device, 1_000_000 + number)?;
        let (tenant, certificate) = ("default".to_owned(), leaf.chain[0].to_vec().into());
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
fn with_issuer(mut leaf: Leaf, issuer: &ExternalAuthority) -> Leaf {
    leaf.chain.push(issuer.chain[0].clone());
    leaf
}

fn is_long() -> bool {
    std::env::var_os("REVOQ_LONG").is_some()
}
