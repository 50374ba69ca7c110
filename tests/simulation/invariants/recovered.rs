//! After the disruptions stop, the cluster recovers: every broker has a fresh lease, every view is at the
//! latest revision, every fence completes, a new change succeeds, and a permitted device can connect and
//! publish on every broker.

use revoq_lease::LeaseState;

use crate::oracle::InvariantContext;

/// Describes the first thing that has not recovered yet, or returns `None` if the cluster has recovered.
/// `waiting` is the number of administrators that are waiting for a response.
pub(crate) fn unrecovered(context: &InvariantContext<'_>, waiting: usize) -> Option<String> {
    let last = context.reference.last();
    let leads = context.replicas.iter().filter(|replica| replica.is_leader()).count();
    if leads != 1 {
        return Some(format!("there are {leads} leaders"));
    }
    for replica in context.replicas {
        if replica.machine.at.index != last {
            return Some(format!(
                "replica {} is at revision {} of {last}",
                replica.slot, replica.machine.at.index
            ));
        }
    }
    for broker in context.brokers {
        let permitted = broker.lease_state(context.now);
        if permitted != LeaseState::Fresh {
            return Some(format!("broker {} is {permitted:?}", broker.slot));
        }
        if broker.view != context.reference.latest().view {
            return Some(format!(
                "the view of broker {} is at revision {} of {last}",
                broker.slot,
                broker.view.revision()
            ));
        }
    }
    let fences: usize = context.replicas.iter().map(|replica| replica.keeper.fences.len()).sum();
    (fences > 0 || waiting > 0).then(|| format!("{fences} fences and {waiting} requests are pending"))
}
