//! [Exemptions](Exemption): the denials of CAs that do not reach successors from other authorities.

use revoq_credentials::lineage::{Exemption, LineageChange};
use revoq_credentials::{
    Authority, Feature, IssuerHold, LockoutCause, RevocationReason, RevokedSerial, State, Transition,
};
use revoq_rows::{ReadError, Reader, decode_row};

use crate::certificates::query::lineages;
use crate::keys::table;
use crate::revocation::crl;
use crate::revocation::query::crls;
use crate::transaction::CommandTransaction;
use crate::{authorities, certificates, format, lifecycle, revocation};

pub(super) fn subject(authority: &Authority) -> String {
    format!("authority {}/{}", authority.tenant, authority.name)
}

/// Updates an authority's exemption for a transition, and returns whether it changed. `authority` still has
/// its previous status.
///
/// A retired authority cannot change its own state any more, but a transition still reaches its successors.
pub(super) fn follow_authority(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
    transition: Transition,
) -> Result<bool, ReadError> {
    let tenant = &authority.tenant;
    let subject = subject(authority);
    let own = authority.status.state;
    let old = lineages::exemption(transaction, tenant, &subject)?;
    let inherited = old.map_or(own, |old| old.state);
    if inherited >= State::Revoked || !format::derives_denials(transaction)? {
        return Ok(false);
    }
    let exempt = |state| Some(Exemption { state, is_from_upgrade: false });
    let has_successors = !transaction.scan_prefix(certificates::keys::lineages(tenant), 1)?.is_empty();
    let new = match transition {
        Transition::Revoke(RevocationReason::Superseded) => exempt(inherited),
        Transition::Revoke(_) => None,
        _ if own < State::Revoked => None,
        Transition::Suspend if has_successors => exempt(State::Suspended),
        Transition::Reactivate if inherited == State::Suspended => exempt(State::Active),
        Transition::Suspend | Transition::Reactivate | Transition::Delete => old,
    };
    lifecycle::certificates::lineages::publish(
        transaction,
        LineageChange::Exemption(tenant.clone(), subject, new),
    )?;
    Ok(new != old)
}

/// Updates the exemption of a serial number, and returns whether its revocation has any effect. A list repeats
/// its entries, so only an operator or a compromise overrides the exemption from an upgrade.
pub(super) fn follow_serial(
    transaction: &mut CommandTransaction<'_>,
    new: &RevokedSerial,
    is_by_operator: bool,
) -> Result<bool, ReadError> {
    let has_effect = crls::is_new_revocation(transaction, new)?;
    let exemption = lineages::exemption(transaction, &new.tenant, &new.to_string())?;
    let Some(exemption) = exemption.filter(|_| is_by_operator || new.reason.is_compromise()) else {
        return Ok(has_effect);
    };
    let spares = new.reason == RevocationReason::Superseded;
    let decided = spares.then_some(Exemption { is_from_upgrade: false, ..exemption });
    lifecycle::certificates::lineages::publish(
        transaction,
        LineageChange::Exemption(new.tenant.clone(), new.to_string(), decided),
    )?;
    Ok(true)
}

/// Ends the exemption of a list when its hold changes.
pub(super) fn follow_hold(
    transaction: &mut CommandTransaction<'_>,
    hold: &IssuerHold,
) -> Result<(), ReadError> {
    let subject = crl::subject(&hold.tenant, &hold.source);
    lifecycle::certificates::lineages::publish(
        transaction,
        LineageChange::Exemption(hold.tenant.clone(), subject, None),
    )
}

/// Exempts the denials from before format 4, except those for a compromise. An operator could then retire a CA
/// without giving a reason, and must not lose the fleet to an upgrade.
pub(crate) fn exempt_earlier_denials(transaction: &mut CommandTransaction<'_>) -> Result<(), ReadError> {
    use RevocationReason::Superseded;
    if !transaction.uses(Feature::Renewal)? && !transaction.uses(Feature::Restore)? {
        return Ok(());
    }
    let mut denials = Vec::new();
    for (key, bytes) in transaction.scan_prefix(table(authorities::keys::AUTHORITIES), usize::MAX)? {
        let authority: Authority = decode_row(&key, &bytes)?;
        if authority.status.state.is_denied() {
            denials.push((subject(&authority), authority.tenant, authority.status.reason));
        }
    }
    for (key, bytes) in transaction.scan_prefix(table(revocation::keys::REVOKED_SERIALS), usize::MAX)? {
        let revoked: RevokedSerial = decode_row(&key, &bytes)?;
        if revoked.reason != Superseded {
            denials.push((revoked.to_string(), revoked.tenant, Some(revoked.reason)));
        }
    }
    for (key, bytes) in transaction.scan_prefix(table(revocation::keys::ISSUER_HOLDS), usize::MAX)? {
        let IssuerHold { tenant, source, lockout, .. } = decode_row(&key, &bytes)?;
        if lockout != Some(LockoutCause::Restored) {
            denials.push((crl::subject(&tenant, &source), tenant, None));
        }
    }
    for (subject, tenant, reason) in denials {
        if !reason.is_some_and(RevocationReason::is_compromise) {
            let exemption = Exemption { state: State::Active, is_from_upgrade: reason != Some(Superseded) };
            lifecycle::certificates::lineages::publish(
                transaction,
                LineageChange::Exemption(tenant, subject, Some(exemption)),
            )?;
        }
    }
    Ok(())
}
