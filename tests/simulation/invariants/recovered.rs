//! After the disruptions stop, the cluster recovers: every broker has a fresh lease, every view is at the
//! latest revision, every fence completes, a new change succeeds, and a permitted device can connect and
//! publish on every broker.

use revoq_lease::Permitted;

use crate::oracle::Scene;

/// Describes the first thing that has not recovered yet, or returns `None` if the cluster has recovered.
/// `waiting` is the number of administrators that are waiting for a response.
pub(crate) fn unrecovered(scene: &Scene<'_>, waiting: usize) -> Option<String> {
    let last = scene.truth.last();
    let leads = scene.replicas.iter().filter(|replica| replica.leads()).count();
    if leads != 1 {
        return Some(format!("there are {leads} leaders"));
    }
    for replica in scene.replicas {
        if replica.machine.at.index != last {
            return Some(format!(
                "replica {} is at revision {} of {last}",
                replica.seat, replica.machine.at.index
            ));
        }
    }
    for broker in scene.brokers {
        let permitted = broker.permitted(scene.now);
        if permitted != Permitted::Fresh {
            return Some(format!("broker {} is {permitted:?}", broker.seat));
        }
        if broker.view != scene.truth.latest().view {
            return Some(format!(
                "the view of broker {} is at revision {} of {last}",
                broker.seat,
                broker.view.revision()
            ));
        }
    }
    let fences: usize = scene.replicas.iter().map(|replica| replica.keeper.fences.len()).sum();
    (fences > 0 || waiting > 0).then(|| format!("{fences} fences and {waiting} requests are pending"))
}
