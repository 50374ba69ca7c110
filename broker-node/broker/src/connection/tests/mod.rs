//! End-to-end connection tests over loopback, against a node whose view the test controls.

mod authenticate;
mod cuts;
mod handshakes;
mod harness;
mod memory;
mod message_log;
mod messages;
mod overload;
mod proxy;
mod quic;
mod rates;
mod replica;
mod sessions;
mod statistics;
mod streams;
mod subscriptions;
mod suspended;
mod turns;
mod websocket;
