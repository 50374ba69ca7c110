//! Queries about renewal. The refusals here are frozen because `apply` writes them to the audit log.

use crate::admission::AdmissionVerdict;
use crate::authority_path::PathDenial;
use crate::command::Operation;
use crate::command::renewal::{EnrolmentToken, RenewalCommand, RenewalPolicy, RenewalProof, Succession};
use crate::device_credential::DeviceCredential;
use crate::ids::{CertificateId, Fingerprint, Millis};
use crate::keys;
use crate::names::{AuthorityName, DeviceName, TenantName};
use crate::outcome::{Error, Refusal};
use crate::query::{self, AdmissionEvaluator, expect_found, row, row_by_id};
use crate::records::Certificate;
use crate::state::RevocationReason;
use revoq_rows::{ReadError, Reader, decode_row};

use super::page::{self, Page, PageToken};

/// A device that may obtain a certificate.
#[derive(Debug, Clone)]
pub struct RenewalApplicant {
    /// The tenant.
    pub tenant: TenantName,
    /// The device.
    pub device: DeviceName,
    /// The tenant's policy. Its authority defaults to the one that issued the predecessor.
    pub policy: RenewalPolicy,
    /// The certificate to renew; `None` for an enrolment token.
    pub predecessor: Option<Certificate>,
    /// The valid certificates that the same credential has already obtained.
    pub(crate) obtained: Vec<CertificateId>,
}

/// A tenant's renewal policy; `None` if renewal is disabled.
pub fn policy(reader: &dyn Reader, tenant: &TenantName) -> Result<Option<RenewalPolicy>, ReadError> {
    row(reader, &keys::renewal_policy(tenant))
}

/// A device's enrolment token, which may be used or expired.
pub fn token(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: &DeviceName,
) -> Result<Option<EnrolmentToken>, ReadError> {
    row(reader, &keys::enrolment_token(tenant, device))
}

/// A page of a tenant's enrolment tokens, ordered by device.
pub fn list_tokens(
    reader: &dyn Reader,
    tenant: &TenantName,
    size: usize,
    after: Option<&PageToken>,
) -> Result<Page<EnrolmentToken>, ReadError> {
    page::list(reader, keys::enrolment_tokens(tenant), size, after, |key, row| decode_row(key, row).map(Some))
}

/// The link to a certificate's predecessor, if it has one.
pub fn succession(reader: &dyn Reader, id: &CertificateId) -> Result<Option<Succession>, ReadError> {
    row(reader, &keys::succession(id))
}

/// A certificate's direct successors that are not deleted.
pub fn successors(reader: &dyn Reader, id: &CertificateId) -> Result<Vec<CertificateId>, ReadError> {
    Ok(row(reader, &keys::successors(id))?.unwrap_or_default())
}

/// Whether a certificate below this authority was ever renewed by another authority.
pub fn has_successors_elsewhere(
    reader: &dyn Reader,
    tenant: &TenantName,
    authority: &AuthorityName,
) -> Result<bool, ReadError> {
    Ok(reader.get(&keys::renewed_elsewhere(tenant, authority))?.is_some())
}

/// Finds CAs that are revoked or on hold by serial number, although their certificates have successors from
/// another issuer. Returns each one's tenant and name. Examines one certificate for each issuer name.
pub fn outlived_issuers(
    reader: &dyn Reader,
    tenant: Option<&TenantName>,
) -> Result<Vec<(TenantName, String)>, ReadError> {
    const ISSUERS_MAX: usize = 1_000;
    let (mut from, to) = revoq_rows::prefix(keys::exchanged_in(tenant));
    let (mut admissions, mut found) = (AdmissionEvaluator::new(reader)?, Vec::new());
    for _ in 0..ISSUERS_MAX {
        let Some(sample) = query::rows_of_index(reader, (from, to.clone()), 1)?.pop() else { break };
        (_, from) = revoq_rows::prefix(keys::exchanged(&sample.tenant, &sample.issuer));
        let principal = admissions.principal(&DeviceCredential::Certificate(Box::new(sample.clone())))?;
        let is_denied = match admissions.view().path_denial(&principal) {
            Some(PathDenial::IssuerSerial(revoked)) => revoked.reason != RevocationReason::Superseded,
            other => matches!(other, Some(PathDenial::Hold { lockout: None, .. })),
        };
        found.extend(is_denied.then_some((sample.tenant, sample.issuer_text)));
    }
    Ok(found)
}

/// The commands that are due because a certificate has authenticated. They supersede its predecessor, and
/// the other successors of that predecessor.
pub fn supersessions(reader: &dyn Reader, used: &Fingerprint) -> Result<Vec<Operation>, ReadError> {
    let mut due = Vec::new();
    if let Some(successor) = row(reader, &keys::certificate_fingerprint(used))?
        && let Some(Succession { predecessor, .. }) = succession(reader, &successor)?
        && query::denied(reader, used)?.is_none()
        && query::restored(reader)?.is_none()
    {
        for certificate in successors(reader, &predecessor)?.into_iter().chain([predecessor]) {
            let replaced = row_by_id(reader, &certificate)?;
            if certificate != successor && !is_denied(reader, &replaced)? {
                let Certificate { tenant, device, .. } = replaced;
                due.push(RenewalCommand::Supersede { tenant, device, certificate, successor }.into());
            }
        }
    }
    Ok(due)
}

