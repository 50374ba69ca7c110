//! Fills the state with many certificates, using the same commands as issuance.

use std::time::Instant;

use anyhow::{Context, Result};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use revoq_control::Replica;
use revoq_credentials::{
    AuthorityName, CertificateId, Fingerprint, Millis, NewCertificate, Operation, Selector, Serial,
    TenantName, Transition,
};

use super::{AUTHORITY, StateGenerationRequest, StateGenerationTimings};

/// Commands in flight: enough that several commands share one commit.
const IN_FLIGHT: usize = 256;
/// Certificates per device.
const PER_DEVICE: usize = 100;
/// About the size of a certificate that the control plane issues.
const DER_BYTES: usize = 640;
const YEAR_MS: u64 = 365 * 24 * 3_600_000;

/// Adds certificates under the existing authority [`AUTHORITY`], then suspends some of them individually.
///
/// Their DER is filler of a realistic size, because the state stores and hashes it but does not parse it.
pub(super) async fn fill(
    replica: &Replica,
    request: StateGenerationRequest,
) -> Result<StateGenerationTimings> {
    let authority: AuthorityName = AUTHORITY.parse()?;
    let not_after = revoq_control::Clock::system().now().plus(YEAR_MS);
    let begun = Instant::now();
    let add = |n| {
        let certificate = Box::new(certificate(n, &authority, not_after));
        replica.commit(Operation::AddCertificate { certificate })
    };
    stream::iter(0..request.certificates)
        .map(|n| Ok(add(n)))
        .try_buffer_unordered(IN_FLIGHT)
        .try_for_each(async |_| Ok(()))
        .await
        .context("adding certificates")?;
    let added_s = begun.elapsed().as_secs_f64();
    let begun = Instant::now();
    // Spread the suspensions evenly over all certificates.
    let step = request.certificates / request.denied.max(1);
    let suspend = |n: usize| {
        let selector = Selector::Fingerprint(fingerprint(n * step));
        replica.commit(Operation::Transition {
            selector,
            transition: Transition::Suspend,
            comment: String::new(),
        })
    };
    let revisions: Vec<u64> = stream::iter(0..request.denied)
        .map(|n| Ok(suspend(n)))
        .try_buffer_unordered(IN_FLIGHT)
        .map_ok(|outcome| outcome.revision.0)
        .try_collect()
        .await
        .context("suspending certificates")?;
    let revision = revisions.into_iter().max().unwrap_or_default();
    Ok(StateGenerationTimings { added_s, denied_s: begun.elapsed().as_secs_f64(), revision })
}

fn certificate(n: usize, authority: &AuthorityName, not_after: Millis) -> NewCertificate {
    let der = der(n);
    let mut id = [0; 16];
    id[8..].copy_from_slice(&(n as u64 + 1).to_be_bytes());
    NewCertificate {
        id: CertificateId(id),
        tenant: TenantName::default(),
        device: format!("device-{}", n / PER_DEVICE).parse().expect("a valid device name"),
        authority: Some(authority.clone()),
        fingerprint: Fingerprint::of(&der),
        serial: Serial::from_bytes(&der[..16]).expect("16 bytes"),
        issuer: vec![0x30; 40],
        issuer_text: "CN=filled".to_owned(),
        subject_text: format!("CN=device-{n}"),
        not_before: Millis(0),
        not_after,
        der,
        registration: None,
        taken: None,
    }
}

/// Returns the fingerprint of generated certificate `n`.
pub(crate) fn fingerprint(n: usize) -> Fingerprint {
    Fingerprint::of(&der(n))
}

fn der(n: usize) -> Vec<u8> {
    let mut der = vec![0x30; DER_BYTES];
    der[1..17].copy_from_slice(&Fingerprint::of(&n.to_be_bytes()).0[..16]);
    der[..8].copy_from_slice(&(n as u64 + (1 << 62)).to_be_bytes());
    der
}
