//! First-use rules of external authorities, and the certificates that these rules register.

use revoq_credentials::{
    Authority, AuthorityName, AuthorityView, Change, Device, Fingerprint, FirstUse, Labels, ObjectKind,
    Refusal, State, Status, Taken, TenantName,
};

use crate::certificates::NewCertificate;
use crate::error::Error;
use crate::format::KeptDefault;
use crate::formats::format_4::registrations::LostRegistration;
use crate::formats::format_4::rules;
use crate::lifecycle::revocation::cutoffs;
use crate::read::expect_found;
use crate::recovery::apply::lost_certificates::registrations::LostPeriod;
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{authorities, certificates, format, revocation, tenants};

/// Sets or removes an authority's first-use rule.
pub(crate) fn set(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &AuthorityName,
    first_use: Option<&FirstUse>,
) -> Result<OperationResult, Error> {
    let path = format!("{tenant}/{name}");
    let before =
        expect_found(rules::authority_of_rule(transaction, tenant, name)?, ObjectKind::Authority, &path)?;
    let authority = Authority { first_use: first_use.cloned(), ..before.clone() };
    check_rule(&authority)?;
    rules::note_change(transaction, &before, &authority)?;
    transaction.choose(&KeptDefault::SeveralKeys(tenant.clone(), name.clone()))?;
    if authority.status.state != State::Deleted {
        transaction.put(authorities::keys::authority(tenant, name), &authority);
        transaction.changes.push(Change::Authority(AuthorityView::from(&authority)));
    }
    transaction
        .audit(format!("authority {path}"))
        .before(FirstUse::text(before.first_use.as_ref()))
        .after(FirstUse::text(first_use));
    Ok(OperationResult::one())
}

/// Refuses a first-use rule for an issuing authority, whose certificates are registered when they are issued.
pub(super) fn check_rule(authority: &Authority) -> Result<(), Refusal> {
    if authority.first_use.is_some() && authority.sealed_key.is_some() {
        let subject = format!("authority {}/{}", authority.tenant, authority.name);
        let problem = "issues its certificates here, and they are registered with that";
        return Err(Refusal::precondition(subject, problem, "give the rule to an external authority"));
    }
    Ok(())
}

/// Validates a first-use registration. `device` is the certificate's device, if it exists.
pub(crate) fn check(
    transaction: &CommandTransaction<'_>,
    new: &NewCertificate,
    taken: &Taken,
    device: Option<&Device>,
) -> Result<(), Error> {
    let Taken { needs_approval, labels, twin } = taken;
    let by = new.authority.as_ref().ok_or_else(|| {
        Refusal::invalid("authority", "", "name the one whose rule registers the certificate")
    })?;
    let path = format!("{}/{by}", new.tenant);
    let authority = expect_found(
        authorities::query::authority(transaction, &new.tenant, by)?,
        ObjectKind::Authority,
        &path,
    )?;
    if authority.first_use.as_ref().map(FirstUse::needs_approval) != Some(*needs_approval) {
        let problem = "has another rule for certificates that are not registered";
        return Err(Refusal::precondition(format!("authority {path}"), problem, "try again").into());
    }
    tenants::apply::check_labels(labels)?;
    check_not_seen_before(transaction, new, twin.as_ref())?;
    check_not_denied(transaction, new, by, labels)?;
    cutoffs::check(transaction, new, || format!("to accept it: {}", register_command(new)))?;
    let is_accepted = |device: &Device| {
        authority.first_use.iter().any(|rule| rule.accepts_existing(labels, &device.labels))
    };
    match device {
        Some(device) if device.made_by.as_ref() != Some(by) && !is_accepted(device) => {
            let subject = format!("device {}/{}", device.tenant, device.name);
            let problem = format!("exists, and the rule of authority {path} did not make it");
            let remedy = format!("if the certificate is that device's: {}", register_command(new));
            Err(Refusal::precondition(subject, problem, remedy).into())
        }
        Some(device) if !authority.first_use.iter().any(FirstUse::accepts_further_keys) => {
            check_only_key(transaction, new, device, by)
        }
        _ => Ok(()),
    }
}

