//! Suspension, revocation and deletion, and their effects on credentials and sessions.

mod device_filter;
pub(super) mod effective_state;
mod events;
mod explain;
mod fences;
mod first_use;
mod origins;
pub(super) mod repeats;
mod retries;
mod selection;
mod suspensions;
pub(super) mod transitions;
mod unknown_issuers;
