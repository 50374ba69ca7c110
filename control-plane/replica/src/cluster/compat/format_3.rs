//! The behavior of a replica that waits for format 3.

use revoq_credentials::Feature;

use crate::state::CredentialState;

impl CredentialState {
    /// Whether background tasks may enable their features. They follow the migration, which waits for the broker
    /// nodes to be upgraded.
    pub fn allows_automatic_features(&self) -> bool {
        self.is_in_use(Feature::DurableRevocation)
    }

    /// Whether links and overlaps are indexed, and linking has a queue.
    pub(crate) fn has_link_indexes(&self) -> bool {
        self.is_in_use(Feature::DurableRevocation)
    }

    /// Whether every replica can decode `FenceEnd::Exited`.
    pub(crate) fn stores_exits(&self) -> bool {
        self.is_in_use(Feature::DurableRevocation)
    }
}
