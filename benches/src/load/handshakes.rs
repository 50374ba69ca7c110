//! Measures opening and then closing TLS or QUIC connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};

use super::connection::{connect, disconnect, open_in_parallel};
use super::{HandshakeResults, HandshakesJob};
use crate::client::MqttClient;
use crate::system::usage::UsageMeter;

/// Unmeasured handshakes per thread, which warm up the code and obtain tickets.
const WARM_UP_HANDSHAKES: usize = 2;
/// Time for the server to finish processing the last connection.
const SETTLE_TIME: Duration = Duration::from_millis(300);

/// Counts full handshakes, because only those ask for the client's certificate.
#[derive(Debug)]
struct CountedCertificate {
    certificate: Arc<dyn ResolvesClientCert>,
    requests: AtomicUsize,
}

impl ResolvesClientCert for CountedCertificate {
    fn resolve(&self, roots: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.certificate.resolve(roots, schemes)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Opens the job's connections on several threads, then closes them.
pub(super) fn run(job: &HandshakesJob) -> Result<HandshakeResults> {
    let credentials = job.target.tls.as_ref().context("measuring handshakes requires a TLS target")?;
    // Each thread keeps its own ticket, as a device does. With a shared store, threads would take each
    // other's tickets and sometimes find none.
    let mut configs = (0..job.threads).map(|_| credentials.config(job.resume)).collect::<Result<Vec<_>>>()?;
    let certificate = configs[0].client_auth_cert_resolver.clone();
    let counted = Arc::new(CountedCertificate { certificate, requests: AtomicUsize::new(0) });
    for config in &mut configs {
        Arc::make_mut(config).client_auth_cert_resolver = counted.clone();
    }
    close(open(job, &configs, WARM_UP_HANDSHAKES * job.threads, "warm")?);
    std::thread::sleep(SETTLE_TIME);
    counted.requests.store(0, Ordering::Relaxed);
    let opening = UsageMeter::start(&[job.target.process])?;
    let begun = Instant::now();
    let links = open(job, &configs, job.count, "counted")?;
    let seconds = begun.elapsed().as_secs_f64();
    let server_cpu_us = settled_cpu_us(&opening)?;
    let resumed = job.count.saturating_sub(counted.requests.load(Ordering::Relaxed));
    let closing = UsageMeter::start(&[job.target.process])?;
    close(links);
    let ends_cpu_us = settled_cpu_us(&closing)?;
    Ok(HandshakeResults { count: job.count, resumed, seconds, server_cpu_us, ends_cpu_us })
}

/// Waits for the server to become idle, then returns its CPU time.
fn settled_cpu_us(server: &UsageMeter) -> Result<f64> {
    std::thread::sleep(SETTLE_TIME);
    Ok(server.read()?.cpu_us())
}

/// Opens `count` connections and returns them grouped by thread.
fn open(
    job: &HandshakesJob,
    configs: &[Arc<ClientConfig>],
    count: usize,
    phase: &str,
) -> Result<Vec<Vec<MqttClient>>> {
    open_in_parallel(job.threads, count, |thread, n| {
        connect(&job.target, Some(&configs[thread]), None, &format!("{}-{phase}-{n}", job.name))
    })
}

/// Closes each group of connections on its own thread.
fn close(links: Vec<Vec<MqttClient>>) {
    std::thread::scope(|scope| {
        for links in links {
            scope.spawn(move || links.into_iter().for_each(disconnect));
        }
    });
}
