//! Adds certificates and writes their state changes.

pub(crate) mod ancestry;
pub(crate) mod enrolment_tokens;
pub(crate) mod expiry;
pub(crate) mod lineages;
pub(crate) mod renewals;
pub(crate) mod usage;

use revoq_credentials::x509::normal_form;
use revoq_credentials::{
    AuthorityName, Certificate, CertificateId, Change, Device, Feature, Fingerprint, Issuer, Labels, Millis,
    ObjectKind, Refusal, RevocationReason, Selector, State, Status, Taken, Transition,
};
use revoq_rows::ReadError;

use super::authorities::{first_use, links};
use super::revocation::{compromised, denials};
use crate::certificates::query::renewals::{deleted_predecessor_key, is_registered};
use crate::certificates::renewal::Ancestry;
use crate::certificates::{NewCertificate, Registration};
use crate::error::Error;
use crate::format::format_3;
use crate::formats::apply::{format_2_links, format_3_successors, incomplete};
use crate::formats::format_4::aliases;
use crate::lifecycle::revocation::suspensions::Reached;
use crate::limits::{CERTIFICATE_BYTES_MAX, CERTIFICATES_PER_DEVICE_MAX, DISTINGUISHED_NAME_BYTES_MAX};
use crate::read::expect_found;
use crate::recovery::apply::lost_certificates;
use crate::recovery::apply::lost_certificates::pending;
use crate::recovery::apply::lost_certificates::registrations::LostPeriod;
use crate::revocation::query::crls;
use crate::transaction::{CommandTransaction, OperationResult, check_length, check_limit};
use crate::{authorities, certificates, format, keys, lifecycle, read, recovery, revocation, tenants};

pub(crate) fn add(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
) -> Result<OperationResult, Error> {
    check_fields(new)?;
    check_validity(transaction, new)?;
    check_owners(transaction, new)?;
    links::queue_if_outdated(transaction, new)?;
    if let Some(known) = incomplete::completed_by(transaction, new)? {
        return complete(transaction, new, &known);
    }
    check_unique(transaction, new)?;
    compromised::check(transaction, &new.tenant, &new.der)?;
    if !new.is_issued_here() {
        compromised::check_deleted(transaction, &new.der)?;
    }
    lifecycle::revocation::crls::check_certificate(transaction, new)?;
    let device = tenants::query::device(transaction, &new.tenant, &new.device)?;
    let lost = LostPeriod::of_new(transaction, new)?;
    if let Some(taken) = &new.taken {
        first_use::check(transaction, new, taken, device.as_ref())?;
    }
    device.as_ref().map_or(Ok(()), check_device)?;
    let certificate = row(transaction, new, first_use::status(new));
    insert(transaction, new, &certificate, lost)
}

/// Adds a certificate that the lost cluster had added at the time `issued`. Its DER may be missing.
pub(crate) fn restore(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
    status: Status,
    issued: Millis,
) -> Result<OperationResult, Error> {
    tenants::apply::expect_usable(transaction, &new.tenant)?;
    if !new.der.is_empty()
        && let Some(known) = incomplete::completed_by(transaction, new)?
    {
        return complete(transaction, new, &known);
    }
    check_unique(transaction, new)?;
    let certificate = Certificate { issued, ..row(transaction, new, status) };
    insert_and_match(transaction, new, &certificate)
}

