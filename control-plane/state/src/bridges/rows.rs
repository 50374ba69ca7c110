//! Stored rows for bridges.

use std::fmt;

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use revoq_credentials::bridge::{BridgeOptions, BridgeRule};
use revoq_credentials::names::BridgeName;
use revoq_credentials::{Revision, TenantName};

use crate::logins::BridgeDevice;

/// Exchanges messages with another MQTT broker, the peer.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Bridge {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The name, which can be reused after a deletion.
    #[n(1)]
    pub name: BridgeName,
    /// The revision that created the bridge. It identifies the queue in the message log.
    #[n(2)]
    pub id: Revision,
    /// The revision that created or last updated the bridge.
    #[n(3)]
    pub revision: Revision,
    /// The fields that an update replaces.
    #[n(4)]
    pub config: BridgeConfig,
    /// The device that publishes inbound messages. It is present if there is an inbound rule.
    #[n(5)]
    pub device: Option<BridgeDevice>,
}

/// The configuration of a [`Bridge`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct BridgeConfig {
    /// The address of the peer.
    #[n(0)]
    pub address: BridgeAddress,
    /// The protocol version.
    #[n(1)]
    pub protocol: BridgeProtocol,
    /// The client ID at the peer.
    #[n(2)]
    pub client_id: String,
    /// The rules. The first one that matches a topic applies.
    #[n(3)]
    pub rules: Vec<BridgeRule>,
    /// The username at the peer.
    #[n(4)]
    pub username: Option<String>,
    /// The password, sealed with the key-encryption key.
    #[n(5)]
    pub sealed_password: Option<ByteVec>,
    /// The client certificate and its intermediates, in DER.
    #[n(6)]
    pub certificates: Vec<ByteVec>,
    /// Its private key in DER (PKCS#8, PKCS#1 or SEC 1), sealed with the key-encryption key.
    #[n(7)]
    pub sealed_key: Option<ByteVec>,
    /// The CA certificates that verify the peer, in DER.
    #[n(8)]
    pub roots: Vec<ByteVec>,
    /// Absent if all options have their defaults.
    #[n(9)]
    pub options: Option<BridgeOptions>,
}

impl BridgeConfig {
    pub(crate) fn secrets(&self) -> impl Iterator<Item = &ByteVec> {
        self.sealed_password.iter().chain(&self.sealed_key)
    }
}

/// The address of a peer, which is displayed as a URL.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct BridgeAddress {
    /// Whether the connection uses TLS.
    #[n(0)]
    pub is_tls: bool,
    /// A DNS name, an IPv4 address, or an IPv6 address in brackets.
    #[n(1)]
    pub host: String,
    /// The TCP port.
    #[n(2)]
    pub port: u16,
}

impl fmt::Display for BridgeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}:{}", if self.is_tls { "mqtts" } else { "mqtt" }, self.host, self.port)
    }
}

/// The MQTT version of the connection to a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum BridgeProtocol {
    /// MQTT 3.1.1.
    #[n(4)]
    V311,
    /// MQTT 5.0.
    #[default]
    #[n(5)]
    V5,
}

impl fmt::Display for BridgeProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            BridgeProtocol::V311 => "3.1.1",
            BridgeProtocol::V5 => "5",
        })
    }
}
