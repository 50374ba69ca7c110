//! `revoq-bench crl`: the cluster downloads a large CRL, and then the same CRL with one more entry.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::Args;
use parking_lot::Mutex;
use rcgen::{
    CertificateRevocationListParams, KeyIdMethod, RevocationReason, RevokedCertParams, date_time_ymd,
};
use revoq_proto::v1;
use revoq_proto::v1::crls_client::CrlsClient;
use serde::Serialize;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::CommonArguments;
use super::fixture::{ExternalFleet, LifecycleCluster, serial};
use crate::report::{Figures, repeat};
use crate::servers::admin::{TENANT, fence, set};
use crate::system::clock::now_ns;

const SOURCE: &str = "plant";

/// Options of `revoq-bench crl`.
#[derive(Args, Debug, Serialize)]
pub(crate) struct CrlArguments {
    /// Entries of the first CRL.
    #[arg(long, default_value_t = 1_000_000)]
    entries: usize,
    /// Registered certificates of the CRL's issuer. The first CRL lists a tenth of them.
    #[arg(long, default_value_t = 10_000)]
    certificates: usize,
    #[command(flatten)]
    #[serde(flatten)]
    common: CommonArguments,
}

pub(crate) async fn run(arguments: &CrlArguments) -> Result<()> {
    let &CrlArguments { entries, certificates, common } = arguments;
    let fleet = ExternalFleet::generate(certificates)?;
    let listed = (0..certificates / 10).chain(certificates..).take(entries);
    let crls = [sign(&fleet, 1, listed.clone())?, sign(&fleet, 2, listed.chain([certificates - 1]))?];
    let server = CrlServer::start().await?;
    repeat("crl", arguments, common.runs, async || measure(arguments, &fleet, &server, crls.clone()).await)
        .await?;
    Ok(())
}

fn sign(fleet: &ExternalFleet, number: u8, listed: impl Iterator<Item = usize>) -> Result<Bytes> {
    let entry = |certificate| RevokedCertParams {
        serial_number: serial(certificate),
        revocation_time: date_time_ymd(2025, 1, 1),
        reason_code: Some(RevocationReason::CessationOfOperation),
        invalidity_date: None,
    };
    let params = CertificateRevocationListParams {
        this_update: date_time_ymd(2025, 1, number),
        next_update: date_time_ymd(2125, 1, 1),
        crl_number: u64::from(number).into(),
        issuing_distribution_point: None,
        revoked_certs: listed.map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    Ok(params.signed_by(&fleet.issuer)?.der().to_vec().into())
}

async fn measure(
    arguments: &CrlArguments,
    fleet: &ExternalFleet,
    server: &CrlServer,
    [first, second]: [Bytes; 2],
) -> Result<Figures> {
    let cluster = LifecycleCluster::start(arguments.common, None, fleet).await?;
    cluster.revoqctl("certificate import {}/fleet.pem --wait").await?;
    set(&cluster.channel, "outbound_allow", "127.0.0.1").await?;
    let sessions = cluster.connect_last().await?;
    let mut client = CrlsClient::new(cluster.channel.clone());
    let megabytes = first.len() as f64 / 1e6;
    *server.crl.lock() = first;
    let import = async {
        let tenant = TENANT.into();
        let name = SOURCE.into();
        let url = Some(server.url.clone());
        let done = client
            .configure(v1::ConfigureCrlSourceRequest { tenant, name, url, ..Default::default() })
            .await?
            .into_inner();
        fence(&cluster.channel, done.revision).await.map(|_| done)
    };
    let (done, mut figures) = cluster.measure_with_suspensions("first", import).await?;
    ensure!(done.entries == arguments.entries as u64, "the import is incomplete: {done:?}");
    figures.add("first", "crl_megabytes", megabytes);

    let before =
        client.list(v1::ListCrlSourcesRequest { tenant: TENANT.into() }).await?.into_inner().revision;
    *server.crl.lock() = second;
    server.sent_ns.store(u64::MAX, Ordering::SeqCst);
    let refresh = async {
        let request =
            v1::RefreshCrlSourceRequest { tenant: TENANT.into(), name: SOURCE.into(), dry_run: false };
        let done = client.refresh(revoq_proto::without_wait(request)).await?.into_inner();
        fence(&cluster.channel, done.revision).await.map(|_| done)
    };
    let (done, more) = cluster.measure("one_more", refresh).await?;
    let cut_ns = cluster.last_cut_ns(sessions).await?.checked_sub(server.sent_ns.load(Ordering::SeqCst));
    figures.0.extend(more.0);
    figures.add(
        "one_more",
        "download_to_cut_seconds",
        cut_ns.context("the sessions ended too early")? as f64 / 1e9,
    );
    figures.add("one_more", "entries_written", (done.added + done.removed) as f64);
    figures.add("one_more", "log_entries", done.revision.saturating_sub(before) as f64);
    cluster.cluster.stop().await?;
    Ok(figures)
}

/// Serves one CRL over HTTP on loopback.
struct CrlServer {
    url: String,
    crl: Mutex<Bytes>,
    /// When the CRL was first sent completely, by [`now_ns`].
    sent_ns: AtomicU64,
}

impl CrlServer {
    async fn start() -> Result<Arc<CrlServer>> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let url = format!("http://{}/plant.crl", listener.local_addr()?);
        let server = Arc::new(CrlServer { url, crl: Mutex::default(), sent_ns: AtomicU64::default() });
        let shared = Arc::clone(&server);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&shared).respond(stream));
            }
        });
        Ok(server)
    }

    async fn respond(self: Arc<Self>, mut stream: TcpStream) -> std::io::Result<()> {
        let mut lines = BufReader::new(&mut stream).lines();
        while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
        let crl = self.crl.lock().clone();
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", crl.len());
        stream.write_all(head.as_bytes()).await?;
        // The time is taken before the last byte, so that it always precedes the cut.
        let (most, last) = crl.split_at(crl.len().saturating_sub(1));
        stream.write_all(most).await?;
        self.sent_ns.fetch_min(now_ns(), Ordering::SeqCst);
        stream.write_all(last).await
    }
}
