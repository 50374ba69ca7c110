//! A broker node's copy of the filters that persistent sessions subscribe to.

use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(in super::super) struct InterestTable {
    /// Pairs of tenant and filter.
    pub(in super::super) known: BTreeSet<(String, String)>,
    /// The filters that the leader has announced so far on a new stream.
    incoming: Option<BTreeSet<(String, String)>>,
}

impl InterestTable {
    /// Starts a full announcement, which replaces the table once it is complete.
    pub(super) fn begin(&mut self) {
        self.incoming = Some(BTreeSet::new());
    }

    pub(super) fn change(&mut self, tenant: &str, filter: &str, is_wanted: bool) {
        let set = self.incoming.as_mut().unwrap_or(&mut self.known);
        let key = (tenant.to_owned(), filter.to_owned());
        if is_wanted {
            set.insert(key);
        } else {
            set.remove(&key);
        }
    }

    /// Completes the announcement.
    pub(super) fn complete(&mut self) {
        if let Some(incoming) = self.incoming.take() {
            self.known = incoming;
        }
    }

    /// Returns whether a persistent session subscribes to the topic. No filter here has wildcards.
    pub(super) fn has_subscriber(&self, tenant: &str, topic: &str) -> bool {
        self.known.contains(&(tenant.to_owned(), topic.to_owned()))
    }
}
