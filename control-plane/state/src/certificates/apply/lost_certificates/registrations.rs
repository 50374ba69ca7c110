//! External certificates whose registration a recovery may have lost.
//!
//! A first-use rule cannot tell such a certificate from one that was never presented, so it treats every
//! certificate that predates the recovery as lost.

use std::collections::BTreeSet;

use revoq_credentials::lineage::HistoryGap;
use revoq_credentials::{Certificate, Millis, Taken, Transition};
use revoq_rows::{ReadError, Reader};

use super::past_rules::{self, PAST_RULES_MAX};
use super::pending;
use crate::apply::transaction::CommandTransaction;
use crate::certificates::command::NewCertificate;
use crate::cluster::epoch::{self, USED_UNCONFIRMED};
use crate::query::lineages::gaps;
use crate::{keys, query};

/// The first gap in which a certificate may have been registered, and the earliest time of that.
fn earliest(reader: &dyn Reader, not_before: Millis) -> Result<Option<(Millis, HistoryGap)>, ReadError> {
    let mut all = gaps(reader)?;
    // A replayed registration precedes the recovery that replays it.
    if !all.is_empty() && query::restored(reader)?.is_some() {
        all.pop();
    }
    let gap = all.into_iter().find(|gap| not_before <= gap.until.max(gap.from));
    Ok(gap.map(|gap| (not_before.max(gap.from.min(gap.until)), gap)))
}

/// The reason to reject the first use of a certificate, if a denial that is still in force may have selected its lost
/// registration. That denial may have used the name or the labels that another rule derives.
pub(crate) fn objection(
    reader: &dyn Reader,
    new: &NewCertificate,
    taken: &Taken,
) -> Result<Option<String>, ReadError> {
    let Some((registered, gap)) = earliest(reader, new.not_before)? else { return Ok(None) };
    let Some(rules) = past_rules::of_certificate(reader, new)? else {
        return Ok(Some(format!("more than {PAST_RULES_MAX} sets of templates have been replaced since")));
    };
    let denied = || Ok(Some("a later denial may have selected its lost registration".to_owned()));
    let mut identities = BTreeSet::from_iter(rules.iter().filter_map(|rule| rule.describe(&new.der).ok()));
    identities.insert((new.device.clone(), taken.labels.clone()));
    for (name, mut labels) in identities {
        if let Some(device) = query::device(reader, &new.tenant, &name)? {
            if name != new.device && device.status.state.is_denied() {
                return denied();
            }
            // A denial by label finds a device that survived by the labels that it has.
            if device.created < gap.from {
                labels.clear();
            }
        }
        let lost =
            NewCertificate { device: name, taken: Some(Taken { labels, ..taken.clone() }), ..new.clone() };
        let missed = pending::transitions(reader, &lost, (registered, Some(gap)), false)?;
        if missed.last() == Some(&Transition::Suspend)
            || missed
                .iter()
                .any(|transition| matches!(transition, Transition::Revoke(_) | Transition::Delete))
        {
            return denied();
        }
    }
    Ok(None)
}

/// Backdates a certificate that a rule accepts without approval, so that a denial by time selects it whenever it
/// would have selected the lost registration.
pub(crate) fn backdate(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
    certificate: &mut Certificate,
) -> Result<(), ReadError> {
    if new.taken.as_ref().is_some_and(|taken| !taken.needs_approval)
        && query::derives_denials(transaction)?
        && let Some((registered, _)) = earliest(transaction, certificate.not_before)?
    {
        certificate.issued = certificate.issued.min(registered);
        note_use_of_rule(transaction, certificate)?;
    }
    Ok(())
}

/// Finds a certificate that a rule has registered between a recovery and the migration to format 4.
pub(crate) fn migrate(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    let Certificate { tenant, device, authority, not_before, issued, .. } = certificate;
    if earliest(transaction, *not_before)?.is_some_and(|(_, gap)| gap.until <= *issued)
        && query::device(transaction, tenant, device)?.is_some_and(|device| device.made_by == *authority)
    {
        note_use_of_rule(transaction, certificate)?;
    }
    Ok(())
}

/// Keeps an unconfirmed rule [in doubt](epoch::unconfirmed_rules), even if it ends.
fn note_use_of_rule(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    let Some(authority) = &certificate.authority else { return Ok(()) };
    if epoch::predates_recovery(transaction, &certificate.tenant, authority)? {
        transaction.put(keys::confirmed_rule(&certificate.tenant, authority), &USED_UNCONFIRMED);
    }
    Ok(())
}