/// Brings back the rows of a certificate that an earlier release deleted although it had successors.
pub(crate) fn restore_deleted(
    transaction: &mut CommandTransaction<'_>,
    old: &NewCertificate,
    issued: Millis,
) -> Result<Certificate, ReadError> {
    let stored: Option<Certificate> = read::row(transaction, &certificates::keys::certificate(&old.id))?;
    // Any other reason has already revoked the successors.
    let status = Status::from_parts(State::Deleted, None, Some(RevocationReason::Superseded));
    let status = status.expect("a deleted certificate can have a reason");
    let certificate = stored.unwrap_or_else(|| Certificate { issued, ..row(transaction, old, status) });
    transaction.put(certificates::keys::certificate(&old.id), &certificate);
    transaction.put_bytes(certificates::keys::certificate_der(&old.id), old.der.clone());
    for key in serial_keys(&certificate).into_iter().chain([deleted_predecessor_key(&certificate)]) {
        transaction.put_index_entry(key);
    }
    if let Some(registration) = &old.registration {
        transaction.put(certificates::keys::registration(&old.id), registration);
        links::index_by_issuer(transaction, &certificate, registration)?;
    }
    lifecycle::revocation::crls::match_certificate(transaction, &old.id, old)?;
    certificates::query::row_by_id(transaction, &old.id)
}

/// Replaces an incomplete certificate with the complete one, keeping its id, state and times.
fn complete(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
    known: &Certificate,
) -> Result<OperationResult, Error> {
    unlink(transaction, known)?;
    forget(transaction, known)?;
    remove_rows(transaction, known)?;
    let Certificate { id, issued, first_used, last_used, .. } = *known;
    let certificate =
        Certificate { id, issued, first_used, last_used, ..row(transaction, new, known.status) };
    insert_and_match(transaction, new, &certificate)
}

/// Writes a certificate that must not be refused, and denies it if it is listed.
fn insert_and_match(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
    certificate: &Certificate,
) -> Result<OperationResult, Error> {
    lifecycle::revocation::crls::learn_from_registration(transaction, new)?;
    let lost = LostPeriod::of_restored(transaction, new)?;
    let done = insert(transaction, new, certificate, lost)?;
    // Its device existed before, and a denial may need it, so no quota applies.
    transaction.grown_tenant = None;
    lifecycle::revocation::crls::match_certificate(transaction, &certificate.id, new)?;
    Ok(done)
}

/// Writes a certificate, its registration, and its device if that is new.
fn insert(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
    certificate: &Certificate,
    lost: Option<LostPeriod>,
) -> Result<OperationResult, Error> {
    let status =
        recovery::apply::take_lost_denial(transaction, &certificate.fingerprint, certificate.status)?;
    let certificate = &mut Certificate { status, ..certificate.clone() };
    let aliased = aliases::lost_registration(transaction, new, lost)?;
    let mut device = match tenants::query::device(transaction, &new.tenant, &new.device)? {
        Some(device) => device,
        None => add_device(transaction, new)?,
    };
    // An approval by time must not select a certificate that was presented after that time.
    if let Some(lost) = lost.filter(|_| new.taken.as_ref().is_some_and(|taken| !taken.needs_approval))
        && format::derives_denials(transaction)?
    {
        certificate.issued = certificate.issued.min(lost.time);
    }
    if let Some(lost) = aliased {
        aliases::add_for_new(transaction, &lost, new.taken.as_ref(), certificate, &device)?;
    }
    device.certificates += 1;
    transaction.put(tenants::keys::device(&device.tenant, &device.name), &device);
    link(transaction, certificate, &new.der)?;
    if let Some(registration) = registration(transaction, new)? {
        links::add(transaction, certificate, &registration)?;
    }
    incomplete::index_if_incomplete(transaction, certificate)?;
    if format::derives_denials(transaction)? {
        if revocation::query::denied(transaction, &certificate.fingerprint)?.is_some() {
            ancestry::relink(transaction, certificate)?;
        }
        lineages::pass_on(transaction, certificate)?;
        lost_certificates::link_uncertain_successors(transaction, certificate)?;
        lost_certificates::mark_if_needed(transaction, certificate)?;
    }
    announce(transaction, certificate, &device)
}

