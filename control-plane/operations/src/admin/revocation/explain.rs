//! Explains why a credential is accepted or rejected, using the same code as broker nodes.

use revoq_api::AdminAction;
use revoq_api::view::AWAITS_APPROVAL;
use revoq_consensus::StateReader;
use revoq_credentials::x509::SUPPORTED_KEYS;
use revoq_credentials::{
    AdmissionVerdict, Certificate, CertificateId, DeviceCredential, DeviceName, ExternalAuthorities,
    Fingerprint, Millis, NotTaken, PathDenial, Principal, RejectionCause, Revision, Selector, State, Status,
    TenantName, UnregisteredCertificate, View,
};
use revoq_pki::signer;
use revoq_proto::v1;
use revoq_proto::v1::explain_response::Check;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::{ReadError, Reader};
use revoq_state::apply::BatchDryRun;
use revoq_state::plan::{FirstUseMatch, FirstUsePlanner};
use revoq_state::query::{self, AdmissionEvaluator, renewals};
use revoq_state::revocation::crl;

use crate::admin::AdminOperations;
use crate::admin::certificates::first_use::plan_registration;
use crate::admin::certificates::serials::parse_selector;
use crate::admin::certificates::single_certificate;

impl AdminOperations {
    pub(crate) async fn explain_certificate(
        &self,
        selector: v1::Selector,
    ) -> Result<v1::ExplainResponse, Error> {
        let requested = parse_selector(selector)?;
        let permit = self.permit(AdminAction::ExplainCertificate)?;
        let selector = self.resolve_selector(permit, requested).await?.selector;
        let reader = self.read(permit).await?;
        let certificate = single_certificate(&reader, &selector)?;
        let checks = checks(&reader, &certificate, self.now())?;
        let allowed = checks.iter().all(|check| check.passed);
        Ok(v1::ExplainResponse { allowed, checks, revision: reader.applied() })
    }

    /// Explains the first use of a certificate that has no record.
    pub(crate) async fn explain_first_use(
        &self,
        request: v1::FirstUseRequest,
    ) -> Result<v1::ExplainResponse, Error> {
        let permit = self.permit(AdminAction::ExplainFirstUse)?;
        let reader = self.read(permit).await?;
        let scope = permit.tenant().cloned();
        let now = self.now();
        let chain = UnregisteredCertificate::from_chain(request.chain.into_iter().map(Into::into))
            .ok_or_else(|| {
                Error::invalid("chain", "", "give the chain that the client presents, leaf first")
            })?;
        run_blocking(move || {
            let check = first_use(&reader, scope.as_ref(), chain, now)?;
            Ok(v1::ExplainResponse { allowed: check.passed, checks: vec![check], revision: reader.applied() })
        })
        .await
    }

    /// Returns the verdict on each credential of a device, as if it were the only one presented.
    pub(crate) async fn device_verdicts(
        &self,
        tenant: TenantName,
        name: DeviceName,
    ) -> Result<Vec<(DeviceCredential, AdmissionVerdict)>, Error> {
        let reader = self.read_in(AdminAction::ShowDevice, &tenant).await?;
        let query::SelectorMatches::Credentials { credentials, .. } =
            query::select(&reader, &Selector::Device { tenant, name })?
        else {
            return Ok(Vec::new());
        };
        let mut admissions = AdmissionEvaluator::new(&reader)?;
        let now = self.now();
        let with_verdict = |credential| {
            let principal = admissions.principal(&credential)?;
            Ok((credential, admissions.view().verdict(&principal, now)))
        };
        // Nothing suggests that a device has a JWT until it presents one.
        let is_known =
            |of: &DeviceCredential| !matches!(of, DeviceCredential::Jwt(jwts) if jwts.first_used.is_none());
        credentials.into_iter().filter(is_known).map(with_verdict).collect()
    }
}

