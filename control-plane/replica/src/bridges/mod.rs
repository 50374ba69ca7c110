//! The configuration, status and sockets of bridges. The leader of the message log runs them.

mod config;
pub(crate) mod dial;
mod status;

pub use config::configure;
pub use status::{BridgeState, BridgeStatus};
pub(crate) use status::{loop_mark, pause_reason, subscription_id};
