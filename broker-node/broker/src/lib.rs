//! The broker node: what faces devices. It issues no certificates, needs no disk, and holds nothing that may not be lost.
//!
//! ```text
//!             control plane ── events, grants ──▶ watch driver (thread of its own)
//!                   ▲                                │ 1. view  2. sweep  3. acknowledge  4. wake
//!     look-ups,     │                                ▼
//!     certificate   │        ┌── access: view, lease, registry; messages: sessions, router ───┐
//!                   │        │                                                                │
//!   device ── TLS ──┴─▶ listener ─▶ connection task: handshake, CONNECT, register, decide, claim, run, close
//! ```
//!
//! The order of two pairs of steps carries the guarantee. A connection is *registered, then decided*; an event is
//! *applied to the view, then swept for*. Whichever comes first, one of the two sees the other. The gate of a
//! connection is looked at before each packet in and each write out, so what is shut lets nothing through, however
//! long closing takes.

mod access;
mod broker;
mod cache;
mod clock;
mod config;
mod connection;
mod drain;
mod error;
mod http;
mod identity;
mod listeners;
mod messages;
mod metrics;
mod node;
mod scram;
mod transport;
mod watch;

pub use broker::{Broker, NotReady};
pub use config::{Config, Drain, IdentityFiles, Limits, Listener, ListenerKind, Passphrase, TopicToken};
pub use error::Error;
pub use watch::Sweep;
