//! Queries and orders to the broker nodes, through the replicas that serve them.

pub mod gather;
mod inquiries;
pub mod load;
pub mod sessions;
pub mod topics;

use std::sync::Arc;

use crate::fence::Fencing;
use crate::state::CredentialState;
use crate::tasks::Tasks;

/// Reaches every broker node of the cluster.
pub struct BrokerNodes {
    pub state: Arc<CredentialState>,
    pub fencing: Arc<Fencing>,
    pub load: Arc<load::ShedLoad>,
    pub tasks: Tasks,
    inquiries: inquiries::InquiryStreams,
    relays: topics::Relays,
    open_requests: topics::OpenRequests,
}

impl BrokerNodes {
    pub(crate) fn new(state: Arc<CredentialState>, fencing: Arc<Fencing>, tasks: Tasks) -> BrokerNodes {
        BrokerNodes {
            load: Arc::new(load::ShedLoad::new(state.clone())),
            open_requests: topics::OpenRequests::new(state.counts.clone()),
            state,
            fencing,
            tasks,
            inquiries: Default::default(),
            relays: Default::default(),
        }
    }
}
