//! First-use rules of external authorities, and the certificates that these rules register.

use revoq_credentials::{
    Authority, AuthorityName, AuthorityView, Change, Device, Fingerprint, FirstUse, Refusal, State, Status,
    Taken, TenantName,
};
use revoq_rows::ReadError;

use super::links;
use crate::apply::OperationResult;
use crate::apply::transaction::CommandTransaction;
use crate::authorities::past_rules;
use crate::certificates::NewCertificate;
use crate::certificates::apply::lost_certificates::registrations::LostRegistration;
use crate::cluster::epoch;
use crate::error::Error;
use crate::query::{self, expect_found};
use crate::{keys, tenants};

/// Sets or removes an authority's first-use rule.
pub(crate) fn set(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &AuthorityName,
    first_use: Option<&FirstUse>,
) -> Result<OperationResult, Error> {
    let path = format!("{tenant}/{name}");
    let before = expect_found(epoch::authority_of_rule(transaction, tenant, name)?, "authority", &path)?;
    let authority = Authority { first_use: first_use.cloned(), ..before.clone() };
    check_rule(&authority)?;
    if before.first_use.is_some() {
        keep_rule(transaction, &before, before.first_use.as_ref())?;
    }
    if authority.status.state != State::Deleted {
        admit_templates(transaction, &authority, before.first_use.as_ref())?;
        transaction.put(keys::authority(tenant, name), &authority);
        transaction.changes.push(Change::Authority(AuthorityView::from(&authority)));
    }
    // An operator who only stops the rule has not dealt with the certificates that it has registered.
    if epoch::accepts_unknown(&authority) || !epoch::accepts_unknown(&before) {
        confirm_rule(transaction, &authority, Some(&before))?;
    }
    transaction
        .audit(format!("authority {path}"))
        .before(FirstUse::text(before.first_use.as_ref()))
        .after(FirstUse::text(first_use));
    Ok(OperationResult::one())
}

/// Adds a rule of an authority to its [`past_rules`].
pub(crate) fn keep_rule(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
    rule: Option<&FirstUse>,
) -> Result<(), ReadError> {
    if let Some((key, past)) = past_rules::entry(transaction, authority, rule)? {
        transaction.put(key, &past);
    }
    Ok(())
}

/// Records the rule of a new authority, and requests an update of the aliases if more templates apply below it now.
pub(super) fn admit_authority(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
) -> Result<(), Error> {
    confirm_rule(transaction, authority, None)?;
    admit_templates(transaction, authority, None)?;
    if authority.sealed_key.is_none() && note_extension(transaction, &authority.tenant, &authority.der)? {
        links::queue_alias_update(transaction, authority);
    }
    Ok(())
}

/// Requests an update of a tenant's aliases if an untrusted DER intermediate may connect certificates to more templates.
pub(crate) fn admit_intermediate(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    der: &[u8],
) -> Result<(), ReadError> {
    if !note_extension(transaction, tenant, der)? {
        return Ok(());
    }
    let all = query::rows::<Authority>(transaction, keys::authorities(tenant), usize::MAX)?;
    let external = all.iter().filter(|authority| authority.sealed_key.is_none());
    let (deleted, present): (Vec<_>, Vec<_>) =
        external.partition(|authority| authority.status.state == State::Deleted);
    // The update of a deleted authority reads the whole tenant, so one such update is enough.
    for authority in present.iter().chain(deleted.first()) {
        links::queue_alias_update(transaction, authority);
    }
    Ok(())
}

/// Records a new DER CA certificate that may [restore a lost path](epoch::has_later_issuer). Returns whether that path
/// can lead to other templates.
fn note_extension(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    der: &[u8],
) -> Result<bool, ReadError> {
    if !past_rules::may_be_extended_by(transaction, tenant, der)? {
        return Ok(false);
    }
    // The fences of earlier denials wait for the end of the migration.
    if !query::is_migrating(transaction)? {
        let revision = transaction.revision;
        transaction.put(keys::path_extended(tenant), &revision);
    }
    past_rules::differ(transaction, tenant)
}

/// In a recovered cluster, requests an update of the aliases if a rule has other templates than `before`.
fn admit_templates(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
    before: Option<&FirstUse>,
) -> Result<(), Error> {
    if query::has_new_templates(transaction, authority, before)? {
        past_rules::check_limit(transaction, authority)?;
        keep_rule(transaction, authority, authority.first_use.as_ref())?;
        links::queue_alias_update(transaction, authority);
    }
    Ok(())
}

/// Records that an operator has set a rule since the latest recovery, which [ends the
/// doubt](epoch::unconfirmed_rules). A replayed rule predates that recovery.
fn confirm_rule(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
    before: Option<&Authority>,
) -> Result<(), ReadError> {
    let (Authority { tenant, name, .. }, now) = (authority, transaction.revision);
    let is_needed = epoch::needs_confirmation(transaction, authority)?;
    if (authority.first_use.is_none() && !is_needed)
        || !query::derives_denials(transaction)?
        || query::restored(transaction)?.is_some()
    {
        return Ok(());
    }
    // Denials before this revision have no fence; see `epoch::has_later_rule`.
    let since = match query::lineages::gaps(transaction)?.last() {
        Some(_) if !epoch::predates_recovery(transaction, tenant, name)? => return Ok(()),
        // The rule is not in doubt, but only a denial in format 4 reaches the certificates that the rule will register.
        Some(gap) if !is_needed && !before.is_some_and(epoch::accepts_unknown) => {
            gap.revision.max(query::migration_end(transaction)?.unwrap_or(now))
        }
        _ => now,
    };
    transaction.put(keys::confirmed_rule(tenant, name), &since);
    Ok(())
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
    lost: Option<&LostRegistration>,
) -> Result<(), Error> {
    let Taken { needs_approval, labels, twin } = taken;
    let by = new.authority.as_ref().ok_or_else(|| {
        Refusal::invalid("authority", "", "name the one whose rule registers the certificate")
    })?;
    let path = format!("{}/{by}", new.tenant);
    let authority = expect_found(query::authority(transaction, &new.tenant, by)?, "authority", &path)?;
    if authority.first_use.as_ref().map(FirstUse::needs_approval) != Some(*needs_approval) {
        let problem = "has another rule for certificates that are not registered";
        return Err(Refusal::precondition(format!("authority {path}"), problem, "try again").into());
    }
    tenants::apply::check_labels(labels)?;
    check_not_seen_before(transaction, new, twin.as_ref())?;
    if let Some(lost) = lost {
        check_not_denied(transaction, new, by, lost)?;
    }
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
        _ => Ok(()),
    }
}

fn check_not_denied(
    transaction: &CommandTransaction<'_>,
    new: &NewCertificate,
    by: &AuthorityName,
    lost: &LostRegistration,
) -> Result<(), Error> {
    let remedy = if lost.may_be_denied(transaction, new)? {
        format!("to accept it: {}", register_command(new))
    } else if lost.may_be_denied_below_others(transaction, new, by)? {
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
        && let Some(known) = query::row_by_fingerprint(transaction, twin)?
    {
        let problem = format!("is certificate {} with another signature", known.id);
        let subject = format!("certificate {}", new.fingerprint);
        return Err(Refusal::precondition(subject, problem, "the device is to show that one").into());
    }
    for fingerprint in [Some(&new.fingerprint), twin].into_iter().flatten() {
        if query::denied(transaction, fingerprint)?.is_some_and(|denial| denial.state == State::Deleted) {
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
