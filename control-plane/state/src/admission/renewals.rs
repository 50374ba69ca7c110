//! Authorization of renewals and enrolments, and denials inherited from predecessors.

use std::collections::BTreeSet;
use std::ops::Range;

use revoq_credentials::{
    AdmissionVerdict, AuthorityName, Certificate, CertificateId, DeviceCredential, DeviceName, Fingerprint,
    Millis, Refusal, RevocationReason, State, Status, TenantName,
};
use revoq_rows::{ReadError, Reader};

use super::AdmissionEvaluator;
use crate::certificates::query::renewals::{
    ancestry, deleted_predecessor_key, policy, predecessors, requested_by, token,
};
use crate::certificates::query::row_by_id;
use crate::certificates::renewal::{EnrolmentToken, RenewalPolicy, RenewalProof};
use crate::error::Error;
use crate::limits::PAGE_SIZE_MAX;
use crate::read::{KeyRange, expect_found, row};
use crate::revocation::query::crls;
use crate::{authorities, certificates, read, recovery, tenants};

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

/// The denial that a certificate's own state imposes on its successors. Only `superseded` spares them.
pub(crate) fn imposed_by(
    reader: &dyn Reader,
    certificate: &Certificate,
) -> Result<Option<Status>, ReadError> {
    let Status { state, reason, .. } = certificate.status;
    if state >= State::Revoked && reason != Some(RevocationReason::Superseded) {
        return Ok(Status::from_parts(State::Revoked, None, Some(reason.unwrap_or_default())));
    }
    let is_held = state == State::Suspended
        || ancestry(reader, &certificate.id)?.holds_successors
        || crls::hold(reader, &certificate.id)?.is_some();
    Ok(is_held.then_some(Status::SUSPENDED_UNUSED))
}

/// The denials that a certificate imposes on a direct successor.
///
/// A lost successor can have the earlier name of the predecessor's device, and then inherits that device's denial. A deleted
/// predecessor cannot pass that on, so it revokes such a successor.
pub(crate) fn passed_on(
    reader: &dyn Reader,
    predecessor: &Certificate,
    successor: &Certificate,
) -> Result<Vec<Status>, ReadError> {
    let mut denials = Vec::from_iter(imposed_by(reader, predecessor)?);
    if predecessor.device != successor.device && ancestry(reader, &successor.id)?.is_uncertain {
        let device = tenants::query::device_status(reader, &predecessor.tenant, &predecessor.device)?;
        denials.extend(match predecessor.status.state {
            State::Deleted => Status::from_parts(State::Revoked, None, Some(RevocationReason::default())),
            _ => device.state.is_denied().then_some(device),
        });
    }
    Ok(denials)
}

/// The predecessor from which a certificate inherits a denial, and that denial.
pub fn denied_predecessor(
    reader: &dyn Reader,
    id: &CertificateId,
) -> Result<Option<(CertificateId, Status)>, ReadError> {
    let Some(inherited) = ancestry(reader, id)?.inherited else { return Ok(None) };
    let mut unvisited = vec![row_by_id(reader, id)?];
    let mut visited = BTreeSet::new();
    while let Some(successor) = unvisited.pop() {
        for id in predecessors(reader, &successor.id)? {
            let predecessor = row_by_id(reader, &id)?;
            if passed_on(reader, &predecessor, &successor)?.contains(&inherited) {
                return Ok(Some((id, inherited)));
            }
            unvisited.extend(visited.insert(id).then_some(predecessor));
        }
    }
    Ok(None)
}

/// The deleted predecessors that were issued in `period`. Stops once there are more than `limit`.
pub(crate) fn deleted_predecessors(
    reader: &dyn Reader,
    tenant: &TenantName,
    authority: Option<&AuthorityName>,
    period: Range<Millis>,
    limit: usize,
) -> Result<Vec<Certificate>, ReadError> {
    let [from, to] = [period.start, period.end]
        .map(|time| certificates::keys::issued(certificates::keys::deleted_predecessors(tenant), time));
    let mut range = KeyRange { from, to };
    let mut admissions = AdmissionEvaluator::new(reader)?;
    let mut found = Vec::new();
    while found.len() <= limit
        && let page @ [.., last] = &certificates::query::rows_of_index(reader, &range, PAGE_SIZE_MAX)?[..]
    {
        range.from = read::successor(&deleted_predecessor_key(last));
        for one in page {
            if let Some(name) = authority.filter(|name| one.authority.as_ref() != Some(name)) {
                let principal =
                    admissions.principal(&DeviceCredential::Certificate(Box::new(one.clone())))?;
                if !admissions.view().is_below(&principal, name.as_str()) {
                    continue;
                }
            }
            found.push(one.clone());
        }
    }
    Ok(found)
}

/// Decides whether a credential may obtain a certificate at the time `now`, and for which device.
pub fn applicant(reader: &dyn Reader, proof: &RenewalProof, now: Millis) -> Result<RenewalApplicant, Error> {
    if recovery::query::restored(reader)?.is_some() {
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
        let subject = format!("certificate {}", predecessor.id);
        let problem = format!("is denied: {cause}");
        return Err(Refusal::precondition(subject, problem, "only a valid certificate can be renewed").into());
    }
    for id in std::mem::take(&mut applicant.obtained) {
        if let Some(certificate) = row(reader, &certificates::keys::certificate(&id))?
            && verdict(certificate)? == AdmissionVerdict::Allow
        {
            applicant.obtained.push(id);
        }
    }
    Ok(applicant)
}

fn certificate_holder(reader: &dyn Reader, fingerprint: &Fingerprint) -> Result<RenewalApplicant, Error> {
    let found = certificates::query::certificate_by_fingerprint(reader, fingerprint)?;
    let predecessor = expect_found(found, "certificate with fingerprint", &fingerprint.to_string())?;
    let Certificate { id, tenant, device, authority, .. } = predecessor.clone();
    let mut policy = expect_policy(reader, &tenant)?;
    let issuer =
        authority.map(|name| authorities::query::authority(reader, &tenant, &name)).transpose()?.flatten();
    let issuer = issuer.filter(|issuer| issuer.sealed_key.is_some());
    if issuer.is_none() && !policy.accepts_external {
        let remedy = "an administrator can allow it with `revoqctl renewal enable --accept-external`";
        return Err(
            Refusal::precondition(format!("certificate {id}"), "has an external issuer", remedy).into()
        );
    }
    policy.authority = policy.authority.or(issuer.map(|issuer| issuer.name));
    let obtained = requested_by(reader, &id)?;
    Ok(RenewalApplicant { tenant, device, policy, predecessor: Some(predecessor), obtained })
}

fn token_holder(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
    now: Millis,
) -> Result<RenewalApplicant, Error> {
    let owner: Option<(TenantName, DeviceName)> =
        row(reader, &certificates::keys::enrolment_fingerprint(fingerprint))?;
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
    let of_tenant = expect_found(tenants::query::tenant(reader, tenant)?, "tenant", tenant.as_str())?.status;
    let policy = expect_policy(reader, tenant)?;
    let path = format!("{tenant}/{device}");
    let of_device = expect_found(tenants::query::device(reader, tenant, device)?, "device", &path)?.status;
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
