//! Restores a cluster from a backup or an archive, and opens it.

use revoq_credentials::records::AuditHead;
use revoq_credentials::{Node, NodeId, NodeKind, Refusal, SealedTicketKeys, audit};

use super::lost_certificates;
use crate::cluster::Seat;
use crate::cluster::apply::{authority, nodes, settings};
use crate::error::Error;
use crate::lifecycle::revocation::crls;
use crate::recovery::rows::{ReplayProgress, RestoreState, RestoredArchive};
use crate::recovery::{apply, keys, query};
use crate::transaction::{CommandTransaction, OperationResult, RevisionTime};
use crate::{cluster, counts};

/// The lost cluster may have assigned node ids after the backup. Skipping this many avoids reusing them.
const NODE_IDS_SKIPPED: u64 = 1_000_000;

/// How the audit entry of an opening begins, in every release.
pub(crate) const OPENING_DETAIL: &str = "devices are let in";

/// Replaces the lost replicas with a single replica. Also replaces the ticket keys, which may have been retired.
pub(crate) fn restore(
    transaction: &mut CommandTransaction<'_>,
    node: &Node,
    seats: &Vec<Seat>,
    ticket_keys: &SealedTicketKeys,
    RevisionTime { revision, time }: RevisionTime,
    archive: Option<RestoredArchive>,
) -> Result<OperationResult, Error> {
    apply::begin_epoch(transaction, revision, None, archive)?;
    for lost in cluster::query::nodes(transaction)?.iter().filter(|node| node.kind == NodeKind::Replica) {
        transaction.delete(cluster::keys::node(lost.id));
        transaction.delete(cluster::keys::node_fingerprint(&lost.fingerprint));
        authority::forget_node(transaction, lost.id)?;
        transaction.count(|counts| counts.nodes -= 1)?;
    }
    // Such a state may be of any age.
    if archive.is_none_or(|archive| archive.is_partial) {
        for token in cluster::query::join_tokens(transaction)? {
            nodes::remove_token(transaction, &token)?;
        }
        crls::await_reload(transaction)?;
    }
    let id = NodeId(counts::counts(transaction)?.last_node.0 + NODE_IDS_SKIPPED);
    nodes::add_node(transaction, &Node { id, ..node.clone() })?;
    transaction.put(cluster::keys::desired_replicas(), seats);
    transaction.delete(cluster::keys::message_log_bootstrap_replica());
    let replayed = crate::audit::query::audit_head(transaction)?
        .unwrap_or(AuditHead { number: 0, hash: audit::GENESIS });
    transaction.put(keys::restored(), &RestoreState { revision, time, replayed, progress: None });
    let digest =
        archive.and_then(|archive| archive.digest).map_or_default(|digest| format!(", digest {digest}"));
    transaction.audit("cluster".to_owned()).detail(format!(
        "from the backup of {time}, revision {revision}{digest}; replica {id} ({})",
        node.name
    ));
    settings::rotate_ticket_keys(transaction, ticket_keys)?;
    Ok(OperationResult { node: Some(id), ..OperationResult::one() })
}

/// Records the last entry of the lost audit log that is in force, and opens the cluster if `is_complete`.
pub(crate) fn advance(
    transaction: &mut CommandTransaction<'_>,
    until: AuditHead,
    is_complete: bool,
    progress: Option<ReplayProgress>,
) -> Result<OperationResult, Error> {
    let restored = expect_restored(transaction)?;
    if !is_complete {
        transaction.put(keys::restored(), &RestoreState { replayed: until, progress, ..restored });
        return Ok(OperationResult { changed: 1, ..OperationResult::default() });
    }
    transaction.delete(keys::restored());
    lost_certificates::note_opening(
        transaction,
        RevisionTime { revision: transaction.revision, time: transaction.time },
    )?;
    transaction
        .audit("cluster".to_owned())
        .detail(format!("{OPENING_DETAIL}; the lost cluster's log is in force up to entry {}", until.number));
    Ok(OperationResult::one())
}

pub(crate) fn expect_restored(transaction: &CommandTransaction<'_>) -> Result<RestoreState, Error> {
    let problem = "does not wait for the audit log of a lost one";
    let refusal = || Refusal::precondition("the cluster", problem, "there is nothing to replay").into();
    query::restored(transaction)?.ok_or_else(refusal)
}