/// Performs a dry run of a certificate's registration by a rule within `scope`.
fn first_use(
    reader: &StateReader,
    scope: Option<&TenantName>,
    chain: UnregisteredCertificate,
    now: Millis,
) -> Result<Check, Error> {
    let mut planner = FirstUsePlanner::new(reader)?;
    let fingerprint = Fingerprint::of(&chain.leaf);
    let unknown =
        || Error::NotFound { what: "first-use rule for certificate".into(), value: fingerprint.to_string() };
    let refused = |cause: NotTaken| Check {
        subject: "first use".to_owned(),
        finding: cause.to_string(),
        passed: false,
    };
    let known = query::certificate_by_fingerprint(reader, &fingerprint)?;
    let visible = visible_authorities(reader, scope)?;
    match (visible.registering_authority(&chain, now), known) {
        // The response must not reveal whether another tenant has registered the certificate.
        (Err(cause @ NotTaken::Unlinked(_)), known)
            if visible.has_first_use_rule()
                && known.as_ref().is_none_or(|known| scope.is_some_and(|scope| *scope != known.tenant)) =>
        {
            return Ok(refused(cause));
        }
        (Err(NotTaken::NotRegistered | NotTaken::Unlinked(_)), _) | (_, Some(_)) => return Err(unknown()),
        (Err(cause @ NotTaken::Overridden(..)), None) => return Ok(refused(cause)),
        _ => {}
    }
    let matched = match planner.match_rule(&chain, now) {
        Ok(matched) if scope.is_none_or(|scope| *scope == matched.tenant) => matched,
        // Only these causes can name another tenant.
        Err(NotTaken::SeveralTenants(..) | NotTaken::Overridden(..)) if scope.is_some() => {
            return Err(unknown());
        }
        Err(cause) => return Ok(refused(cause)),
        Ok(_) => return Err(unknown()),
    };
    let FirstUseMatch { tenant, authority, device, taken, .. } = &matched;
    let status = query::device(reader, tenant, device)?.map(|device| device.status);
    if status.is_some_and(|status| status.state.is_denied()) {
        return Ok(state(format!("device {tenant}/{device}"), status));
    }
    let labels: Vec<_> = taken.labels.iter().map(|(key, value)| format!(", label {key}={value}")).collect();
    let subject =
        format!("first use as device {tenant}/{device}{}, by authority {authority}", labels.concat());
    let needs_approval = taken.needs_approval;
    let mut dry_run = BatchDryRun::new(reader, Revision(reader.applied() + 1), now);
    let planned = plan_registration(
        reader,
        &mut planner,
        matched,
        signer::device::parse(&chain.leaf)?,
        chain.leaf,
        &mut Vec::new(),
    );
    let (finding, passed) = match planned.and_then(|operation| Ok(dry_run.add(&[operation])?)) {
        Ok(()) if needs_approval => ("it would await approval".to_owned(), false),
        Ok(()) => ("it would be registered".to_owned(), true),
        Err(Error::Refused(refusal)) => (refusal.to_string(), false),
        Err(Error::Unavailable(reason)) => (reason, false),
        Err(error) => return Err(error),
    };
    Ok(Check { subject, finding, passed })
}

/// The external authorities within `scope`.
fn visible_authorities(
    reader: &StateReader,
    scope: Option<&TenantName>,
) -> Result<ExternalAuthorities, ReadError> {
    let mut visible = query::all_authorities(reader)?;
    visible.retain(|one| one.state != State::Deleted && scope.is_none_or(|scope| *scope == one.tenant));
    Ok(ExternalAuthorities::from_authorities(visible.into_iter()))
}

/// Returns the inputs of the verdict in evaluation order, up to the first check that fails.
fn checks(reader: &dyn Reader, certificate: &Certificate, now: Millis) -> Result<Vec<Check>, ReadError> {
    let mut admissions = AdmissionEvaluator::new(reader)?;
    let principal = admissions.principal(&DeviceCredential::Certificate(Box::new(certificate.clone())))?;
    let view = admissions.view();
    let standing = query::certificate_statuses(reader, certificate)?;
    let cause = match view.verdict(&principal, now) {
        AdmissionVerdict::Allow => None,
        AdmissionVerdict::Deny(cause) => Some(cause),
    };
    let Certificate { id, tenant, device, not_before, not_after, .. } = certificate;
    let mut all = vec![state(format!("tenant {tenant}"), standing.tenant)];
    all.extend(path(reader, view, &principal)?);
    all.push(state(format!("device {tenant}/{device}"), standing.device));
    for listing in query::crls::listings(reader, id)? {
        // A hold does not explain the rejection of a revoked certificate.
        if !listing.is_hold() || standing.certificate.state < State::Revoked {
            let state = if listing.is_hold() { State::Suspended } else { State::Revoked };
            let subject = crl::subject(tenant, &listing.source);
            let finding = format!("{state}: {}", listing.reason);
            all.push(Check { subject, finding, passed: false });
        }
    }
    all.push(own_state(reader, certificate, standing.certificate)?);
    all.extend(predecessor(reader, view, &principal, id)?);
    let end = view.certificate_end(&principal).unwrap_or(*not_after);
    let check = |subject: &str, finding, passed| Check { subject: subject.to_owned(), finding, passed };
    let valid = || check("validity", format!("valid until {end}"), true);
    match cause {
        None => {
            all.iter_mut().for_each(|check| check.passed = true);
            all.push(valid());
        }
        Some(RejectionCause::NotYetValid) => {
            all.push(check("validity", format!("not valid before {not_before}"), false));
        }
        Some(RejectionCause::Expired) => all.push(check("validity", format!("expired at {end}"), false)),
        Some(RejectionCause::UnusableKey(key)) => {
            all.extend([valid(), check("key", format!("{key}: {SUPPORTED_KEYS}"), false)]);
        }
        // Shown only if no state above accounts for it.
        Some(cause) => all.push(check("verdict", cause.to_string(), false)),
    }
    let decided = all.iter().position(|check| !check.passed).map_or(all.len(), |failed| failed + 1);
    all.truncate(decided);
    Ok(all)
}

