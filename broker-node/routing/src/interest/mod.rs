//! Interest: which broker nodes need the messages on which topics.
//!
//! Each node counts its clients' subscriptions in an [`OwnInterest`] and sends the resulting
//! [`InterestNotice`]s to its peers. Each peer applies them to its [`PeerInterest`], which determines the
//! nodes that a message is forwarded to. A false positive is harmless, because the receiving node matches the
//! message again against its own [`SubscriptionTable`](crate::SubscriptionTable). A false negative would lose
//! the message.
//!
//! **Filters are exchanged as hashes.** A tenant may have a million filters, but they have few distinct
//! [`FilterShape`]s. A shape is the number of levels, the positions of `+`, and whether the filter ends with
//! `#`. To match a topic, a node goes through the tenant's shapes, hashes the topic levels at the literal
//! positions of each, and looks up the hash. It stores no filter text and traverses no trie.
//!
//! **Limits.** Filters that a peer announces beyond a limit are counted but not stored. The peer then
//! receives every message of that tenant until it has withdrawn the excess filters.

mod groups;
mod index;
mod notice;
mod overlap;
mod own;
mod peers;
mod sets;
mod shape;
mod split_map;

pub use groups::{SharedGroup, SharedGroupMemberCounts};
pub use index::{SHAPES_MAX, TENANTS_MAX};
pub use notice::{InterestNotice, QosClasses};
pub use overlap::{GROUPS_PER_TOPIC_MAX, NewGroups};
pub use own::OwnInterest;
pub use peers::PeerInterest;
pub use shape::{FilterKey, FilterShape};
