//! Who the clients are, and which of their certificates have ended.

use revoq_message_log::{Client, Fingerprint};

use super::letter::TENANTS;

const IDS: [&str; 3] = ["c0", "c1", "c2"];

/// How a client is named. The tenants share all names.
pub(super) fn name(client: usize) -> Client<'static> {
    Client { tenant: TENANTS[client % 2], device: "d", id: IDS[client / 2] }
}

/// Every second pair keeps no session.
pub(super) fn is_kept(client: usize) -> bool {
    client < 4
}

/// The certificates of a client, one after the other.
pub(super) fn fingerprint(client: usize, credential: u8) -> Fingerprint {
    let mut bytes = [0; 32];
    (bytes[0], bytes[1]) = (u8::try_from(client).expect("few clients"), credential);
    Fingerprint(bytes)
}

/// What the control plane has decided about certificates. A broker node knows it up to some revision.
#[derive(Debug, Default)]
pub(super) struct Credentials {
    /// With the revision that ended each; they are numbered from 1 on.
    pub(super) ended: Vec<(Fingerprint, u64)>,
}

impl Credentials {
    pub(super) fn revision(&self) -> u64 {
        self.ended.len() as u64
    }

    pub(super) fn end(&mut self, fingerprint: Fingerprint) {
        self.ended.push((fingerprint, self.revision() + 1));
    }

    /// Whether a certificate is good, as far as is known at a revision.
    pub(super) fn is_good(&self, fingerprint: Fingerprint, revision: u64) -> bool {
        !self.ended.iter().any(|(ended, at)| *ended == fingerprint && *at <= revision)
    }
}

/// Whether the permission for a will is removed after its client has connected.
pub(super) fn is_will_denied(letter: u64) -> bool {
    letter.is_multiple_of(5)
}
