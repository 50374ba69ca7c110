//! The JWT issuers that a tenant trusts.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};

use super::{DeviceFormat, JwtAlgorithm, JwtKey, JwtVariant, fingerprint};
use crate::ids::{Fingerprint, Millis, Revision};
use crate::names::{JwtIssuerName, TenantName};
use crate::state::Status;

/// The settings of an issuer.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct JwtIssuerConfig {
    /// The exact value of `iss`. It is unique in the tenant, so no JWT can fall back to a second issuer.
    #[n(0)]
    pub issuer: String,
    /// The audience claim must contain one of these.
    #[n(1)]
    pub audiences: Vec<String>,
    /// The accepted signature algorithms.
    #[n(2)]
    pub algorithms: Vec<JwtAlgorithm>,
    /// The claim that names the device: its name, or a JSON Pointer (RFC 6901) to a nested claim.
    #[n(3)]
    pub device_claim: String,
    /// Whether a valid JWT creates its device, unless that device was deleted.
    #[n(4)]
    pub create_devices: bool,
    /// The URL of the issuer's JWK Set.
    #[n(5)]
    pub jwks_url: Option<String>,
    /// The interval between fetches, in milliseconds.
    #[n(6)]
    pub refresh_ms: Option<u64>,
    /// The PEM certificates that verify the server at `jwks_url`.
    #[n(7)]
    pub ca_certificates: Option<String>,
    /// `None` stands for the default, which needs no feature.
    #[n(8)]
    pub variant: Option<JwtVariant>,
    /// The `Authorization` header for `jwks_url`, sealed with the key-encryption key. Empty in an audit record.
    #[n(9)]
    pub sealed_authorization: Option<minicbor::bytes::ByteVec>,
}

impl JwtIssuerConfig {
    /// Whether the issuer signs JWT-SVIDs, which need no `iss`, and whose keys may have `use: jwt-svid`.
    pub fn is_spiffe(&self) -> bool {
        matches!(self.variant, Some(JwtVariant { device_format: DeviceFormat::Spiffe(_), .. }))
    }
}

/// An issuer with its committed keys. A deleted issuer has no row.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct JwtIssuer {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The name.
    #[n(1)]
    pub name: JwtIssuerName,
    /// The settings.
    #[n(2)]
    pub config: JwtIssuerConfig,
    /// The keys in force.
    #[n(3)]
    pub keys: Vec<JwtKey>,
    /// The thumbprints of the keys that an administrator has removed permanently.
    #[n(4)]
    pub removed_keys: Vec<Fingerprint>,
    /// The status.
    #[n(5)]
    pub status: Status,
    /// The creation time.
    #[n(6)]
    pub created: Millis,
    /// The revision of the last change or committed fetch, other than a failed one.
    #[n(7)]
    pub revision: Revision,
    /// When a key was last added or removed.
    #[n(8)]
    pub keys_changed: Millis,
    /// Why the last fetch failed.
    #[n(9)]
    pub problem: Option<String>,
    /// The number of issuers that the tenant created earlier. Unlike a revision, it is the same after a replay.
    #[n(10)]
    pub number: u64,
}

impl JwtIssuer {
    /// The values that the key-encryption key seals: HMAC secrets, and the `Authorization` header.
    pub fn sealed_mut(&mut self) -> impl Iterator<Item = &mut Vec<u8>> {
        self.keys
            .iter_mut()
            .filter_map(JwtKey::sealed_mut)
            .chain(self.config.sealed_authorization.as_deref_mut())
    }

    /// The fingerprint that all sessions of this issuer carry.
    pub fn fingerprint(&self) -> Fingerprint {
        fingerprint("issuer", (&self.tenant, &self.name, self.number))
    }

    /// The fingerprint that the sessions of the JWTs with this ID carry.
    pub fn id_fingerprint(&self, id: &str) -> Fingerprint {
        fingerprint("id", (&self.tenant, &self.config.issuer, id))
    }

    /// Whether a fetch that returned `fetched` would leave the keys unchanged.
    pub fn has_keys(&self, fetched: &[JwtKey]) -> bool {
        self.key_fingerprints(fetched) == self.key_fingerprints(&self.keys)
    }

    /// The fingerprints of the keys and rules in force.
    pub fn keys_and_rules(&self) -> BTreeSet<Fingerprint> {
        let mut all = self.key_fingerprints(&self.keys);
        for audience in &self.config.audiences {
            all.extend(
                self.config.algorithms.iter().map(|algorithm| self.rule_fingerprint(audience, *algorithm)),
            );
        }
        all
    }

    /// Whether the key is among the removed ones.
    pub fn is_removed(&self, key: &JwtKey) -> bool {
        self.removed_keys.contains(&key.thumbprint())
    }

    /// The fingerprint whose denial withdraws the key.
    pub fn key_fingerprint(&self, key: &JwtKey) -> Fingerprint {
        fingerprint("key", (self.fingerprint(), &key.id, key.algorithm, key.thumbprint()))
    }

    pub(super) fn rule_fingerprint(&self, audience: &str, algorithm: JwtAlgorithm) -> Fingerprint {
        let JwtIssuerConfig { issuer, device_claim, variant, .. } = &self.config;
        let rule = fingerprint("rule", (self.fingerprint(), issuer, device_claim, audience, algorithm));
        variant.as_ref().map_or(rule, |variant| fingerprint("variant", (rule, variant)))
    }

    fn key_fingerprints(&self, keys: &[JwtKey]) -> BTreeSet<Fingerprint> {
        keys.iter().filter(|key| !self.is_removed(key)).map(|key| self.key_fingerprint(key)).collect()
    }
}
