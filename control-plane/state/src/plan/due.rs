//! The commands that the use of a successor, or the age of a CRL, makes due.

use revoq_credentials::{Certificate, Fingerprint, Millis};
use revoq_rows::{ReadError, Reader};

use crate::certificates::query::renewals::{requested_by, succession};
use crate::certificates::query::row_by_id;
use crate::certificates::renewal::{RenewalCommand, Succession};
use crate::command::Operation;
use crate::keys::table;
use crate::read::{row, rows};
use crate::revocation::crl::{CrlSource, CrlStep};
use crate::revocation::query::crls::sources;
use crate::{certificates, recovery, revocation};

/// The commands that are due because a certificate has authenticated. They supersede its predecessor, and
/// the other successors of that predecessor.
pub fn supersessions(reader: &dyn Reader, used: &Fingerprint) -> Result<Vec<Operation>, ReadError> {
    let mut due = Vec::new();
    if let Some(successor) = row(reader, &certificates::keys::certificate_fingerprint(used))?
        && let Some(Succession { predecessor, .. }) = succession(reader, &successor)?
        && revocation::query::denied(reader, used)?.is_none()
        && recovery::query::restored(reader)?.is_none()
    {
        for certificate in requested_by(reader, &predecessor)?.into_iter().chain([predecessor]) {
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
    Ok(certificate.status.state.is_denied()
        || revocation::query::denied(reader, &certificate.fingerprint)?.is_some())
}

/// The commands that the leader should propose now: changes of lockouts, and one step of a sweep.
pub fn due_operations(reader: &dyn Reader, now: Millis) -> Result<Vec<Operation>, ReadError> {
    let due = sources(reader, None)?.into_iter().filter(|one| one.is_locked_out != one.is_lockout_due(now));
    let lockouts = due.map(|source| CrlStep::UpdateLockout {}.on(&source.tenant, &source.name));
    let removed = rows::<CrlSource>(reader, table(revocation::keys::REMOVED_CRL_SOURCES), 1)?.pop();
    let sweep = removed.map(|source| CrlStep::Sweep { id: source.id }.on(&source.tenant, &source.name));
    Ok(lockouts.chain(sweep).collect())
}
