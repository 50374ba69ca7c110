//! The `events` setting, for the cluster and for each tenant.
//!
//! Broker nodes do not need it. The leader of the message log reads it and commits it to its own log.

use std::collections::BTreeMap;

/// The key.
pub const KEY: &str = "events";
/// The value that enables events.
pub const ON: &str = "on";
/// The value that disables events, which is the default.
pub const OFF: &str = "off";
/// A description of the setting and its values.
pub const DESCRIPTION: &str = "Whether presence, credential and fence events are published under \
                               $revoq/events/: on or off. A client receives them only if a policy allows it.";

/// Returns a value as text.
pub fn show(is_enabled: bool) -> &'static str {
    if is_enabled { ON } else { OFF }
}

/// All values that are set, by tenant name. The cluster's value has an empty name. Each is the number of the
/// audit entry that enabled events, or `None` if they are disabled.
pub type EventSettings = BTreeMap<String, Option<u64>>;
