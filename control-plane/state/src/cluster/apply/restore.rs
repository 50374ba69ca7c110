//! Restores a cluster from a backup, and replays later changes.

use revoq_credentials::records::AuditHead;
use revoq_credentials::{Millis, Node, NodeId, NodeKind, Refusal, Revision, SealedTicketKeys, audit};

use super::{nodes, recovery, settings};
use crate::apply::OperationResult;
use crate::apply::transaction::CommandTransaction;
use crate::authorities::apply::first_use;
use crate::certificates::{self, NewCertificate};
use crate::cluster::restored::{ReplayProgress, RestoreState};
use crate::cluster::rows::Seat;
use crate::error::Error;
use crate::revocation::apply::crls;
use crate::{keys, query};

/// The lost cluster may have assigned node ids after the backup. Skipping this many avoids reusing them.
const NODE_IDS_SKIPPED: u64 = 1_000_000;

/// Replaces the lost replicas with a single replica. Also deletes all join tokens, and replaces the ticket keys,
/// which may have been retired.
pub(crate) fn restore(
    transaction: &mut CommandTransaction<'_>,
    node: &Node,
    seats: &Vec<Seat>,
    ticket_keys: &SealedTicketKeys,
    (revision, time): (Revision, Millis),
) -> Result<OperationResult, Error> {
    recovery::begin_epoch(transaction, revision, None)?;
    for lost in query::nodes(transaction)?.iter().filter(|node| node.kind == NodeKind::Replica) {
        transaction.delete(keys::node(lost.id));
        transaction.delete(keys::node_fingerprint(&lost.fingerprint));
        transaction.count(|counts| counts.nodes -= 1)?;
    }
    for token in query::join_tokens(transaction)? {
        nodes::remove_token(transaction, &token)?;
    }
    crls::await_reload(transaction)?;
    let id = NodeId(query::counts(transaction)?.last_node.0 + NODE_IDS_SKIPPED);
    nodes::add_node(transaction, &Node { id, ..node.clone() })?;
    transaction.put(keys::desired_replicas(), seats);
    transaction.delete(keys::message_log_bootstrap_replica());
    let replayed = query::audit_head(transaction)?.unwrap_or(AuditHead { number: 0, hash: audit::GENESIS });
    transaction.put(keys::restored(), &RestoreState { revision, time, replayed, progress: None });
    transaction
        .audit("cluster".to_owned())
        .detail(format!("from the backup of {time}, revision {revision}; replica {id} ({})", node.name));
    settings::rotate_ticket_keys(transaction, ticket_keys)?;
    Ok(OperationResult { node: Some(id), ..OperationResult::one() })
}

/// Adds a certificate that was issued or registered after the backup, from the record of its audit entry.
pub(crate) fn certificate(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
    issued: Millis,
) -> Result<OperationResult, Error> {
    expect_restored(transaction)?;
    certificates::apply::check_fields(new)?;
    certificates::apply::restore(transaction, new, first_use::status(new), issued)
}

/// Records the progress of the audit log replay. Devices are accepted once it is complete.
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
    transaction.audit("cluster".to_owned()).detail(format!(
        "devices are let in; the lost cluster's log is in force up to entry {}",
        until.number
    ));
    Ok(OperationResult::one())
}

pub(crate) fn expect_restored(transaction: &CommandTransaction<'_>) -> Result<RestoreState, Error> {
    let problem = "does not wait for the audit log of a lost one";
    let refusal = || Refusal::precondition("the cluster", problem, "there is nothing to replay").into();
    query::restored(transaction)?.ok_or_else(refusal)
}