/// The registration row of a new certificate. A certificate issued by this cluster has none.
fn registration(
    transaction: &CommandTransaction<'_>,
    new: &NewCertificate,
) -> Result<Option<Registration>, ReadError> {
    let mut registration =
        new.registration.clone().map(|planned| Registration { hierarchy_revision: None, ..planned });
    if first_use::status(new) != Status::INACTIVE {
        registration.get_or_insert_default().suspended_at = Some(transaction.revision);
    }
    if (registration.is_some() || new.authority.is_none()) && format_3::has_authority_paths(transaction)? {
        registration.get_or_insert_default().registered_at = Some(transaction.revision);
    }
    Ok(registration)
}

/// Announces a new certificate to broker nodes and in the audit log.
fn announce(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    device: &Device,
) -> Result<OperationResult, Error> {
    deny(transaction, certificate, device.status)?;
    let Certificate { id, tenant, fingerprint, serial, not_after, authority, .. } = certificate;
    transaction.changes.push(Change::Registered(*fingerprint));
    // Releases without this feature omit the authority, and all replicas must write identical entries.
    let names_authority = transaction.exists(&keys::feature(Feature::Resize.name()))?;
    let by = authority.as_ref().filter(|_| names_authority).map(|authority| format!(", by {authority}"));
    let by = by.unwrap_or_default();
    transaction
        .audit(format!("certificate {id} of device {tenant}/{}", device.name))
        .after(certificate.status.state.to_string())
        .detail(format!("fingerprint {fingerprint}, serial {serial}, until {not_after}{by}"));
    Ok(OperationResult { certificate: Some(*id), ..OperationResult::one() })
}

/// Creates the device for its first certificate.
fn add_device(transaction: &mut CommandTransaction<'_>, new: &NewCertificate) -> Result<Device, ReadError> {
    let (labels, made_by) = match &new.taken {
        Some(Taken { labels, .. }) => (labels, new.authority.as_ref()),
        None => (&Labels::new(), None),
    };
    tenants::apply::add_device(transaction, &new.tenant, &new.device, labels, made_by)
}

pub(crate) fn check_fields(new: &NewCertificate) -> Result<(), Refusal> {
    check_length("certificate", new.der.len(), CERTIFICATE_BYTES_MAX)?;
    check_length("issuer", new.issuer.len().max(new.issuer_text.len()), DISTINGUISHED_NAME_BYTES_MAX)?;
    check_length("subject", new.subject_text.len(), DISTINGUISHED_NAME_BYTES_MAX)?;
    new.registration.as_ref().map_or(Ok(()), links::check)?;
    if new.fingerprint != Fingerprint::of(&new.der) {
        return Err(Refusal::invalid(
            "fingerprint",
            &new.fingerprint,
            "give the SHA-256 of the certificate's DER",
        ));
    }
    Ok(())
}

fn check_validity(transaction: &CommandTransaction<'_>, new: &NewCertificate) -> Result<(), Error> {
    if new.not_before > new.not_after {
        let remedy = format!("it must not be later than notAfter, {}", new.not_after);
        return Err(Refusal::invalid("notBefore", &new.not_before, remedy).into());
    }
    // If a deleted certificate expired before the pruning horizon, its denial may have been pruned.
    if new.not_after < transaction.time.max(revocation::query::horizon(transaction)?) {
        let remedy = "it has passed; give a certificate that is valid";
        return Err(Refusal::invalid("notAfter", &new.not_after, remedy).into());
    }
    Ok(())
}

/// Checks that the tenant exists and that the authority may issue.
fn check_owners(transaction: &CommandTransaction<'_>, new: &NewCertificate) -> Result<(), Error> {
    tenants::apply::expect_usable(transaction, &new.tenant)?;
    let Some(name) = &new.authority else { return Ok(()) };
    let path = format!("{}/{name}", new.tenant);
    let authority = expect_found(
        authorities::query::authority(transaction, &new.tenant, name)?,
        ObjectKind::Authority,
        &path,
    )?;
    match authority.status.state {
        State::Suspended => Err(Refusal::precondition(
            format!("authority {path}"),
            "is suspended",
            "reactivate it, or name another one",
        )
        .into()),
        state if state.is_denied() => Err(Refusal::precondition(
            format!("authority {path}"),
            format!("is {state}"),
            "name another one, or create one",
        )
        .into()),
        _ => Ok(()),
    }
}

