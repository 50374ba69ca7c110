//! One client's MQTT protocol state machine.
//!
//! [`Session`] is sans-I/O: it takes bytes and events with the current time, and produces bytes and outputs
//! for a small driver to carry out. It has no socket, clock, thread or randomness.
//!
//! Statement numbers `[MQTT-x.x.x-n]` refer to MQTT 5.0 unless 3.1.1 is named.

mod acks;
mod aliases;
mod backlog;
mod budget;
mod capture;
mod config;
mod error;
mod filters;
mod maps;
mod outbound;
mod output;
mod session;
mod state;

pub use acks::PublishAckToken;
pub use backlog::{HeldMemory, QueuedMemoryTracker};
pub use budget::{PublishBudget, PublishTurns};
pub use capture::{CapturedPacket, CapturedPackets};
pub use config::{Config, is_transient};
pub use error::Error;
pub use maps::map_will;
pub use outbound::{DeliveryProgress, LimitCounters, PacketCount, PacketTraffic};
pub use output::{
    AcceptOptions, AdmissionDecision, AuthenticationRequest, AuthenticationResponse, CloseCause, CloseReason,
    ConnectRequest, SessionOutput,
};
pub use revoq_message::{Delivery, Message, MonotonicMillis, StreamId, SubscriptionParameters};
pub use revoq_mqtt::TopicMaps;
pub use session::{DATA_STREAMS_MAX, Session};
pub use state::SessionState;
