//! Changing the state of credentials, and watching those changes.

pub mod transition;
pub mod watch;
