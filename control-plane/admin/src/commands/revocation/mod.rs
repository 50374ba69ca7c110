//! Changing the state of credentials, and watching those changes.

pub(crate) mod suspensions;
pub(crate) mod threshold;
pub mod transition;
pub mod watch;