fn check_unique(transaction: &CommandTransaction<'_>, new: &NewCertificate) -> Result<(), Error> {
    if transaction.exists(&certificates::keys::certificate(&new.id))? {
        return Err(Refusal::exists("certificate", &new.id, "propose it again with another id").into());
    }
    if let Some(other) = certificates::query::row_by_fingerprint(transaction, &new.fingerprint)? {
        let remedy = match other.status.state {
            State::Deleted => {
                "it was deleted and stays denied until it expires; use another certificate".to_owned()
            }
            state => format!("it is certificate {} of device {}, {state}", other.id, other.device),
        };
        return Err(Refusal::exists("certificate with fingerprint", &new.fingerprint, remedy).into());
    }
    // External issuers may reuse serial numbers.
    if new.is_issued_here() {
        let issuer = Issuer::Der(new.issuer.clone());
        let twins = certificates::query::certificates_by_serial(transaction, &issuer, &new.serial)?;
        if twins.iter().any(|twin| twin.authority == new.authority && twin.tenant == new.tenant) {
            let remedy = "an authority uses a serial number once; issue it again";
            return Err(Refusal::exists("certificate with serial number", &new.serial, remedy).into());
        }
    }
    Ok(())
}

fn check_device(device: &Device) -> Result<(), Refusal> {
    check_not_revoked(device)?;
    check_limit(
        "certificates_per_device_max",
        device.certificates.into(),
        CERTIFICATES_PER_DEVICE_MAX.into(),
        "delete certificates that the device no longer uses",
    )
}

/// Refuses to add a credential to a revoked device.
pub(crate) fn check_not_revoked(device: &Device) -> Result<(), Refusal> {
    if device.status.state == State::Revoked {
        return Err(Refusal::precondition(
            format!("device {}/{}", device.tenant, device.name),
            "is revoked",
            "name another device, or delete this one first",
        ));
    }
    Ok(())
}

fn row(transaction: &CommandTransaction<'_>, new: &NewCertificate, status: Status) -> Certificate {
    Certificate {
        id: new.id,
        tenant: new.tenant.clone(),
        device: new.device.clone(),
        authority: new.authority.clone(),
        fingerprint: new.fingerprint,
        serial: new.serial.clone(),
        issuer: new.issuer.clone(),
        issuer_text: new.issuer_text.clone(),
        subject_text: new.subject_text.clone(),
        not_before: new.not_before,
        not_after: new.not_after,
        status,
        issued: transaction.time,
        first_used: None,
        last_used: None,
        revision: transaction.revision,
        der: Vec::new(),
    }
}

/// Writes a new certificate and its index entries.
fn link(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    der: &[u8],
) -> Result<(), ReadError> {
    transaction.put(certificates::keys::certificate(&certificate.id), certificate);
    transaction.put_bytes(certificates::keys::certificate_der(&certificate.id), der.to_vec());
    transaction.put(certificates::keys::certificate_fingerprint(&certificate.fingerprint), &certificate.id);
    for key in serial_keys(certificate).into_iter().chain(live_keys(certificate)) {
        transaction.put_index_entry(key);
    }
    expiry::index(transaction, certificate)?;
    compromised::index(transaction, certificate, der)?;
    count(transaction, certificate, |count| count + 1)
}

/// The index keys that remain after a certificate is deleted.
fn serial_keys(certificate: &Certificate) -> [Vec<u8>; 2] {
    let Certificate { id, issuer, issuer_text, serial, .. } = certificate;
    [
        certificates::keys::with_id(certificates::keys::issuer_serial(issuer, serial), id),
        certificates::keys::with_id(
            certificates::keys::issuer_text_serial(&normal_form(issuer_text), serial),
            id,
        ),
    ]
}

