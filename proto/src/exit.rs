//! Exit proofs: a broker process signs a statement of its own exit in advance, and stores it where only a
//! successor can use it.
//!
//! The proof is a bearer secret. It only permits removing that one node, and does not reveal the node's key.

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rcgen::{KeyPair, SigningKey as _};

use crate::v1::ExitProof;

/// Separates the statement from everything else that a node's key signs: TLS handshakes and its CSR.
const CONTEXT: &[u8] = b"revoq: the process with this node certificate has exited\0";

impl ExitProof {
    /// Signs the proof for a node certificate (DER) with its P-256 key. Only one process may ever have that
    /// key.
    ///
    /// # Errors
    /// If the key cannot sign.
    pub fn sign(certificate: &[u8], key: &KeyPair) -> Result<ExitProof, rcgen::Error> {
        let signature = key.sign(&[CONTEXT, certificate].concat())?;
        Ok(ExitProof { certificate: certificate.to_vec().into(), signature: signature.into() })
    }

    /// Returns whether the proof was signed with `public_key`, an uncompressed P-256 point.
    #[must_use]
    pub fn is_signed_by(&self, public_key: &[u8]) -> bool {
        let statement = [CONTEXT, &self.certificate[..]].concat();
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, public_key)
            .verify(&statement, &self.signature)
            .is_ok()
    }
}
