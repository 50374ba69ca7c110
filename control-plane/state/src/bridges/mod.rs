//! The configuration of bridges. Their queues and their progress are in the message log.

mod command;
pub(crate) mod keys;
pub(crate) mod query;
mod rows;

pub use command::{BridgeOperation, BridgeStep};
pub use rows::{Bridge, BridgeAddress, BridgeConfig, BridgeProtocol};
