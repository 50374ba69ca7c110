//! Checks the issuer, signature and date of a CRL (RFC 5280 section 6.3.3).

use revoq_credentials::{Fingerprint, Millis, x509};
use revoq_state::revocation::crl::{CrlHeader, RevocationList};
use webpki::ALL_VERIFICATION_ALGS;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

use super::der::{Cursor, OID, SEQUENCE, dotted};
use super::extensions::CrlExtensions;
use super::{CrlEntries, CrlError, UnverifiedCrl};

/// How far the CA's clock may be ahead of cluster time.
const CLOCK_SKEW_MS_MAX: u64 = 5 * 60 * 1_000;

/// A CRL that its issuer has signed.
pub struct VerifiedCrl {
    pub list: RevocationList,
    /// The issuer's certificate, in DER.
    pub issuer: Vec<u8>,
    /// The URL in the freshestCRL extension.
    pub delta_url: Option<String>,
    /// See [`CrlEntries::skipped`].
    pub skipped: u64,
    /// The issuing distribution point.
    pub scope: Option<x509::CrlScope>,
}

impl UnverifiedCrl<'_> {
    /// Verifies the CRL against a CA certificate in DER.
    pub fn verify(&self, issuer: &[u8], now: Millis) -> Result<VerifiedCrl, CrlError> {
        self.check_signer(issuer)?;
        let UnverifiedCrl { this_update, next_update, .. } = *self;
        if this_update.0 > now.0.saturating_add(CLOCK_SKEW_MS_MAX) {
            return Err(CrlError::Future(this_update));
        }
        let CrlExtensions { number, base, scope, .. } = self.extensions;
        let digest = Fingerprint::of(self.signed);
        let signer = Fingerprint::of(issuer);
        let header = CrlHeader { digest, signer, scope, number, base, this_update, next_update };
        let CrlEntries { listed, skipped } = self.entries()?;
        let delta_url = self.extensions.delta_url.clone();
        Ok(VerifiedCrl {
            list: RevocationList::new(header, listed),
            issuer: issuer.to_vec(),
            delta_url,
            skipped,
            scope: self.extensions.scope_contents.clone(),
        })
    }

    /// Like [`UnverifiedCrl::verify`], with whichever of the CAs signed the CRL. Several may share a name.
    pub fn verify_with_any(&self, issuers: &[Vec<u8>], now: Millis) -> Result<VerifiedCrl, CrlError> {
        let mut closest = CrlError::UnknownIssuer(self.issuer.clone());
        for issuer in issuers {
            match self.verify(issuer, now) {
                Err(CrlError::OtherIssuer { .. }) => {}
                Err(error @ (CrlError::Signature(_) | CrlError::KeyUsage(_) | CrlError::Key(_))) => {
                    closest = error;
                }
                result => return result,
            }
        }
        Err(closest)
    }

    fn check_signer(&self, issuer: &[u8]) -> Result<(), CrlError> {
        let (_, issuer) =
            X509Certificate::from_der(issuer).map_err(|_| CrlError::Signature(self.issuer.clone()))?;
        let subject = x509::name_text(issuer.subject());
        if x509::name_id(issuer.subject().as_raw()) != self.issuer_id {
            return Err(CrlError::OtherIssuer { found: self.issuer.clone(), expected: subject });
        }
        if !self.is_signed_by(&issuer)? {
            return Err(CrlError::Signature(subject));
        }
        if !issuer.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.crl_sign())) {
            return Err(CrlError::KeyUsage(subject));
        }
        Ok(())
    }

    fn is_signed_by(&self, issuer: &X509Certificate<'_>) -> Result<bool, CrlError> {
        let algorithms =
            ALL_VERIFICATION_ALGS.iter().filter(|known| *known.signature_alg_id() == *self.algorithm);
        if algorithms.clone().next().is_none() {
            let oid = Cursor::new("signatureAlgorithm", self.algorithm).required(OID)?;
            return Err(CrlError::Algorithm(dotted(oid.contents)));
        }
        let key = issuer.public_key();
        let key_algorithm = Cursor::new("issuer", key.raw).sequence("issuer")?.required(SEQUENCE)?.contents;
        if ALL_VERIFICATION_ALGS.iter().all(|known| *known.public_key_alg_id() != *key_algorithm) {
            return Err(CrlError::Key(x509::PublicKeyType::of(key)));
        }
        Ok(algorithms.filter(|known| *known.public_key_alg_id() == *key_algorithm).any(|known| {
            known.verify_signature(&key.subject_public_key.data, self.signed, self.signature).is_ok()
        }))
    }
}
