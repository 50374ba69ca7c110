//! Protobuf services, generated code, and conversions to and from domain types.
//!
//! - [`v1`]: messages, clients and servers, generated from the `.proto` files. The messages are also the
//!   requests and responses of operations on every transport. The sans-IO crates never use them.
//! - [`codec`]: the gRPC codec.
//! - [`convert`]: conversions to and from domain types.
//! - [`backup`]: the header of a backup file.
//! - [`client`]: channels to the control plane, with failover between replicas.
//! - [`context`] and [`token`]: administrator bundles and join tokens.
//! - [`input`]: reading user-supplied files in various text encodings.
//! - [`listen`]: default listen addresses.
//! - [`repeat`]: error metadata for a repeated state transition.
//! - [`secret`]: authentication with a shared secret.
//!
//! The default feature `grpc` provides the generated clients and servers, and the modules `client`, `codec`,
//! `context`, `repeat` and `secret`. Without it, the crate does not depend on tonic.

pub mod backup;
pub mod cause;
#[cfg(feature = "grpc")]
pub mod client;
#[cfg(feature = "grpc")]
pub mod codec;
#[cfg(feature = "grpc")]
pub mod context;
pub mod convert;
pub mod diagnostics;
pub mod durable;
mod error;
mod exit;
pub mod input;
pub mod key_file;
pub mod listen;
pub mod net;
#[cfg(feature = "grpc")]
pub mod repeat;
#[cfg(feature = "grpc")]
pub mod secret;
mod session_page;
pub mod token;
#[cfg(feature = "grpc")]
pub mod tunnel;
#[cfg(feature = "grpc")]
mod unary;

pub use error::Error;

/// Generated from the `.proto` files, including the documentation.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    reason = "generated"
)]
pub mod v1 {
    include!(concat!(env!("OUT_DIR"), "/revoq.v1.rs"));
}

/// The compiled `.proto` files, for gRPC server reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The largest gRPC message that either side sends or accepts, in bytes. It equals tonic's default decoding
/// limit, so clients need no configuration.
pub const GRPC_MESSAGE_MAX: usize = 4 * 1024 * 1024;

/// Replaces [`GRPC_MESSAGE_MAX`] in the services `Messages` and `Retained`, where a page may end with the
/// largest MQTT message that the message log stores.
pub const GRPC_PAGE_MAX: usize = 24 * 1024 * 1024;

/// The largest CRL that a replica accepts as an upload or a download, in bytes.
pub const CRL_BYTES_MAX: usize = 96 * 1024 * 1024; // limit: crls

/// The maximum number of missing mesh links that a broker node reports. This many is enough to show that the
/// node is isolated.
pub const NO_LINK_TO_MAX: usize = 64;

/// The response metadata key of `Credentials.Watch` that holds the revision after which the events start. It
/// lets a client that started at the current revision resume on another replica before it has seen any event.
pub const WATCH_REVISION: &str = "revoq-revision";

/// The response metadata key of `Node.Watch` that holds the first revision since the latest recovery, or 0 if
/// there was none.
pub const WATCH_EPOCH: &str = "revoq-epoch";

/// Request metadata that limits a call to one tenant. The response carries the same key with the tenant that
/// the call was limited to, either because the request named that tenant or because the caller is bound to
/// it.
pub const TENANT_SCOPE: &str = "revoq-tenant";

/// Request metadata of `Credentials.Transition` and `Bulk.Revoke`: the number of credentials that an administrator
/// expects the call to revoke or delete. The setting `revocation_threshold` can require it.
pub const EXPECTED_COUNT: &str = "revoq-expected-count";
/// Request metadata, with the value `true`: a denial responds once it is committed, before its fence.
pub const NO_WAIT: &str = "revoq-no-wait";

/// Marks a request with [`NO_WAIT`], for a caller that follows the fence itself.
#[cfg(feature = "grpc")]
pub fn without_wait<M>(message: M) -> tonic::Request<M> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert(NO_WAIT, tonic::metadata::MetadataValue::from_static("true"));
    request
}

/// The `revoq-code` of the error for a [`v1::ConfigurationRun`] that must be planned again.
pub const CONFIGURATION_CHANGED: &str = "configuration_changed";

/// The value of `rejected` in a [`v1::RelayedResult`] whose tenant is beyond its rate quota. It is frozen, because
/// replicas compare it.
pub const OVER_RATE_QUOTA: &str = "the tenant exceeds its `quota_message_rate` or `quota_byte_rate`";

/// The largest payload that the API publishes, or returns as a reply, in bytes.
pub const PUBLISH_PAYLOAD_BYTES_MAX: usize = 256 * 1024; // limit: inspection

/// The largest size of the MQTT 5 properties of a message that the API publishes, in bytes.
pub const PUBLISH_PROPERTIES_BYTES_MAX: usize = 64 * 1024; // limit: inspection

/// The DNS name in every replica's certificate. Clients connect by address and verify this name.
pub const SERVER_NAME: &str = "control-plane.revoq";
