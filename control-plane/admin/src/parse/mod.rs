//! Parsers for command-line values.
mod label;
mod number;
mod selector;
mod time;

pub use label::{label, label_or_key, label_template};
pub use number::number;
pub use revoq_api::view::{CommandTarget, IssuerName};
pub use revoq_credentials::settings::duration::parse as duration;
pub use selector::{certificate, issuer, reason};
pub use time::{clock, future_time, instant, lifetime};