/// Returns the check of the certificate's own state. `revoqctl certificate approve` relies on its finding.
fn own_state(reader: &dyn Reader, certificate: &Certificate, status: Status) -> Result<Check, ReadError> {
    let mut check = state(format!("certificate {}", certificate.id), Some(status));
    if status.state == State::Suspended && query::awaits_approval(reader, certificate)? {
        AWAITS_APPROVAL.clone_into(&mut check.finding);
    }
    Ok(check)
}

/// Returns the checks of the authorities above a certificate, nearest first, up to the first denial.
fn path(reader: &dyn Reader, view: &View, principal: &Principal) -> Result<Vec<Check>, ReadError> {
    let authority = |name| {
        let status = query::authority(reader, &principal.tenant, &name)?.map(|authority| authority.status);
        Ok(state(format!("authority {}/{name}", principal.tenant), status))
    };
    let allowed = view.authority_path(principal).into_iter().take_while(|(_, state)| !state.is_denied());
    let mut checks = allowed.map(|(name, _)| authority(name)).collect::<Result<Vec<_>, ReadError>>()?;
    match view.path_denial(principal) {
        Some(PathDenial::Authority { name, .. }) => checks.push(authority(name)?),
        Some(hold @ PathDenial::Hold { lockout, .. }) => {
            let cause = lockout.map_or_else(
                || "a CA certificate on the path is on hold".to_owned(),
                |cause| format!("the list is {cause}"),
            );
            let finding = format!("{}: {cause}", State::Suspended);
            checks.push(Check { subject: hold.to_string(), finding, passed: false });
        }
        Some(PathDenial::Serial(revoked) | PathDenial::IssuerSerial(revoked)) => {
            let finding = format!("{}: {}", State::Revoked, revoked.reason);
            let (subject, finding) = match query::crls::origin(reader, &revoked)? {
                Some(source) => (
                    crl::subject(&revoked.tenant, &source),
                    format!("{finding} (the CA certificate with serial {})", revoked.serial),
                ),
                None => (revoked.to_string(), finding),
            };
            checks.push(Check { subject, finding, passed: false });
        }
        Some(PathDenial::Undecided) | None => {}
    }
    Ok(checks)
}

/// Returns the check of a renewed certificate's predecessors.
fn predecessor(
    reader: &dyn Reader,
    view: &View,
    principal: &Principal,
    id: &CertificateId,
) -> Result<Option<Check>, ReadError> {
    if let Some((denied, status)) = renewals::denied_predecessor(reader, id)? {
        return Ok(Some(state(format!("predecessor {denied}"), Some(status))));
    }
    if let Some(denial) = view.predecessor_denial(principal) {
        let subject = format!("predecessor's {denial}");
        let finding = denial.state().to_string();
        return Ok(Some(Check { subject, finding, passed: false }));
    }
    Ok(renewals::succession(reader, id)?.map(|link| Check {
        subject: format!("predecessor {}", link.predecessor),
        finding: "renewed by the device".to_owned(),
        passed: true,
    }))
}

fn state(subject: String, status: Option<Status>) -> Check {
    let state = status.map_or(State::Deleted, |status| status.state);
    let reason = status.and_then(|status| status.reason);
    let finding = reason.map_or_else(|| state.to_string(), |reason| format!("{state}: {reason}"));
    Check { subject, finding, passed: !state.is_denied() }
}