/// The index keys that exist only while a certificate is not deleted.
fn live_keys(certificate: &Certificate) -> [Vec<u8>; 3] {
    let Certificate { id, tenant, device, authority, issued, .. } = certificate;
    [
        certificates::keys::with_id(certificates::keys::of_device(tenant, device), id),
        authority_key(certificate, authority.as_ref()),
        certificates::keys::with_id(
            certificates::keys::issued(certificates::keys::of_tenant(tenant), *issued),
            id,
        ),
    ]
}

/// The entry of a certificate in an authority's index by time of issue.
pub(crate) fn authority_key(certificate: &Certificate, authority: Option<&AuthorityName>) -> Vec<u8> {
    let Certificate { id, tenant, issued, .. } = certificate;
    certificates::keys::with_id(
        certificates::keys::issued(certificates::keys::of_authority(tenant, authority), *issued),
        id,
    )
}

/// Updates all counts of non-deleted certificates, except the device's.
fn count(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    change: impl Fn(u64) -> u64,
) -> Result<(), ReadError> {
    let Certificate { tenant, authority, .. } = certificate;
    transaction.count(|counts| counts.certificates = change(counts.certificates))?;
    transaction.count_tenant(tenant, |counts| counts.certificates = change(counts.certificates))?;
    match authority {
        Some(authority) => transaction.count_authority(tenant, authority, change),
        None => Ok(()),
    }
}

/// Sets a certificate's status. `device` is the status of its device.
pub(crate) fn set_status(
    transaction: &mut CommandTransaction<'_>,
    mut certificate: Certificate,
    status: Status,
    device: Status,
) -> Result<(), ReadError> {
    let before = std::mem::replace(&mut certificate.status, status).state;
    debug_assert!(before < State::Revoked || status.state >= before, "revoked stays revoked");
    certificate.revision = transaction.revision;
    transaction.put(certificates::keys::certificate(&certificate.id), &certificate);
    if before == State::Suspended {
        ancestry::keep_hold(transaction, &certificate.id, status.reason)?;
    }
    if status.state != State::Deleted || before == State::Deleted {
        return deny(transaction, &certificate, device).map(drop);
    }
    unlink(transaction, &certificate)?;
    Reached::alone(&certificate.tenant, Selector::Id(certificate.id))
        .changed(transaction, Transition::Delete)?;
    if !format::derives_denials(transaction)? {
        forget(transaction, &certificate)?;
        return deny(transaction, &certificate, device).map(drop);
    }
    deny(transaction, &certificate, device)?;
    pending::note_deletion(transaction, &certificate)?;
    if is_registered(transaction, &certificate)? {
        // It can be registered again, even while its row is kept for its successors.
        transaction.delete(certificates::keys::certificate_fingerprint(&certificate.fingerprint));
    }
    transaction.put_index_entry(deleted_predecessor_key(&certificate));
    ancestry::release(transaction, &certificate)
}

/// Updates the denials of a certificate and its successors, and returns whether its own changed.
pub(crate) fn deny(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    device: Status,
) -> Result<bool, ReadError> {
    if format::derives_denials(transaction)? {
        ancestry::refresh_successors(transaction, &certificate.id)?;
    } else {
        format_3_successors::follow(transaction, certificate, crls::hold(transaction, &certificate.id)?)?;
    }
    update_denial(transaction, certificate, device)
}