/// Refuses a new key for a device, because a vendor may give all its chips one name.
fn check_only_key(
    transaction: &CommandTransaction<'_>,
    new: &NewCertificate,
    device: &Device,
    by: &AuthorityName,
) -> Result<(), Error> {
    let Device { tenant, name, .. } = device;
    if !format::has_safe_defaults(transaction)?
        || certificates::query::has_key_of(transaction, tenant, name, &new.der)?
    {
        return Ok(());
    }
    let remedy = format!(
        "if the certificate is that device's: {}; otherwise give `revoqctl authority registration {by}` a --device-name \
         that differs, such as '${{serial}}'",
        register_command(new)
    );
    Err(Refusal::precondition(format!("device {tenant}/{name}"), "was registered with another key", remedy)
        .into())
}

fn check_not_denied(
    transaction: &CommandTransaction<'_>,
    new: &NewCertificate,
    by: &AuthorityName,
    labels: &Labels,
) -> Result<(), Error> {
    let Some(period) = LostPeriod::of_new(transaction, new)? else { return Ok(()) };
    let earlier = match format::precedes_format_5(transaction, period.gap.revision)? {
        true => Some(LostRegistration::of_new(transaction, new, period)?),
        false => None,
    };
    let is_denied = match &earlier {
        Some(lost) => lost.may_be_denied(transaction, new)?,
        None => period.is_denied(transaction, new, labels)?,
    };
    let remedy = if is_denied {
        format!("to accept it: {}", register_command(new))
    } else if earlier.map_or(Ok(false), |lost| lost.may_be_denied_below_others(transaction, new, by))? {
        let tenant = tenant_flag(&new.tenant);
        format!(
            "if no other authority can have registered it: `revoqctl authority confirm-issuers {by}{tenant}`"
        )
    } else {
        return Ok(());
    };
    let problem = "predates a recovery, and a later denial may have selected its lost registration";
    Err(Refusal::precondition(format!("certificate {}", new.fingerprint), problem, remedy).into())
}

/// Prevents automatic registration of a deleted certificate, or of the twin of a known or deleted one.
fn check_not_seen_before(
    transaction: &CommandTransaction<'_>,
    new: &NewCertificate,
    twin: Option<&Fingerprint>,
) -> Result<(), Error> {
    if let Some(twin) = twin
        && let Some(known) = certificates::query::row_by_fingerprint(transaction, twin)?
    {
        let problem = format!("is certificate {} with another signature", known.id);
        let subject = format!("certificate {}", new.fingerprint);
        return Err(Refusal::precondition(subject, problem, "the device is to show that one").into());
    }
    for fingerprint in [Some(&new.fingerprint), twin].into_iter().flatten() {
        if revocation::query::denied(transaction, fingerprint)?
            .is_some_and(|denial| denial.state == State::Deleted)
        {
            let remedy = format!("to let it in again: {}", register_command(new));
            let subject = format!("certificate {fingerprint}");
            return Err(Refusal::precondition(subject, "was deleted", remedy).into());
        }
    }
    Ok(())
}

fn register_command(new: &NewCertificate) -> String {
    format!("`revoqctl certificate register '{}' FILE{}`", new.device, tenant_flag(&new.tenant))
}

fn tenant_flag(tenant: &TenantName) -> String {
    if *tenant == TenantName::default() { String::new() } else { format!(" --tenant {tenant}") }
}

/// The initial status of a certificate.
pub(crate) fn status(new: &NewCertificate) -> Status {
    match &new.taken {
        Some(Taken { needs_approval: true, .. }) => Status::SUSPENDED_UNUSED,
        _ => Status::INACTIVE,
    }
}
