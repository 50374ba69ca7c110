//! Adapts the encrypted handshake messages of TLS 1.3 to small devices, through rustls's provider interface.
//!
//! - Each message gets its own record: see [`super::records`].
//! - The nonce of a session ticket is shortened. rustls sends 32 bytes, and wolfSSL ends the connection if they
//!   do not fit into its 8, or 4 in old versions. A nonce need only be unique among the tickets of one
//!   connection (RFC 8446 section 4.6.1), and we send one. Both sides derive the ticket's key from the nonce, so
//!   it is shortened in the message and in that derivation. No transcript hash covers a ticket.
//!
//! QUIC encrypts handshake messages itself, so it must not use these suites.

use rustls::crypto::cipher::{
    AeadKey, Iv, MessageDecrypter, MessageEncrypter, OutboundOpaqueMessage, OutboundPlainMessage,
    PrefixedPayload, Tls13AeadAlgorithm, UnsupportedOperationError,
};
use rustls::crypto::tls13::{Hkdf, HkdfExpander, OkmBlock, OutputLengthError};
use rustls::crypto::{CipherSuiteCommon, hmac};
use rustls::{ConnectionTrafficSecrets, ContentType, Error, SupportedCipherSuite, Tls13CipherSuite};

use super::records::{self, BUNDLE, MessageJoiner};

const NEW_SESSION_TICKET: u8 = 4;
/// The offset of the nonce's length in that message, after the header, the lifetime and the age offset.
const NONCE_OFFSET: usize = 12;
const NONCE_SIZE: u8 = 4;

/// Returns a suite whose handshake records hold at most `size_max` bytes. Leaks it, because rustls needs
/// `'static` suites.
pub(super) fn adapted(suite: SupportedCipherSuite, size_max: usize) -> SupportedCipherSuite {
    let SupportedCipherSuite::Tls13(inner) = suite else { return suite };
    let CipherSuiteCommon { suite, hash_provider, confidentiality_limit } = inner.common;
    SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite {
        common: CipherSuiteCommon { suite, hash_provider, confidentiality_limit },
        hkdf_provider: Box::leak(Box::new(ShortNonceHkdf(inner.hkdf_provider))),
        aead_alg: Box::leak(Box::new(AdaptedAead { inner: inner.aead_alg, size_max })),
        quic: None,
    })))
}

struct AdaptedAead {
    inner: &'static dyn Tls13AeadAlgorithm,
    size_max: usize,
}

impl Tls13AeadAlgorithm for AdaptedAead {
    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        let inner = self.inner.encrypter(key, iv);
        let joiner = MessageJoiner::default();
        Box::new(AdaptedEncrypter { inner, sequence: 0, joiner, size_max: self.size_max })
    }

    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        self.inner.decrypter(key, iv)
    }

    fn key_len(&self) -> usize {
        self.inner.key_len()
    }

    fn extract_keys(&self, _: AeadKey, _: Iv) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        // rustls would pair the keys with its own sequence number.
        Err(UnsupportedOperationError)
    }
}

/// Encrypts the records of one key.
struct AdaptedEncrypter {
    inner: Box<dyn MessageEncrypter>,
    /// The number of the next record. rustls's count differs by the few records that were joined or cut, which
    /// is nothing against the 2^24 after which it replaces the key.
    sequence: u64,
    joiner: MessageJoiner,
    size_max: usize,
}

impl AdaptedEncrypter {
    fn encrypt_next(&mut self, record: OutboundPlainMessage<'_>) -> Result<OutboundOpaqueMessage, Error> {
        let sequence = self.sequence;
        self.sequence += 1;
        self.inner.encrypt(record, sequence)
    }

