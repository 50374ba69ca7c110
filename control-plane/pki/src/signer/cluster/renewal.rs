//! Replaces the cluster authority, and links the two authorities during the overlap (RFC 4210 section 4.4).
//!
//! The previous root's key may be lost, so listeners keep the previous issuing authority until the overlap ends:
//!
//! ```text
//!  listener ◀── previous issuing ◀── previous root ◀── current root      (old with new)
//!  client   ◀── current issuing  ◀── previous issuing                    (new with old)
//! ```
//!
//! The first chain is valid under either root. The second is for nodes that lag, or were restored from before the
//! renewal. Their trust anchor is the previous issuing certificate, and the path length of an anchor is not enforced.

use std::sync::Arc;

use rcgen::KeyIdMethod;
use revoq_credentials::Millis;
use revoq_credentials::expiry::Validity;
use revoq_state::cluster::authority::{AuthorityRenewals, PreviousAuthority, RenewedAuthority};
use revoq_state::cluster::key_rotation::SealingKeyId;
use zeroize::Zeroizing;

use super::{ClusterAuthority, DAY_MS, generate, malformed, name_and_key, validity};
use crate::error::Error;
use crate::seal::{KeyEncryptionKey, hmac_sha256};
use crate::signer::asn1::subject_key_identifier;
use crate::signer::{
    AuthorityProfile, IssuingAuthority, LeafProfile, SealedKeySigner, seconds, signing_error,
};

/// The lifetime of a listener's chain during an overlap. For this long after the overlap, a copy of the chain can
/// still make a client of the current root trust the previous keys.
const OVERLAP_CHAIN_TTL_MS: u64 = 7 * DAY_MS;
/// Listeners leave the previous authority this long before it expires.
const SWITCH_MARGIN_MS: u64 = 3_600_000;

impl ClusterAuthority {
    /// Adds the row that describes an overlap.
    #[must_use]
    pub fn with_renewals(self, renewals: AuthorityRenewals) -> ClusterAuthority {
        ClusterAuthority { renewals, ..self }
    }

    pub fn renewals(&self) -> &AuthorityRenewals {
        &self.renewals
    }

    /// Creates the successor of this authority, for the cluster `name`.
    pub fn renew(&self, name: &str, now: Millis) -> Result<RenewedAuthority, Error> {
        let generation = self.renewals.generation() + 1;
        // The successor must stay valid if the clocks turn out to be ahead.
        let start = validity(&self.issuing)?.not_before;
        let created = generate(&self.signer, name, generation, start, now)?;
        let successor = ClusterAuthority::open(self.signer.clone(), &created.cluster)?;
        let seal = successor.overlap_signer()?.seal;
        let previous = PreviousAuthority {
            root: self.root.clone(),
            issuing: self.issuing.clone(),
            sealed_issuing_key: seal.seal(&self.signer.seal.open(&self.sealed_key)?)?,
            sealed_cross_signing_key: seal.seal(&created.root_key)?,
        };
        let sealed_with = SealingKeyId::of(&successor.sealed_key);
        Ok(RenewedAuthority { generation, cluster: created.cluster, sealed_with, previous })
    }

    /// The issuing certificates that nodes trust.
    pub fn issuers(&self) -> impl Iterator<Item = &Vec<u8>> {
        std::iter::once(&self.issuing)
            .chain(self.renewals.previous.as_ref().map(|previous| &previous.issuing))
    }

    /// Whether `root` is the current root, or the previous one during an overlap.
    pub fn has_root(&self, root: &[u8]) -> bool {
        self.root == root || self.renewals.previous.as_ref().is_some_and(|previous| previous.root == root)
    }

    /// The validity period of the previous authority, during an overlap.
    pub fn previous_validity(&self) -> Option<Validity> {
        Validity::of(&self.renewals.previous.as_ref()?.issuing)
    }

    /// When listeners leave the previous authority, unless it is retired earlier.
    pub fn overlap_end(&self) -> Option<Millis> {
        self.previous_validity().map(|validity| validity.not_after.minus(SWITCH_MARGIN_MS))
    }

    /// The previous authority, while it certifies the listeners.
    pub fn serving_previous(&self, now: Millis) -> Option<&PreviousAuthority> {
        self.renewals.previous.as_ref().filter(|_| self.overlap_end().is_some_and(|end| now < end))
    }

    pub(super) fn sign_with_previous(
        &self,
        previous: &PreviousAuthority,
        mut leaf: LeafProfile,
        now: Millis,
    ) -> Result<Vec<Vec<u8>>, Error> {
        leaf.not_after = seconds(now.plus(OVERLAP_CHAIN_TTL_MS)).min(validity(&previous.issuing)?.not_after);
        let root =
            IssuingAuthority { certificate: &self.root, sealed_key: &previous.sealed_cross_signing_key };
        let old_with_new = self.cross_sign(&previous.root, 1, leaf.not_after, root)?;
        Ok(vec![
            self.overlap_signer()?.sign(issuing(previous), &leaf)?,
            previous.issuing.clone(),
            old_with_new,
        ])
    }

    pub(super) fn new_with_old(&self, previous: &PreviousAuthority) -> Result<Vec<u8>, Error> {
        self.cross_sign(&self.issuing, 0, validity(&self.issuing)?.not_after, issuing(previous))
    }

    /// Certifies the name and key of the CA certificate `subject`.
    fn cross_sign(
        &self,
        subject: &[u8],
        path_length: u8,
        not_after: Millis,
        by: IssuingAuthority<'_>,
    ) -> Result<Vec<u8>, Error> {
        let (common_name, public_key) = name_and_key(subject)?;
        let not_before = validity(subject)?.not_before;
        let mut params = AuthorityProfile { common_name, not_before, not_after, path_length }.params()?;
        let (_, parsed) = x509_parser::parse_x509_certificate(subject).map_err(|_| malformed())?;
        let key_id = subject_key_identifier(&parsed).ok_or_else(malformed)?;
        params.key_identifier_method = KeyIdMethod::PreSpecified(key_id.to_vec());
        let key = self.overlap_signer()?.open_key(by.sealed_key)?;
        let signed = params.signed_by(&public_key, &key.issuer(by.certificate)?).map_err(signing_error)?;
        Ok(signed.der().to_vec())
    }

    /// Returns the signer for the keys of a [`PreviousAuthority`].
    fn overlap_signer(&self) -> Result<SealedKeySigner, Error> {
        let issuing_key = self.signer.seal.open(&self.sealed_key)?;
        let derived = Zeroizing::new(hmac_sha256(&issuing_key, b"revoq: previous cluster authority"));
        Ok(SealedKeySigner::new(Arc::new(KeyEncryptionKey::from_bytes(derived.as_slice())?)))
    }
}

fn issuing(previous: &PreviousAuthority) -> IssuingAuthority<'_> {
    IssuingAuthority { certificate: &previous.issuing, sealed_key: &previous.sealed_issuing_key }
}
