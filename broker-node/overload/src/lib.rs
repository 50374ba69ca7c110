//! Admission control: decides which new connections a broker node serves next, so that it completes as many
//! under overload as at its best pace. Sans-IO. Times are milliseconds on a monotonic clock.
//!
//! ```text
//!  ClientHello ─▶ start queue ─▶ TLS, CONNECT ─▶ credential check ─▶ claim queue ─▶ claim ─▶ CONNACK
//!                      ▲              │                 │                 │
//!                      └────────── waits while any is congested ──────────┘
//! ```
//!
//! A connection counts only while it waits for the server or a congested network, so a slow client delays no other.

mod control;
mod handshakes;
mod queue;
mod rejected;
mod window;

pub use control::{AdmissionControl, Bottleneck, Decision, Step, Ticket};
pub use handshakes::Handshake;
pub use queue::{WAIT_MAX_MS, WAITING_MAX};
pub use window::Window;
