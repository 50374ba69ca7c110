//! Finds the administrator or node that a client certificate belongs to.

use revoq_api::AuthenticatedCaller;
use revoq_credentials::records::node_fence::UNKNOWN_BROKERS;
use revoq_credentials::{AuditEntry, Millis, NodeKind};
use revoq_pki::PeerCertificate;
use revoq_rows::{ReadError, Reader};
use revoq_state::query;
use revoq_state::recovery::epoch;

/// An unknown replica is presumed to have just joined, unless the newest applied audit entry was written more
/// than this many milliseconds after the replica's certificate was issued.
const RECENT_JOIN_MS: u64 = 60_000;

/// The number of audit entries per read when searching for a join.
const JOIN_PAGE: u64 = 256;

const JOIN_PAGES_MAX: usize = 16;

pub(super) fn administrator(
    reader: &dyn Reader,
    peer: &PeerCertificate,
) -> Result<Option<AuthenticatedCaller>, ReadError> {
    let row = query::administrator_by_fingerprint(reader, &peer.fingerprint)?;
    let row = row.filter(|row| row.shows.is_none());
    Ok(row.map(AuthenticatedCaller::from))
}

pub(super) fn node(
    reader: &dyn Reader,
    peer: &PeerCertificate,
    kind: NodeKind,
) -> Result<Option<AuthenticatedCaller>, ReadError> {
    let row = query::node_by_fingerprint(reader, &peer.fingerprint)?.filter(|row| row.kind == kind);
    Ok(row.map(|row| match kind {
        NodeKind::Broker => AuthenticatedCaller::Broker { node: row.id, name: row.name },
        NodeKind::Replica => AuthenticatedCaller::Replica { name: row.name.to_string(), requested: None },
    }))
}

/// Identifies a replica. Replicas update each other, so an unknown caller may have newer state than this
/// replica. The caller is rejected only if the local state is newer than the caller's certificate.
pub(super) fn replica(
    reader: &dyn Reader,
    peer: &PeerCertificate,
) -> Result<Option<AuthenticatedCaller>, ReadError> {
    if let Some(caller) = node(reader, peer, NodeKind::Replica)? {
        return Ok(Some(caller));
    }
    let issued = peer.not_before.plus(revoq_pki::signer::BACKDATED_MS);
    let may_be_new =
        newest_entry(reader)? <= issued.plus(RECENT_JOIN_MS) && !has_joined(reader, peer, issued)?;
    Ok(may_be_new.then(|| AuthenticatedCaller::Replica { name: peer.name.clone(), requested: None }))
}

/// Identifies a broker node that joined in the history that an unfinished recovery lost.
pub(super) fn lost_broker(
    reader: &dyn Reader,
    peer: &PeerCertificate,
) -> Result<Option<AuthenticatedCaller>, ReadError> {
    let is_awaited = epoch::awaits_unknown_brokers(reader)?;
    let Some(epoch) = epoch::current(reader)?
        .filter(|epoch| epoch.lost_log.is_some() || (epoch.archive.is_some() && is_awaited))
    else {
        return Ok(None);
    };
    let issued = peer.not_before.plus(revoq_pki::signer::BACKDATED_MS);
    let last_kept = query::audit(reader, epoch.last_entry.saturating_sub(1), 1)?.pop();
    let is_lost = last_kept.is_some_and(|entry| entry.time <= issued.plus(RECENT_JOIN_MS))
        && epoch::may_have_lasted(reader, issued)?
        && !has_joined(reader, peer, issued)?;
    Ok(peer
        .name
        .parse()
        .ok()
        .filter(|_| is_lost)
        .map(|name| AuthenticatedCaller::Broker { node: UNKNOWN_BROKERS, name }))
}

/// Returns the time of the newest applied audit entry.
fn newest_entry(reader: &dyn Reader) -> Result<Millis, ReadError> {
    let Some(head) = query::audit_head(reader)? else { return Ok(Millis(0)) };
    Ok(query::audit(reader, head.number - 1, 1)?.first().map_or(Millis(0), |entry| entry.time))
}

/// Whether the replica's join has been applied here. If it has and the replica is unknown, the replica has
/// since been removed. Searches the audit entries written since its certificate was issued, allowing for
/// clock skew.
fn has_joined(reader: &dyn Reader, peer: &PeerCertificate, issued: Millis) -> Result<bool, ReadError> {
    let Some(head) = query::audit_head(reader)? else { return Ok(false) };
    let mut end = head.number;
    for _ in 0..JOIN_PAGES_MAX {
        let after = end.saturating_sub(JOIN_PAGE);
        let entries = query::audit(reader, after, usize::try_from(end - after).unwrap_or(usize::MAX))?;
        let joined = |entry: &AuditEntry| {
            (entry.outcome == "ok" && query::audit_target(entry).node_certificate == Some(peer.fingerprint))
                // The first replica never joined. A later replica with the same name has a later certificate.
                || (entry.time >= issued && query::is_bootstrap_by(entry, &peer.name))
        };
        if entries.iter().any(joined) {
            return Ok(true);
        }
        let older = entries.first().is_none_or(|entry| entry.time.plus(RECENT_JOIN_MS) < issued);
        if older || after == 0 {
            return Ok(false);
        }
        end = after;
    }
    // Too many entries to search. The replica is accepted once its row is known here.
    Ok(true)
}
