//! The keys that an issuer has had.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use revoq_credentials::Fingerprint;
use revoq_credentials::login::jwt::JwtKey;

use crate::limits::JWT_KNOWN_KEYS_MAX;

/// The past and present keys of a tenant's issuers with one value of `iss`. It outlives their rows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct JwtKeyHistory {
    /// The hash of the `kid` and the thumbprint of each key, the most recently listed last.
    #[n(0)]
    known: Vec<(Option<Fingerprint>, Fingerprint)>,
    /// The thumbprints of the keys that were removed permanently.
    #[n(1)]
    pub(crate) removed: Vec<Fingerprint>,
}

impl JwtKeyHistory {
    /// The thumbprints of the keys that have had this `kid`.
    pub fn with_id(&self, id: &str) -> Vec<Fingerprint> {
        let id = Some(Fingerprint::of(id.as_bytes()));
        self.known.iter().filter(|(known, _)| *known == id).map(|(_, thumbprint)| *thumbprint).collect()
    }

    /// Whether the issuer is known to have had this key.
    pub fn contains(&self, thumbprint: &Fingerprint) -> bool {
        self.known.iter().any(|(_, known)| known == thumbprint)
    }

    pub(crate) fn add(&mut self, listed: &[JwtKey], removed: &[Fingerprint]) {
        for key in listed {
            let entry = (key.id.as_ref().map(|id| Fingerprint::of(id.as_bytes())), key.thumbprint());
            self.known.retain(|known| *known != entry);
            self.known.push(entry);
        }
        self.known.drain(..self.known.len().saturating_sub(JWT_KNOWN_KEYS_MAX));
        let mut stored = BTreeSet::from_iter(self.removed.iter().copied());
        self.removed.extend(removed.iter().filter(|thumbprint| stored.insert(**thumbprint)));
    }
}