/// Whether a certificate is in the denied set, or was pruned from it.
pub(crate) fn is_denied(reader: &dyn Reader, certificate: &Certificate) -> Result<bool, ReadError> {
    Ok(certificate.status.state.is_denied() || query::denied(reader, &certificate.fingerprint)?.is_some())
}

/// Decides whether a credential may obtain a certificate at the time `now`, and for which device.
pub fn applicant(reader: &dyn Reader, proof: &RenewalProof, now: Millis) -> Result<RenewalApplicant, Error> {
    if query::restored(reader)?.is_some() {
        return Err(Refusal::precondition("the cluster", "is being restored", "try again later").into());
    }
    let mut admissions = AdmissionEvaluator::new(reader)?;
    let mut verdict = |certificate: Certificate| {
        let principal = admissions.principal(&DeviceCredential::Certificate(Box::new(certificate)))?;
        Ok::<_, ReadError>(admissions.view().verdict(&principal, now))
    };
    let mut applicant = match proof {
        RenewalProof::Certificate(fingerprint) => certificate_holder(reader, fingerprint)?,
        RenewalProof::Token(fingerprint) => token_holder(reader, fingerprint, now)?,
    };
    if let Some(predecessor) = &applicant.predecessor
        && let AdmissionVerdict::Deny(cause) = verdict(predecessor.clone())?
    {
        let (subject, problem) = (format!("certificate {}", predecessor.id), format!("is denied: {cause}"));
        return Err(Refusal::precondition(subject, problem, "only a valid certificate can be renewed").into());
    }
    for id in std::mem::take(&mut applicant.obtained) {
        if let Some(certificate) = row(reader, &keys::certificate(&id))?
            && verdict(certificate)? == AdmissionVerdict::Allow
        {
            applicant.obtained.push(id);
        }
    }
    Ok(applicant)
}

fn certificate_holder(reader: &dyn Reader, fingerprint: &Fingerprint) -> Result<RenewalApplicant, Error> {
    let found = query::certificate_by_fingerprint(reader, fingerprint)?;
    let predecessor = expect_found(found, "certificate with fingerprint", &fingerprint.to_string())?;
    let Certificate { id, tenant, device, authority, .. } = predecessor.clone();
    let mut policy = expect_policy(reader, &tenant)?;
    let issuer = authority.map(|name| query::authority(reader, &tenant, &name)).transpose()?.flatten();
    let issuer = issuer.filter(|issuer| issuer.sealed_key.is_some());
    if issuer.is_none() && !policy.accepts_external {
        let remedy = "an administrator can allow it with `revoqctl renewal enable --accept-external`";
        return Err(
            Refusal::precondition(format!("certificate {id}"), "has an external issuer", remedy).into()
        );
    }
    policy.authority = policy.authority.or(issuer.map(|issuer| issuer.name));
    let obtained = successors(reader, &id)?;
    Ok(RenewalApplicant { tenant, device, policy, predecessor: Some(predecessor), obtained })
}

fn token_holder(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
    now: Millis,
) -> Result<RenewalApplicant, Error> {
    let owner: Option<(TenantName, DeviceName)> = row(reader, &keys::enrolment_fingerprint(fingerprint))?;
    let found = owner.map(|(tenant, device)| token(reader, &tenant, &device)).transpose()?.flatten();
    let EnrolmentToken { tenant, device, not_after, certificate, .. } =
        found.ok_or_else(|| invalid_token("is unknown"))?;
    if not_after < now {
        return Err(invalid_token(&format!("expired at {not_after}")).into());
    }
    let policy = expect_enrollable(reader, &tenant, &device)?;
    let obtained = certificate.into_iter().collect();
    Ok(RenewalApplicant { tenant, device, policy, predecessor: None, obtained })
}

pub(crate) fn invalid_token(problem: &str) -> Refusal {
    let remedy = "an operator can create one with `revoqctl renewal token create`";
    Refusal::precondition("the enrolment token", problem, remedy)
}

/// Returns the policy for a device. Refuses a device that is denied, or whose tenant is.
pub(crate) fn expect_enrollable(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: &DeviceName,
) -> Result<RenewalPolicy, Error> {
    let of_tenant = expect_found(query::tenant(reader, tenant)?, "tenant", tenant.as_str())?.status;
    let (policy, path) = (expect_policy(reader, tenant)?, format!("{tenant}/{device}"));
    let of_device = expect_found(query::device(reader, tenant, device)?, "device", &path)?.status;
    for (subject, status) in [(format!("tenant {tenant}"), of_tenant), (format!("device {path}"), of_device)]
    {
        if status.state.is_denied() {
            let problem = format!("is {}", status.state);
            return Err(Refusal::precondition(subject, problem, "enrolment requires it to be active").into());
        }
    }
    Ok(policy)
}

fn expect_policy(reader: &dyn Reader, tenant: &TenantName) -> Result<RenewalPolicy, Error> {
    let remedy = "an administrator can enable it with `revoqctl renewal enable`";
    let disabled = || Refusal::precondition(format!("tenant {tenant}"), "has renewal disabled", remedy);
    Ok(policy(reader, tenant)?.ok_or_else(disabled)?)
}
