//! End-to-end connection tests over loopback, against a node whose view the test controls.

mod authenticate;
mod bench;
mod cuts;
mod figures;
mod handshakes;
mod logged;
mod messages;
mod proxy;
mod quic;
mod rates;
mod replica;
mod sessions;
mod stopped;
mod streams;
mod websocket;