    /// Returns a bundle unless the result is exactly one record, as it is for every message after the handshake.
    fn encrypt_handshake(
        &mut self,
        fragment: &OutboundPlainMessage<'_>,
    ) -> Result<OutboundOpaqueMessage, Error> {
        let typ = fragment.typ;
        let version = fragment.version;
        let mut encrypted = Vec::<OutboundOpaqueMessage>::new();
        for mut message in self.joiner.push(&fragment.payload.to_vec()) {
            shorten_nonce(&mut message);
            for content in records::contents(&message, self.size_max) {
                encrypted.push(self.encrypt_next(OutboundPlainMessage {
                    typ,
                    version,
                    payload: content.into(),
                })?);
            }
        }
        if encrypted.len() == 1 {
            return Ok(encrypted.remove(0));
        }
        let mut bundle = PrefixedPayload::with_capacity(0);
        for record in encrypted {
            bundle.extend_from_slice(&record.encode());
        }
        Ok(OutboundOpaqueMessage::new(ContentType::Unknown(BUNDLE), version, bundle))
    }
}

impl MessageEncrypter for AdaptedEncrypter {
    fn encrypt(&mut self, record: OutboundPlainMessage<'_>, _: u64) -> Result<OutboundOpaqueMessage, Error> {
        if record.typ == ContentType::Handshake {
            self.encrypt_handshake(&record)
        } else {
            self.encrypt_next(record)
        }
    }

    fn encrypted_payload_len(&self, payload_len: usize) -> usize {
        self.inner.encrypted_payload_len(payload_len)
    }
}

/// Shortens the nonce if `message` is a ticket.
fn shorten_nonce(message: &mut Vec<u8>) {
    let (Some(&NEW_SESSION_TICKET), Some(&size)) = (message.first(), message.get(NONCE_OFFSET)) else {
        return;
    };
    if size > NONCE_SIZE {
        let start = NONCE_OFFSET + 1;
        message.drain(start + usize::from(NONCE_SIZE)..start + usize::from(size));
        message[NONCE_OFFSET] = NONCE_SIZE;
        let length = u32::try_from(message.len() - 4).expect("a handshake message has a 24-bit length");
        message[1..4].copy_from_slice(&length.to_be_bytes()[1..]);
    }
}

/// Derives the key of a ticket from the shortened nonce.
struct ShortNonceHkdf(&'static dyn Hkdf);

impl Hkdf for ShortNonceHkdf {
    fn extract_from_zero_ikm(&self, salt: Option<&[u8]>) -> Box<dyn HkdfExpander> {
        self.0.extract_from_zero_ikm(salt)
    }

    fn extract_from_secret(&self, salt: Option<&[u8]>, secret: &[u8]) -> Box<dyn HkdfExpander> {
        self.0.extract_from_secret(salt, secret)
    }

    fn expander_for_okm(&self, okm: &OkmBlock) -> Box<dyn HkdfExpander> {
        Box::new(ShortNonceExpander(self.0.expander_for_okm(okm)))
    }

    fn hmac_sign(&self, key: &OkmBlock, message: &[u8]) -> hmac::Tag {
        self.0.hmac_sign(key, message)
    }
}

struct ShortNonceExpander(Box<dyn HkdfExpander>);

impl HkdfExpander for ShortNonceExpander {
    fn expand_slice(&self, info: &[&[u8]], output: &mut [u8]) -> Result<(), OutputLengthError> {
        self.0.expand_slice(info, output)
    }

    /// Relies on receiving the fields of `HkdfLabel` (RFC 8446 section 7.1) separately. Otherwise no ticket
    /// would resume, which the tests notice.
    fn expand_block(&self, info: &[&[u8]]) -> OkmBlock {
        match *info {
            [length, label_length, prefix, label @ b"resumption", _, nonce]
                if nonce.len() > usize::from(NONCE_SIZE) =>
            {
                let nonce = &nonce[..usize::from(NONCE_SIZE)];
                self.0.expand_block(&[length, label_length, prefix, label, &[NONCE_SIZE], nonce])
            }
            _ => self.0.expand_block(info),
        }
    }

    fn hash_len(&self) -> usize {
        self.0.hash_len()
    }
}
