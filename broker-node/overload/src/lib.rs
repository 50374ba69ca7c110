//! Admission control: decides which new connections a broker node serves next, so that it completes as many
//! under overload as at its best pace. Sans-IO. Times are milliseconds on a monotonic clock.
//!
//! ```text
//!  ClientHello ─▶ start queue ─▶ TLS, CONNECT ─▶ lookup queues ─▶ password hash ─▶ claim queue ─▶ CONNACK
//!                      ▲                              │                │               │
//!                      └───────── in a storm, waits while any is congested ────────────┘
//! ```
//!
//! A client waits only in the queues of the resources that it needs, and tenants share each queue fairly.
//!
//! [`RunQueue`] divides CPU time among tenants, and [`RateQuota`] paces the messages of a tenant that has a rate quota.

mod control;
mod gathering;
mod handshakes;
mod queue;
mod quota;
mod rejected;
mod run_queue;
mod window;

pub use control::{AdmissionControl, Bottleneck, Decision, Request, Step, Ticket};
pub use handshakes::Handshake;
pub use queue::{FairQueue, Place, STALL_MAX_MS, Share, WAIT_MAX_MS, WAITING_MAX};
pub use quota::{QUOTA_TICK_MS, RateQuota, Rates, Traffic, TurnsTaken};
pub use run_queue::{Lane, Priority, RunQueue};
pub use window::Window;
