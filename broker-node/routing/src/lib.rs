//! Topic matching for subscriptions, retained messages and other broker nodes.
//!
//! - [`SubscriptionTable`] finds the subscriptions that match a topic.
//! - [`SharedSubscriptions`] selects the member of each shared subscription that receives a message.
//! - [`RetainedTrie`] finds the retained messages that match a filter, page by page.
//! - [`PeerInterest`] finds the other broker nodes that need a message.
//!
//! [`SubscriptionTable`] keeps filters without wildcards, which most devices use, in a hash table and finds
//! them with one lookup. It keeps wildcard filters in a trie of topic levels. Neither is traversed
//! recursively, so a deep filter cannot overflow the stack, and both release memory when filters are removed.

mod exact;
mod hash;
mod interest;
mod level;
mod retained;
mod shared;
mod strategy;
mod table;
mod targets;
mod trie;

pub use hash::HashSeeds;
pub use interest::{
    FilterKey, FilterShape, GROUPS_PER_TOPIC_MAX, InterestNotice, NewGroups, OwnInterest, PeerInterest,
    QosClasses, SHAPES_MAX, SharedGroup, SharedGroupMemberCounts, TENANTS_MAX,
};
pub use retained::{RETAINED_LEVELS_MAX, RetainedTrie};
pub use shared::SharedSubscriptions;
pub use strategy::{MemberSelectionInput, SharedSubscriptionStrategy, stable_hash};
pub use table::SubscriptionTable;
