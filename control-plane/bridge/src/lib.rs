//! The MQTT client of a bridge. It does no I/O, and its times are Unix milliseconds.
//!
//! ```text
//!   queue, retained messages ── Page ──▶ outbound window ── PUBLISH ──▶ peer
//!          broker node ◀── PUBLISH, in a tunnel ── inbound window ◀── PUBLISH ──┘
//! ```
//!
//! A [`Link`] lasts for one connection to the peer. It records its work in a [`ProgressTracker`], from which the
//! next link continues, on any replica.

mod connection;
mod echoes;
mod inbound;
mod link;
mod mapping;
mod outbound;
mod pacer;
mod page;
mod progress;
mod refusals;
mod subscriptions;
mod text;
mod window;

pub use connection::Side;
pub use link::{Link, LinkConfig};
pub use page::{Page, PageRequest};
pub use progress::{ProgressTracker, Report};
