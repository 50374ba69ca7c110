//! The credentials that a device sends in CONNECT: passwords, tokens and JWTs.

mod command;
mod jwt_step;
mod key_history;
pub(crate) mod keys;
pub(crate) mod query;
pub(crate) mod revocation_filter;
mod rows;

pub use command::{NewPassword, NewToken};
pub use jwt_step::{JwtStep, subject};
pub use key_history::JwtKeyHistory;
pub use rows::{BridgeDevice, RevokedJwt};
