//! The broker node, which serves MQTT clients. It issues no certificates, needs no disk, and holds no state
//! that must survive a crash.
//!
//! ```text
//!             control plane ── events, grants ──▶ watch driver (thread of its own)
//!                   ▲                                │ 1. view  2. sweep  3. acknowledge  4. wake
//!     lookups,      │                                ▼
//!     certificate   │        ┌── access: view, lease, registry; sessions; router ─────────────┐
//!                   │        │                                                                │
//!   device ── TLS ──┴─▶ listener ─▶ connection task: handshake, CONNECT, register, decide, claim, run, close
//! ```
//!
//! The revocation guarantee depends on two orderings. A connection is *registered, then evaluated against the
//! view*. An event is *applied to the view, then the registry is swept*. However they interleave, either the
//! verdict includes the event or the sweep finds the connection. A connection's gate is checked before each
//! inbound packet and each write, so nothing passes a shut gate, however long closing takes.

mod access;
mod batcher;
mod broker;
mod cache;
mod clock;
mod config;
mod connection;
mod error;
mod gate;
mod history;
mod identity;
mod listeners;
mod log_client;
mod lookup;
mod mailbox;
mod mesh;
mod metrics;
mod node;
mod overload;
mod passwords;
mod pool;
mod receive_progress;
mod registry;
mod router;
mod scheduler;
mod scram;
mod sessions;
mod transport;
mod watch;

pub use broker::{Broker, NotReady};
pub use config::{
    CommandLine, Config, Drain, IdentityFiles, Limits, Listener, ListenerKind, LoginMode, Passphrase,
    TopicToken, TrustedProxies,
};
pub use error::Error;
pub use watch::Sweep;
