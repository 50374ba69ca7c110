//! Limits that broker nodes and replicas have in common. Sans-IO: times are milliseconds on the caller's clock.
//!
//! - [`Pool`] is the rule by which tenants share a resource. [`Ledger`] counts what each holds, and [`FairSemaphore`] lets
//!   them wait for more.
//! - [`RateLimiter`] paces work.
//! - [`Backoff`] spaces the attempts after a failure.

mod backoff;
mod ledger;
mod rate;
mod semaphore;
mod share;

pub use backoff::Backoff;
pub use ledger::Ledger;
pub use rate::{Rate, RateLimiter};
pub use semaphore::{FairSemaphore, Permit};
pub use share::{Pool, Tenancy};
