//! Removes the precautions of a recovery that has lost nothing.

use minicbor::{Decode, Encode};
use revoq_credentials::{CrlSourceName, NodeFence, NodeFencing, Refusal, TenantName};
use revoq_rows::ReadError;

use super::lost_certificates;
use crate::error::Error;
use crate::recovery::epoch::Epoch;
use crate::recovery::{epoch, keys, query};
use crate::revocation::query::crls;
use crate::transaction::CommandTransaction;
use crate::{cluster, format, lifecycle, read};

/// The state that the latest recovery has replaced as a precaution.
#[derive(Encode, Decode)]
struct BeforeRecovery {
    #[n(0)]
    fences: Vec<NodeFence>,
    /// The sources that awaited no CRL.
    #[n(1)]
    crl_sources: Vec<(TenantName, CrlSourceName)>,
}

/// Saves that state as an epoch begins.
pub(super) fn save(transaction: &mut CommandTransaction<'_>) -> Result<(), ReadError> {
    if format::has_format_5(transaction)? {
        let sources = crls::sources(transaction, None)?.into_iter();
        let crl_sources = sources.filter(|of| of.awaited.is_none()).map(|of| (of.tenant, of.name)).collect();
        let fences = cluster::query::node_fences(transaction)?;
        transaction.put(keys::before_recovery(), &BeforeRecovery { fences, crl_sources });
    }
    Ok(())
}

/// Opens the cluster, and returns the detail for the audit log. The epoch remains, because revisions have jumped.
pub(super) fn open(transaction: &mut CommandTransaction<'_>) -> Result<String, Error> {
    let is_closed = query::restored(transaction)?.is_some();
    let epoch = epoch::current(transaction)?.filter(|epoch| is_closed || epoch.lost_log.is_some());
    let epoch =
        epoch.ok_or_else(|| Refusal::precondition("the cluster", "is already open", "nothing changed"))?;
    let Epoch { first, kept, .. } = epoch;
    transaction.delete(keys::restored());
    transaction.put(keys::epoch(first), &Epoch { lost_log: None, ..epoch });
    lost_certificates::remove_gap(transaction, first)?;
    if let Some(BeforeRecovery { fences, crl_sources }) = read::row(transaction, &keys::before_recovery())? {
        for row in cluster::query::node_fences(transaction)? {
            // A node whose row has changed since may have obtained a lease.
            if (&row.state, row.revision) == (&NodeFencing::Pending, first) {
                match fences.binary_search_by_key(&row.node, |before| before.node) {
                    Ok(index) => transaction.put(cluster::keys::node_fence(row.node), &fences[index]),
                    Err(_) => transaction.delete(cluster::keys::node_fence(row.node)),
                }
            }
        }
        for (tenant, name) in crl_sources {
            lifecycle::revocation::crls::cancel_reload(transaction, &tenant, &name)?;
        }
    }
    Ok(format!("declared that nothing was lost after revision {kept}"))
}
