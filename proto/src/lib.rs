//! The wire: protobuf services, generated code, conversion to the domain.
//!
//! - [`v1`]: messages, clients and servers, generated from `proto/revoq/v1/*.proto`.
//! - [`codec`]: how their messages are encoded.
//! - [`convert`]: wire to domain and back. Generated types stop there, in the API adapters and in the clients.
//! - [`backup`]: what the file of a backup says of itself.
//! - [`client`]: channels to the control plane, with fail-over between its replicas.
//! - [`context`] and [`token`]: what an administrator or a new node is handed to find and trust a cluster.
//! - [`input`]: files that people bring, whatever saved them.
//! - [`listen`]: where a program listens that was not told.
//! - [`memory`]: the memory limit of the process.
//! - [`open_files`]: how many of them a process may have, and what its peers leave.
//! - [`pem`]: the text form of certificates and keys.
//! - [`repeat`]: what the refusal of a repeated state change carries.
//! - [`scram`]: what is kept of a password.

pub mod backup;
pub mod client;
pub mod codec;
pub mod context;
pub mod convert;
mod error;
mod exit;
pub mod input;
pub mod listen;
pub mod memory;
pub mod open_files;
pub mod pem;
pub mod repeat;
pub mod scram;
pub mod secret;
pub mod token;

pub use error::Error;

/// Generated from `proto/revoq/v1/*.proto`; the comments there are its documentation.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    reason = "generated"
)]
pub mod v1 {
    tonic::include_proto!("revoq.v1");
}

/// The compiled `.proto` files, for gRPC server reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The largest gRPC message that either side sends or accepts, in bytes. It is also tonic's default for
/// decoding, so that a client which sets nothing agrees.
pub const GRPC_MESSAGE_MAX: usize = 4 * 1024 * 1024;

/// Replaces [`GRPC_MESSAGE_MAX`] in the services `Messages` and `Retained`, where a page may end with the
/// largest MQTT message that the message log stores.
pub const GRPC_PAGE_MAX: usize = 24 * 1024 * 1024;

/// Broker nodes that one names at most as those to which it has no link. The rest is left out: so many show that it is cut
/// off.
pub const NO_LINK_TO_MAX: usize = 64;

/// The metadata of the answer to `Credentials.Watch` that says after which revision its events begin, so that a client
/// that asked for "from now on" can go on at another replica before it has seen any event.
pub const WATCH_REVISION: &str = "revoq-revision";

/// Request metadata that limits a call to one tenant. The response carries the same key with the tenant that the call
/// was limited to, whether requested or because the caller is bound to it. Replicas without the feature `tenant-scope`
/// ignore the key and do not return it.
pub const TENANT_SCOPE: &str = "revoq-tenant";

/// The DNS name in each replica's certificate: clients know replicas by address and check this name.
pub const SERVER_NAME: &str = "control-plane.revoq";
