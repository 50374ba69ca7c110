//! The publish budgets of devices. Each is shared by the device's connections to this node, and outlasts them.

use std::sync::Arc;

use revoq_credentials::policy::ClientLimits;
use revoq_overload::Share;
use revoq_proto::diagnostics::ClientKey;
use revoq_session::PublishBudget;

use crate::cache::SharedCache;

/// The maximum number of devices whose `limit messages` and `limit bytes` budgets a broker node remembers. Beyond
/// that, a device that has not connected recently gets a full budget with its next connection.
const BUDGETS_MAX: usize = 131_072; // limit: client-input

pub(crate) struct DeviceBudgets(SharedCache<Arc<PublishBudget>, ClientKey>);

impl DeviceBudgets {
    pub(super) fn new() -> DeviceBudgets {
        DeviceBudgets(SharedCache::new(BUDGETS_MAX))
    }

    /// Returns a client's budget, or `None` if it has no rates. A change of its rates starts a full budget.
    ///
    /// Without a `device`, the budget is not remembered, because anyone can make up client IDs.
    pub(crate) fn find(
        &self,
        share: Share,
        device: Option<ClientKey>,
        limits: &ClientLimits,
    ) -> Option<Arc<PublishBudget>> {
        let rates = [limits.messages_per_s, limits.bytes_per_s];
        if rates == [None, None] {
            return None;
        }
        let full = || Arc::new(PublishBudget::new(rates));
        let Some(key) = device else { return Some(full()) };
        Some(self.0.update_for(share, key, |budget| {
            if budget.rates() != rates {
                *budget = full();
            }
            budget.clone()
        }))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::Policy;

    use super::*;

    fn limits(text: &str) -> ClientLimits {
        ClientLimits::of([&Policy::parse("p".parse().expect("a name"), text).expect("a policy")])
    }

    #[test]
    fn a_device_keeps_its_budget_until_its_rates_change_or_the_cache_is_full() {
        let budgets = DeviceBudgets::new();
        let slow = limits("limit bytes 1kB/s");
        let key = |number: usize| Some(ClientKey((number as u128).to_le_bytes()));
        let find = |device, limits: &ClientLimits| {
            budgets.find(Share::of("a"), device, limits).expect("it has a rate")
        };
        assert!(budgets.find(Share::of("a"), key(0), &limits("limit connections 1")).is_none());
        assert!(!Arc::ptr_eq(&find(None, &slow), &find(None, &slow)));
        assert_eq!(budgets.len(), 0);
        let first = find(key(0), &slow);
        assert!(Arc::ptr_eq(&first, &find(key(0), &slow)));
        assert_eq!(find(key(0), &limits("limit messages 5/s")).rates(), [Some(5), None]);
        for number in 0..2 * BUDGETS_MAX {
            find(key(number), &slow);
        }
        assert_eq!(budgets.len(), BUDGETS_MAX);
    }
}
