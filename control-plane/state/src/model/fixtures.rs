//! Values that the model and the samples of operations share.

use revoq_credentials::{Fingerprint, Millis, Node, NodeId, NodeKind, RevocationReason, Serial};
use revoq_state::revocation::crl::{CrlEntry, CrlSourceConfig, ListedSerial};

use super::pki::PKI;

pub(super) fn replica(number: u8) -> Node {
    Node {
        id: NodeId(1),
        name: "replica".parse().expect("a name"),
        kind: NodeKind::Replica,
        address: Some("127.0.0.1:7000".to_owned()),
        fingerprint: Fingerprint([number; 32]),
        joined: Millis(0),
        revision: None,
    }
}

pub(super) fn entry(serial: &Serial, reason: Option<RevocationReason>) -> CrlEntry {
    let positive = [&[0], serial.as_bytes()].concat();
    CrlEntry { serial: ListedSerial::from_der_contents(&positive).expect("a serial number fits"), reason }
}

/// The settings of a source that locks out as soon as its list is stale.
pub(super) fn config(ca: usize) -> CrlSourceConfig {
    CrlSourceConfig {
        issuer: PKI.cas[ca].der.clone(),
        url: None,
        delta_url: None,
        interval_ms: 0,
        lockout_after_ms: Some(0),
        is_discovered: false,
    }
}
