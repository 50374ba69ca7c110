//! Single sign-on for the console: the identity provider, the roles of its groups, and the sessions.
//!
//! A session never outlives its mapping or its provider, because the command that removes either deletes it.

pub(crate) mod apply;
mod command;
pub(crate) mod keys;
pub(crate) mod query;
mod rows;

pub use command::SsoStep;
pub use rows::{SsoEndpoints, SsoMapping, SsoPerson, SsoProvider, SsoSession};

/// The maximum number of group mappings for single sign-on in a cluster.
pub const SSO_MAPPINGS_MAX: u64 = 4_096; // limit: cluster
/// The maximum number of sessions of single sign-on in a cluster. The tenant with the most makes room for
/// others. Sign-in links have their own limit.
pub const SSO_SESSIONS_MAX: u64 = 1_000; // limit: cluster
/// The maximum number of sessions of one person. A further sign-in ends the least recently used one.
pub const SSO_SESSIONS_PER_PERSON_MAX: usize = 8; // limit: sso
/// The maximum length of a group, a subject, a client ID, a claim's name, or all scopes together.
pub const SSO_TEXT_BYTES_MAX: usize = 512; // limit: sso
/// The maximum length of a person's name, which must fit in the actor of an audit entry.
pub const SSO_NAME_BYTES_MAX: usize = 250; // limit: sso
