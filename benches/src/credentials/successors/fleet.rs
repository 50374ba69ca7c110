//! Generates the rows of devices that have exchanged a manufacturer's certificate for an issued one.

use anyhow::{Context, Result};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SerialNumber};
use revoq_credentials::{
    Authority, CertificateId, Fingerprint, Millis, Revision, Serial, Status, TenantName, x509,
};
use revoq_rows::{MemoryStore, Reader as _, Rows, Write};
use revoq_state::certificates::renewal::{RenewalCommand, RenewalPolicy, RenewalProof};
use revoq_state::{Command, NewCertificate, Operation, Registration, apply, plan};

use super::store::{Overlay, SortedRows};

pub(super) const ACTOR: &str = "revoq-bench";
/// 2026-01-01.
pub(super) const NOW: Millis = Millis(1_767_225_600_000);
/// The serial number of a template.
const PLACEHOLDER: [u8; 16] = [0x55; 16];
/// One in this many successors has connected, which supersedes its predecessor.
const SUPERSEDED_INTERVAL: usize = 16;
const PROGRESS_INTERVAL: usize = 100_000;
const AUDIT_TABLE: &[u8] = b"an";

/// The manufacturer's authorities `root` and `line`, the issuing authority `own`, and templates for leaves.
pub(super) struct RenewedFleet {
    authorities: Vec<Authority>,
    predecessor: NewCertificate,
    successor: NewCertificate,
}

impl RenewedFleet {
    pub(super) fn new() -> Result<RenewedFleet> {
        let (root, root_issuer) = authority("root", None)?;
        let (line, line_issuer) = authority("line", Some(&root_issuer))?;
        let (own, own_issuer) = authority("own", None)?;
        let registration = Some(Registration {
            authorities: vec![root.name.clone()],
            // No CA is added later.
            hierarchy_revision: Some(Revision(u64::MAX)),
            ..Default::default()
        });
        Ok(RenewedFleet {
            predecessor: NewCertificate { registration, ..template(&line, &line_issuer)? },
            successor: template(&own, &own_issuer)?,
            authorities: vec![root, line, Authority { sealed_key: Some(vec![1]), ..own }],
        })
    }

    pub(super) fn successor(&self, number: usize) -> Result<NewCertificate> {
        instantiate(&self.successor, 2, number)
    }

    /// Returns all rows but the audit log, and their revision.
    ///
    /// A device's commands see only the rows of the cluster and of the first device, which keeps them fast.
    pub(super) fn generate(&self, devices: usize) -> Result<(SortedRows, Revision)> {
        let mut revision = Revision(0);
        let mut rows = Rows::new();
        let mut shared = self.new_cluster(&mut revision)?;
        shared.commit(&self.exchange(&shared, &mut revision, 0)?);
        for number in 1..devices {
            for write in self.exchange(&shared, &mut revision, number)? {
                match write {
                    Write::Put(key, _) if key.starts_with(AUDIT_TABLE) => {}
                    Write::Put(key, value) if shared.get(&key)?.is_none() => rows.push((key, value)),
                    write => shared.commit(&[write]),
                }
            }
            if number.is_multiple_of(PROGRESS_INTERVAL) {
                eprintln!("renewed {number} of {devices} certificates");
            }
        }
        rows.extend(without_audit_log(&shared));
        rows.sort_unstable();
        Ok((SortedRows(rows), revision))
    }

    fn new_cluster(&self, revision: &mut Revision) -> Result<MemoryStore> {
        let mut store = MemoryStore::new();
        // These commands only check that the cluster's row exists.
        store.commit(&[Write::Put(b"cl".to_vec(), Vec::new())]);
        let mut state = Overlay::new(&store);
        let tenant = TenantName::default();
        commit(&mut state, revision, Operation::Repair {})?;
        commit(&mut state, revision, Operation::MigrateToFormat4 { has_unknown_brokers: false })?;
        commit(&mut state, revision, Operation::CreateTenant { name: tenant.clone() })?;
        for authority in self.authorities.iter().cloned() {
            commit(&mut state, revision, Operation::CreateAuthority { authority })?;
        }
        let policy = Some(RenewalPolicy { authority: None, ttl_ms: 86_400_000, accepts_external: true });
        commit(
            &mut state,
            revision,
            Operation::Renewal { command: RenewalCommand::SetPolicy { tenant, policy } },
        )?;
        let writes: Vec<Write> = state.writes.into_writes().collect();
        store.commit(&writes);
        Ok(store)
    }

