//! The identities of the clients, and the revocation state of their certificates.

use revoq_message_log::{Client, Fingerprint};

use super::test_message::TENANTS;

const IDS: [&str; 3] = ["c0", "c1", "c2"];

/// Returns a client's identity. Both tenants use the same client IDs.
pub(super) fn name(client: usize) -> Client<'static> {
    Client { tenant: TENANTS[client % 2], device: "d", id: IDS[client / 2] }
}

/// Returns whether a client uses a persistent session. The first two clients of each tenant do.
pub(super) fn is_persistent(client: usize) -> bool {
    client < 4
}

/// Returns the fingerprint of the client's certificate with index `credential`.
pub(super) fn fingerprint(client: usize, credential: u8) -> Fingerprint {
    let mut bytes = [0; 32];
    bytes[0] = u8::try_from(client).expect("few clients");
    bytes[1] = credential;
    Fingerprint(bytes)
}

/// The certificates that the control plane has revoked. A broker node knows them up to some revision.
#[derive(Debug, Default)]
pub(super) struct RevokedCertificates {
    /// Each revoked certificate with the revision that revoked it. Revisions start at 1.
    pub(super) revoked: Vec<(Fingerprint, u64)>,
}

impl RevokedCertificates {
    pub(super) fn revision(&self) -> u64 {
        self.revoked.len() as u64
    }

    pub(super) fn revoke(&mut self, fingerprint: Fingerprint) {
        self.revoked.push((fingerprint, self.revision() + 1));
    }

    /// Returns whether a certificate is still valid at `revision`.
    pub(super) fn is_valid(&self, fingerprint: Fingerprint, revision: u64) -> bool {
        !self.revoked.iter().any(|(revoked, at)| *revoked == fingerprint && *at <= revision)
    }
}

/// Returns whether the permission for a will is removed after its client has connected.
pub(super) fn is_will_denied(message_id: u64) -> bool {
    message_id.is_multiple_of(5)
}