/// Updates the denied set, and the compromised keys, from a certificate and everything that it inherits.
fn update_denial(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    device: Status,
) -> Result<bool, ReadError> {
    let Certificate { id, fingerprint, status, not_after, .. } = *certificate;
    let Ancestry { inherited, lineage, .. } = certificates::query::renewals::ancestry(transaction, &id)?;
    if [status, device].into_iter().chain(inherited).any(|status| compromised::is_compromised(status, false))
    {
        let der = certificates::query::certificate_der(transaction, &id)?;
        compromised::record_key(transaction, &certificate.tenant, &der)?;
    }
    if status.state == State::Deleted && is_registered_again(transaction, certificate)? {
        return Ok(false);
    }
    let severity = |status: &Status| (status.state, status.state.ends_sessions(status.reason));
    let held = crls::hold(transaction, &id)?;
    let own = held.into_iter().chain(inherited).chain([status]).max_by_key(severity).unwrap_or(status);
    let above = format_2_links::inherited_status(transaction, certificate, device)?;
    let is_changed =
        denials::set(transaction, fingerprint, denials::denial(fingerprint, own, above, not_after))?;
    if is_changed {
        aliases::note_denial(transaction, certificate)?;
    }
    if lineage.is_some() {
        lineages::announce(transaction, certificate, lineage)?;
    }
    Ok(is_changed)
}

/// Whether the fingerprint of a deleted certificate now belongs to another row.
fn is_registered_again(
    transaction: &CommandTransaction<'_>,
    deleted: &Certificate,
) -> Result<bool, ReadError> {
    let id: Option<CertificateId> =
        read::row(transaction, &certificates::keys::certificate_fingerprint(&deleted.fingerprint))?;
    Ok(id.is_some_and(|id| id != deleted.id))
}

/// Makes `authority` the authority of a registered certificate that it signed.
pub(crate) fn adopt(
    transaction: &mut CommandTransaction<'_>,
    certificate: &mut Certificate,
    authority: &AuthorityName,
) {
    let [_, before, _] = live_keys(certificate);
    transaction.delete(before);
    certificate.authority = Some(authority.clone());
    let [_, now, _] = live_keys(certificate);
    transaction.put_index_entry(now);
    transaction.put(certificates::keys::certificate(&certificate.id), certificate);
}

/// Removes a deleted certificate from the indexes and counts.
fn unlink(transaction: &mut CommandTransaction<'_>, certificate: &Certificate) -> Result<(), ReadError> {
    for key in live_keys(certificate) {
        transaction.delete(key);
    }
    incomplete::unindex(transaction, certificate)?;
    expiry::unindex(transaction, certificate)?;
    compromised::unindex(transaction, certificate)?;
    links::unlink(transaction, certificate)?;
    count(transaction, certificate, |count| count - 1)?;
    if let Some(mut device) = tenants::query::device(transaction, &certificate.tenant, &certificate.device)? {
        device.certificates -= 1;
        transaction.put(tenants::keys::device(&device.tenant, &device.name), &device);
    }
    Ok(())
}

/// Removes what only the successors of a deleted certificate need. An issued certificate keeps its row for as
/// long as its denial, to explain that. A registered leaf keeps only the denial.
fn forget(transaction: &mut CommandTransaction<'_>, certificate: &Certificate) -> Result<(), ReadError> {
    lifecycle::revocation::crls::forget_certificate(transaction, &certificate.id)?;
    let is_pruned = format::derives_denials(transaction)?
        && revocation::query::denied(transaction, &certificate.fingerprint)?.is_none();
    if is_pruned || is_registered(transaction, certificate)? {
        links::remove(transaction, certificate)?;
        remove_rows(transaction, certificate)?;
    }
    Ok(())
}

/// Removes the rows of a deleted certificate.
pub(crate) fn remove_rows(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    transaction.delete(certificates::keys::certificate(&certificate.id));
    transaction.delete(certificates::keys::certificate_der(&certificate.id));
    if format::derives_denials(transaction)? {
        transaction.delete(certificates::keys::registered_serial(
            &certificate.issuer,
            &certificate.serial,
            &certificate.id,
        ));
    }
    if !is_registered_again(transaction, certificate)? {
        transaction.delete(certificates::keys::certificate_fingerprint(&certificate.fingerprint));
    }
    for key in serial_keys(certificate) {
        transaction.delete(key);
    }
    aliases::remove_unused(transaction, &certificate.fingerprint)
}
