//! Draining and rebalancing of broker nodes.

use std::time::Duration;

use revoq_credentials::settings::format_duration;
use revoq_credentials::{Change, Drained, Node, NodeKind, NodeName, ObjectKind, Rebalance, Refusal};

use crate::cluster::{keys, query};
use crate::error::Error;
use crate::limits::{DRAIN_DURATION_MS_MAX, DRAINED_MAX};
use crate::transaction::{CommandTransaction, OperationResult, check_limit};

/// Starts a drain, or stops it if there is no duration.
pub(crate) fn set(
    transaction: &mut CommandTransaction<'_>,
    node: &NodeName,
    duration_ms: Option<u64>,
) -> Result<OperationResult, Error> {
    match duration_ms {
        Some(duration_ms) => drain(transaction, node, duration_ms),
        None => undrain(transaction, node),
    }
}

/// Drains the nodes with a name. Repeating the command sets a new duration.
fn drain(
    transaction: &mut CommandTransaction<'_>,
    name: &NodeName,
    duration_ms: u64,
) -> Result<OperationResult, Error> {
    let within = check_duration(duration_ms)?;
    let is_meant = |node: &Node| node.kind == NodeKind::Broker && node.name == *name;
    if !query::nodes(transaction)?.iter().any(is_meant) {
        return Err(Refusal::not_found(ObjectKind::BrokerNode, name).into());
    }
    let drained = query::drained(transaction)?;
    if !drained.iter().any(|other| other.name == *name) {
        let remedy = "undrain those that are gone (`revoqctl cluster status` names them)";
        check_limit("drained_max", drained.len() as u64, DRAINED_MAX as u64, remedy)?;
    }
    let drained = Drained { name: name.clone(), since: transaction.time, duration_ms };
    transaction.put(keys::drained(name), &drained);
    transaction.changes.push(Change::Drained(drained));
    let subject = format!("node {name}");
    let detail = format!("within {within}");
    transaction.audit(subject).detail(detail);
    Ok(OperationResult::one())
}

/// Ends a drain, even if no node has the name any more.
fn undrain(transaction: &mut CommandTransaction<'_>, name: &NodeName) -> Result<OperationResult, Error> {
    transaction.audit(format!("node {name}"));
    let is_drained = transaction.exists(&keys::drained(name))?;
    if is_drained {
        transaction.delete(keys::drained(name));
        transaction.changes.push(Change::Undrained(name.clone()));
    }
    Ok(OperationResult::one_if(is_drained))
}

/// Requests a one-time rebalance. No row changes.
pub(crate) fn rebalance(
    transaction: &mut CommandTransaction<'_>,
    share: u64,
    duration_ms: u64,
) -> Result<OperationResult, Error> {
    let within = check_duration(duration_ms)?;
    transaction.changes.push(Change::Rebalance(Rebalance { share, duration_ms }));
    let detail = format!("to {share} sessions each, within {within}");
    transaction.audit("broker nodes".to_owned()).detail(detail);
    Ok(OperationResult::one())
}

/// Checks a duration against the limit and formats it for display.
fn check_duration(ms: u64) -> Result<String, Refusal> {
    let [asked, most] = [ms, DRAIN_DURATION_MS_MAX].map(|ms| format_duration(Duration::from_millis(ms)));
    if ms > DRAIN_DURATION_MS_MAX {
        return Err(Refusal::invalid("duration", &asked, format!("give at most {most}")));
    }
    Ok(asked)
}
