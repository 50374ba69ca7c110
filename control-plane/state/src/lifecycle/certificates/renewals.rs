//! Applies the commands of [renewal](crate::certificates::renewal).

use revoq_credentials::x509::key_id;
use revoq_credentials::{
    Certificate, CertificateId, Millis, ObjectKind, Refusal, RevocationReason, Selector, TenantName,
    Transition,
};
use revoq_rows::ReadError;

use super::{ancestry, enrolment_tokens};
use crate::certificates::NewCertificate;
use crate::certificates::query::renewals;
use crate::certificates::renewal::{
    EnrolmentToken, RenewalCommand, RenewalPolicy, RenewalProof, policy_text,
};
use crate::error::Error;
use crate::formats::apply::{format_3_successors, recall};
use crate::lifecycle::revocation::{denials, transitions};
use crate::limits::{CERTIFICATES_PER_DEVICE_MAX, DENIED_AFTER_EXPIRY_MS, PRUNE_MAX, UNUSED_SUCCESSORS_MAX};
use crate::plan::due::is_denied;
use crate::read::{KeyRange, expect_found, row};
use crate::transaction::{CommandTransaction, OperationResult, check_limit};
use crate::{admission, authorities, certificates, format, tenants};

pub(crate) fn apply(
    transaction: &mut CommandTransaction<'_>,
    command: &RenewalCommand,
) -> Result<OperationResult, Error> {
    match command {
        RenewalCommand::SetPolicy { tenant, policy } => set_policy(transaction, tenant, policy.as_ref()),
        &RenewalCommand::CreateToken { ref tenant, ref device, fingerprint, not_after } => {
            let tenant = tenant.clone();
            let device = device.clone();
            let token = EnrolmentToken { tenant, device, fingerprint, not_after, certificate: None };
            enrolment_tokens::create(transaction, &token)
        }
        RenewalCommand::DeleteToken { tenant, device } => {
            enrolment_tokens::delete(transaction, tenant, device)
        }
        RenewalCommand::Issue { certificate, proof } => issue(transaction, certificate, proof),
        RenewalCommand::Restore { certificate, proof, issued } => {
            prune(transaction, certificate, *issued)?;
            let done = recall::from_record(transaction, certificate, *issued)?;
            record_proof(transaction, certificate, done.certificate.unwrap_or(certificate.id), proof)?;
            Ok(done)
        }
        RenewalCommand::Supersede { certificate, successor, .. } => {
            supersede(transaction, *certificate, *successor)
        }
    }
}

fn set_policy(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    policy: Option<&RenewalPolicy>,
) -> Result<OperationResult, Error> {
    tenants::apply::expect_usable(transaction, tenant)?;
    if let Some(name) = policy.and_then(|policy| policy.authority.as_ref()) {
        let path = format!("{tenant}/{name}");
        if expect_found(
            authorities::query::authority(transaction, tenant, name)?,
            ObjectKind::Authority,
            &path,
        )?
        .sealed_key
        .is_none()
        {
            let remedy = "name an authority that can issue certificates";
            return Err(Refusal::precondition(format!("authority {path}"), "is external", remedy).into());
        }
    }
    let before = renewals::policy(transaction, tenant)?;
    match policy {
        Some(policy) => transaction.put(certificates::keys::renewal_policy(tenant), policy),
        None => transaction.delete(certificates::keys::renewal_policy(tenant)),
    }
    transaction
        .audit(format!("tenant {tenant}"))
        .before(policy_text(before.as_ref()))
        .after(policy_text(policy));
    Ok(OperationResult::one_if(before.as_ref() != policy))
}

/// Checks the credential again in log order, so that no renewal follows a denial.
fn issue(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
    proof: &RenewalProof,
) -> Result<OperationResult, Error> {
    let now = transaction.time;
    let applicant = admission::renewals::applicant(transaction, proof, now)?;
    if (&applicant.tenant, &applicant.device) != (&new.tenant, &new.device) {
        return Err(Refusal::precondition("the credential", "belongs to another device", "try again").into());
    }
    let key = key_id(&new.der);
    for id in &applicant.obtained {
        if key.is_some() && key_id(&certificates::query::certificate_der(transaction, id)?) == key {
            return Ok(OperationResult { certificate: Some(*id), ..OperationResult::one_if(false) });
        }
    }
    if applicant.predecessor.is_none() {
        enrolment_tokens::consume(transaction, new)?;
    }
    let remedy = "connect with one of the renewed certificates, or have an operator delete them";
    check_limit("unused_successors_max", applicant.obtained.len() as u64, UNUSED_SUCCESSORS_MAX, remedy)?;
    prune(transaction, new, now)?;
    let done = super::add(transaction, new)?;
    record_proof(transaction, new, new.id, proof)?;
    denials::prune(transaction, PRUNE_MAX)?;
    Ok(done)
}

/// Links a certificate that was just added to its predecessor, and completes its audit entry.
fn record_proof(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
    id: CertificateId,
    proof: &RenewalProof,
) -> Result<(), ReadError> {
    if let Some(entry) = transaction.entries.last_mut() {
        entry.detail = format!("{}, {proof}", entry.detail);
    }
    let RenewalProof::Certificate(fingerprint) = proof else { return Ok(()) };
    // A replay that skips missing entries may lack the predecessor.
    let Some(predecessor) = certificates::query::row_by_fingerprint(transaction, fingerprint)? else {
        return Ok(());
    };
    if !format::derives_denials(transaction)? {
        return format_3_successors::link(transaction, &predecessor, new, id);
    }
    ancestry::link_renewal(transaction, &predecessor, id)
}

/// Deletes the device's issued certificates that are superseded and expired. While the device has room, they
/// stay for some time after they expire, so that revoking one still reaches its successors.
fn prune(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
    now: Millis,
) -> Result<(), ReadError> {
    let Some(device) = tenants::query::device(transaction, &new.tenant, &new.device)? else { return Ok(()) };
    let has_room = device.certificates < CERTIFICATES_PER_DEVICE_MAX;
    let expired_before = if has_room { now.minus(DENIED_AFTER_EXPIRY_MS) } else { now };
    let of_device = KeyRange::prefix(certificates::keys::of_device(&new.tenant, &new.device));
    for old in certificates::query::rows_of_index(transaction, &of_device, usize::MAX)? {
        if old.not_after < expired_before
            && old.status.reason == Some(RevocationReason::Superseded)
            && old.authority.is_some()
            && certificates::query::registration(transaction, &old.id)?.is_none()
            && let Ok(deleted) = old.status.apply(Transition::Delete)
        {
            super::set_status(transaction, old, deleted, device.status)?;
        }
    }
    Ok(())
}

/// A denied certificate is left to the operator, and a denied successor cannot replace anything.
fn supersede(
    transaction: &mut CommandTransaction<'_>,
    certificate: CertificateId,
    successor: CertificateId,
) -> Result<OperationResult, Error> {
    for id in [certificate, successor] {
        match row::<Certificate>(transaction, &certificates::keys::certificate(&id))? {
            Some(found) if !is_denied(transaction, &found)? => {}
            _ => return Ok(OperationResult::one_if(false)),
        }
    }
    let transition = Transition::Revoke(RevocationReason::Superseded);
    let comment = format!("replaced by certificate {successor}");
    transitions::change(transaction, &Selector::Id(certificate), transition, &comment)
}
