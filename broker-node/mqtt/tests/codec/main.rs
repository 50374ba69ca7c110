//! Tests of the codec through its public API.

mod bytes;
mod connect;
mod encoded;
mod generate;
mod packets;
mod robustness;
mod round_trip;
mod strictness;
mod topics;