    /// Returns the writes that register and renew the certificate of one device.
    fn exchange(&self, store: &MemoryStore, revision: &mut Revision, number: usize) -> Result<Vec<Write>> {
        let old = instantiate(&self.predecessor, 1, number)?;
        let new = self.successor(number)?;
        let proof = RenewalProof::Certificate(old.fingerprint);
        let used = new.fingerprint;
        let mut state = Overlay::new(store);
        commit(&mut state, revision, Operation::AddCertificate { certificate: Box::new(old) })?;
        let command = RenewalCommand::Issue { certificate: Box::new(new), proof };
        commit(&mut state, revision, Operation::Renewal { command })?;
        if number.is_multiple_of(SUPERSEDED_INTERVAL) {
            for operation in plan::supersessions(&state, &used)? {
                commit(&mut state, revision, operation)?;
            }
        }
        Ok(state.writes.into_writes().collect())
    }
}

fn commit(state: &mut Overlay<'_, MemoryStore>, revision: &mut Revision, operation: Operation) -> Result<()> {
    revision.0 += 1;
    let applied = apply(state, *revision, &Command::new(ACTOR, NOW, operation))?;
    applied.result.with_context(|| format!("generating revision {}", revision.0))?;
    state.writes.extend(applied.writes);
    Ok(())
}

fn without_audit_log(store: &MemoryStore) -> Rows {
    let rows = store.rows().filter(|(key, _)| !key.starts_with(AUDIT_TABLE));
    rows.map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

fn authority(
    name: &str,
    above: Option<&Issuer<'_, KeyPair>>,
) -> Result<(Authority, Issuer<'static, KeyPair>)> {
    let mut params = CertificateParams::default();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let signed = above.map_or_else(|| params.self_signed(&key), |above| params.signed_by(&key, above))?;
    let parsed = x509::parse(signed.der())?;
    let authority = Authority {
        tenant: TenantName::default(),
        name: name.parse()?,
        status: Status::ACTIVE,
        fingerprint: parsed.fingerprint,
        der: signed.der().to_vec(),
        not_before: parsed.not_before,
        not_after: parsed.not_after,
        created: NOW,
        sealed_key: None,
        first_use: None,
        changed: None,
        issuers: None,
    };
    Ok((authority, Issuer::new(params, key)))
}

fn template(authority: &Authority, issuer: &Issuer<'_, KeyPair>) -> Result<NewCertificate> {
    let mut params = CertificateParams::default();
    params.serial_number = Some(SerialNumber::from_slice(&PLACEHOLDER));
    let der =
        params.signed_by(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?, issuer)?.der().to_vec();
    describe_certificate(CertificateId(PLACEHOLDER), "template", authority.name.as_str(), der)
}

/// Builds the row for a certificate of the default tenant.
pub(crate) fn describe_certificate(
    id: CertificateId,
    device: &str,
    authority: &str,
    der: Vec<u8>,
) -> Result<NewCertificate> {
    let parsed = x509::parse(&der)?;
    Ok(NewCertificate {
        id,
        tenant: TenantName::default(),
        device: device.parse()?,
        authority: Some(authority.parse()?),
        fingerprint: parsed.fingerprint,
        serial: parsed.serial,
        issuer: parsed.issuer,
        issuer_text: parsed.issuer_text,
        subject_text: parsed.subject_text,
        not_before: parsed.not_before,
        not_after: parsed.not_after,
        der,
        registration: None,
        taken: None,
    })
}

/// Gives a template its own ID, serial number and device. The signature is not updated, because replicas verify
/// it before they propose a command, and not when they apply one.
fn instantiate(template: &NewCertificate, generation: u8, number: usize) -> Result<NewCertificate> {
    let mut new = template.clone();
    let mut serial = (number as u128).to_be_bytes();
    serial[0] = generation;
    let at = new.der.windows(serial.len()).position(|bytes| bytes == PLACEHOLDER);
    new.der[at.context("the template has no serial number")?..][..serial.len()].copy_from_slice(&serial);
    new.id = CertificateId(serial);
    new.fingerprint = Fingerprint::of(&new.der);
    new.serial = Serial::from_bytes(&serial).expect("16 bytes");
    new.device = format!("device-{number:08}").parse()?;
    Ok(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rows_equal_those_of_commands_that_see_the_whole_state() -> Result<()> {
        let fleet = RenewedFleet::new()?;
        let mut revision = Revision(0);
        let mut expected = fleet.new_cluster(&mut revision)?;
        for number in 0..40 {
            expected.commit(&fleet.exchange(&expected, &mut revision, number)?);
        }
        assert_eq!(fleet.generate(40)?.0.0, without_audit_log(&expected));
        Ok(())
    }
}
