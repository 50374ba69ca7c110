//! The baseline cost of the same handshakes in the TLS library alone, in memory.
//!
//! The library verifies the client's chain in every full handshake, whereas a broker node caches the result.

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use rustix::time::{ClockId, clock_gettime};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, ClientConnection, HandshakeKind, RootCertStore, ServerConfig, ServerConnection};

use crate::servers::BenchAuthority;

/// Warm-up handshakes that are not measured.
const WARM_UP_HANDSHAKES: usize = 32;
/// Far more flights than a handshake needs.
const FLIGHTS_MAX: usize = 8;

/// Returns the server's mean CPU time for `count` full or ticket-resumed handshakes, in microseconds.
pub(super) fn measure(count: usize, resume: bool) -> Result<f64> {
    let directory = tempfile::tempdir()?;
    let authority = BenchAuthority::new(directory.path())?;
    let server = server(&authority)?;
    let client = authority.credentials.config(resume)?;
    let mut used = 0;
    for n in 0..WARM_UP_HANDSHAKES + count {
        let (nanoseconds, kind) = handshake(&server, &client)?;
        let expected = if resume && n > 0 { HandshakeKind::Resumed } else { HandshakeKind::Full };
        ensure!(kind == expected, "expected a {expected:?} handshake, got {kind:?}");
        used += if n < WARM_UP_HANDSHAKES { 0 } else { nanoseconds };
    }
    Ok(used as f64 / 1e3 / count as f64)
}

/// Builds a server configuration like that of a broker node.
fn server(authority: &BenchAuthority) -> Result<Arc<ServerConfig>> {
    let cipher_suites = vec![aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256];
    let provider = Arc::new(CryptoProvider { cipher_suites, ..aws_lc_rs::default_provider() });
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&authority.root)?)?;
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build()?;
    let chain = vec![CertificateDer::from_pem_file(&authority.certificate)?];
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(&authority.key)?)?;
    config.ticketer = aws_lc_rs::Ticketer::new()?;
    config.send_tls13_tickets = 1;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(Arc::new(config))
}

/// Runs one handshake. Returns the server's CPU time in nanoseconds and the kind of handshake.
fn handshake(server: &Arc<ServerConfig>, client: &Arc<ClientConfig>) -> Result<(u64, HandshakeKind)> {
    let mut client = ClientConnection::new(client.clone(), ServerName::try_from("localhost")?)?;
    let mut used = 0;
    let mut begun = now();
    let mut server = ServerConnection::new(server.clone())?;
    used += now() - begun;
    let mut there = Vec::new();
    let mut back = Vec::new();
    for _ in 0..FLIGHTS_MAX {
        while client.wants_write() {
            client.write_tls(&mut there)?;
        }
        begun = now();
        let mut records = &there[..];
        while !records.is_empty() {
            server.read_tls(&mut records)?;
            server.process_new_packets()?;
        }
        while server.wants_write() {
            server.write_tls(&mut back)?;
        }
        used += now() - begun;
        let mut records = &back[..];
        while !records.is_empty() {
            client.read_tls(&mut records)?;
            client.process_new_packets()?;
        }
        if !server.is_handshaking() && !client.is_handshaking() {
            return Ok((used, server.handshake_kind().context("the handshake kind is unknown")?));
        }
        there.clear();
        back.clear();
    }
    bail!("the handshake did not complete in {FLIGHTS_MAX} flights")
}

/// Returns the CPU time of this thread in nanoseconds.
fn now() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_and_resumed_handshakes_are_measured() {
        let full = measure(50, false).expect("handshakes succeed");
        let resumed = measure(50, true).expect("handshakes succeed");
        assert!(resumed > 0.0 && full > 0.0, "{resumed} {full}");
    }
}
