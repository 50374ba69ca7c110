//! The `events` setting, for the cluster and for each tenant.
//!
//! Broker nodes do not need it. The leader of the message log reads it and commits it to its own log.

use std::collections::BTreeMap;

use super::{OFF, ON};

/// Returns a value as text.
pub fn show(is_enabled: bool) -> &'static str {
    if is_enabled { ON } else { OFF }
}

/// All values that are set, by tenant name. The cluster's value has an empty name. Each is the number of the
/// audit entry that enabled events, or `None` if they are disabled.
pub type EventSettings = BTreeMap<String, Option<u64>>;
