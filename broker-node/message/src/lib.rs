//! Messages between clients, and the session state of offline clients.
//!
//! A [`Message`] goes from one publisher to any number of subscribers. A [`Delivery`] is a message for one
//! client, with the [`SubscriptionParameters`] of its subscriptions applied. A [`SessionSnapshot`] is the
//! session state that outlives a connection. All of them are plain data. `wire.rs` defines how they are
//! encoded for other nodes and for storage.
//!
//! Statement numbers `[MQTT-x.x.x-n]` refer to MQTT 5.0 unless 3.1.1 is named.

mod delivery;
mod message;
mod snapshot;
mod stream;
mod tick;
mod wire;

pub use delivery::{Delivery, DeliveryGuard, SubscriptionParameters};
pub use message::publisher::{Publisher, PublisherStamp};
pub use message::{ExpiryState, Message};
pub use snapshot::{InFlightExchange, InFlightStage, SessionSnapshot};
pub use stream::StreamId;
pub use tick::{ClockEpoch, MonotonicMillis};
pub use wire::WireError;
