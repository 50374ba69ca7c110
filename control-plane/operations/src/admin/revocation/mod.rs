//! Suspension, revocation and deletion, and their effects on credentials and sessions.

mod affected_sessions;
mod device_filter;
mod discarded_sessions;
pub(super) mod effective_state;
mod events;
mod explain;
mod fences;
mod first_use;
mod origins;
mod parts;
mod ranges;
pub(super) mod repeats;
pub(super) mod successors;
mod suspensions;
pub(super) mod threshold;
pub(super) mod transitions;
