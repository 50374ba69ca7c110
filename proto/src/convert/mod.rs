//! Conversions between domain types and protobuf messages.
//!
//! Converting to protobuf uses `From` and cannot fail. Converting from protobuf (`TryFrom`, and the functions
//! in [`values`]) is strict: an unknown, empty or out-of-range value is rejected with the field, the value
//! and a remedy.
//!
//! Ticket keys are a special case. Domain types hold them sealed, brokers receive them unsealed, and
//! administrators never receive them: [`event_for_broker`] takes a function that unseals them, and
//! [`event_for_administrator`] omits them. On a broker,
//! [`Change::TicketKeys`](revoq_credentials::Change::TicketKeys) holds the encoded
//! [`v1::TicketKeys`](crate::v1::TicketKeys).
mod bridge;
mod error;
mod event;
mod expiry;
mod first_use;
mod issuer_hold;
mod lineage;
pub mod policies;
mod records;
#[cfg(test)]
mod records_tests;
mod selector;
pub mod values;

pub use error::ConvertError;
pub use event::{change_for_broker, event_for_administrator, event_for_broker};
pub use values::{labels, parse, parse_optional, transition};
