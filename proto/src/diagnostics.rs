//! The definitions on which broker nodes and replicas must agree to combine their reports of a client.

use std::cmp::Reverse;
use std::net::IpAddr;

use bytes::Bytes;
use revoq_credentials::Fingerprint;

use crate::v1;

/// The device label that, with the value `yes`, marks a login as shared on purpose.
pub const SHARED_LOGIN: &str = "shared-login";

/// Precedes the name of a rate limit in the detail of a disconnect, if that limit was delaying the client's packets.
pub const THROTTLED_BY: &str = "throttled by ";

/// The kinds of finding that concern the behavior of a client, gravest first.
pub const FINDING_KINDS: [&str; 4] =
    ["cloned_credential", "client_id_conflict", "policy_denials", "flapping"];

/// The finding that a device has presented a certificate that our authority's key signed outside this cluster.
pub const UNRECORDED_CERTIFICATE: &str = "unrecorded_certificate";

/// All kinds of finding, gravest first. Later releases can add more.
pub const ALL_FINDING_KINDS: &[&str] =
    &[UNRECORDED_CERTIFICATE, FINDING_KINDS[0], FINDING_KINDS[1], FINDING_KINDS[2], FINDING_KINDS[3]];

/// Followed by a kind of finding, the device label that dismisses it. Its value is [`DISMISS_ALWAYS`], or the Unix
/// time in seconds up to which evidence is dismissed.
pub const DISMISS_PREFIX: &str = "dismiss-";
/// See [`DISMISS_PREFIX`].
pub const DISMISS_ALWAYS: &str = "always";

/// In [`v1::ClientTally::findings`], the start of the oldest open connection.
pub const OLDEST_OPEN: &str = "oldest_open";
/// In [`v1::ClientTally::findings`], the latest start of a recently closed connection.
pub const NEWEST_CLOSED: &str = "newest_closed";

/// Identifies a client on every node, by a hash that no other client can match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientKey(pub [u8; 16]);

impl ClientKey {
    /// Returns the key of a device or, if `device` is empty, of an anonymous client.
    pub fn new(tenant: &str, device: &str, client_id: &str) -> ClientKey {
        let name = [tenant, device, if device.is_empty() { client_id } else { "" }].join("/");
        Fingerprint::of(name.as_bytes()).into()
    }

    /// Encodes a list of keys.
    pub fn join(keys: impl IntoIterator<Item = ClientKey>) -> Bytes {
        keys.into_iter().flat_map(|key| key.0).collect()
    }

    /// Decodes a list of keys.
    pub fn split(keys: &[u8]) -> impl Iterator<Item = ClientKey> {
        keys.as_chunks().0.iter().copied().map(ClientKey)
    }
}

/// A broker node refuses some external certificates without looking up their device.
impl From<Fingerprint> for ClientKey {
    fn from(certificate: Fingerprint) -> ClientKey {
        ClientKey(std::array::from_fn(|index| certificate.0[index]))
    }
}

impl From<&v1::ClientName> for ClientKey {
    fn from(name: &v1::ClientName) -> ClientKey {
        ClientKey::new(&name.tenant, &name.device, &name.client_id)
    }
}

/// Identifies an IPv4 address, or the /64 within which an IPv6 host changes its address. Never 0.
pub fn network_id(address: IpAddr) -> u64 {
    match address.to_canonical() {
        IpAddr::V4(address) => 1 << 32 | u64::from(address.to_bits()),
        IpAddr::V6(address) => ((address.to_bits() >> 64) as u64).max(1),
    }
}

impl v1::Finding {
    /// Returns a key that sorts findings gravest first, and then newest first.
    pub fn rank(&self) -> (usize, Reverse<u64>) {
        (gravity(&self.kind), Reverse(self.last_ms))
    }
}

fn gravity(kind: &str) -> usize {
    ALL_FINDING_KINDS.iter().position(|known| *known == kind).unwrap_or(ALL_FINDING_KINDS.len())
}

impl v1::ClientCounters {
    /// Returns the counter that [`v1::ListTopClientsRequest::by`] names.
    pub fn ranked_by(&self, name: &str) -> Option<u64> {
        Some(match name {
            "" | "messages" => self.published,
            "deliveries" => self.delivered,
            "bytes" => self.bytes,
            "reconnects" => self.connects + self.refusals,
            "denials" => self.denials,
            _ => return None,
        })
    }
}

impl std::ops::AddAssign for v1::ClientCounters {
    fn add_assign(&mut self, other: v1::ClientCounters) {
        self.published += other.published;
        self.delivered += other.delivered;
        self.bytes += other.bytes;
        self.connects += other.connects;
        self.refusals += other.refusals;
        self.denials += other.denials;
        self.dropped += other.dropped;
        self.takeovers += other.takeovers;
        self.short_connections += other.short_connections;
    }
}
