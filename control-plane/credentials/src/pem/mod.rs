//! PEM (RFC 7468). Encoding is strict. Decoding is lenient: blocks may be surrounded by text, indented,
//! quoted or on a single line.

mod armor;
mod keygen;
mod keys;
#[cfg(test)]
mod tests;

use base64::Engine as _;
use base64::alphabet;
use base64::engine::general_purpose::{GeneralPurpose, STANDARD};
use base64::engine::{DecodePaddingMode, GeneralPurposeConfig};

use crate::text_encoding;
use crate::x509::Pkcs7Bundle;
use armor::RawPemBlock;
pub use keys::{EncryptedKey, Encryption, PrivateKey, any_private_key, private_key};

/// The label of a certificate.
pub const CERTIFICATE: &str = "CERTIFICATE";
/// The label of a PKCS#8 private key.
pub const PRIVATE_KEY: &str = "PRIVATE KEY";
/// The label of a PKCS#10 certificate signing request.
pub const CERTIFICATE_REQUEST: &str = "CERTIFICATE REQUEST";
/// The labels of a PKCS#7 bundle.
pub const PKCS7_LABELS: [&str; 2] = ["PKCS7", "CMS"];

const LINE_LEN: usize = 64;
/// The header that marks a legacy encrypted key (RFC 1421 section 4.6.1.1).
const ENCRYPTED_HEADER: &str = "Proc-Type:";
const REMEDY_ENCRYPTED: &str =
    "is encrypted, and no passphrase can be entered here: decrypt it with `openssl pkey -in FILE -out PLAIN`";

/// The first bytes inside the outer SEQUENCE of PKCS#12.
const PKCS12_VERSION: [u8; 3] = [2, 1, 3];
const REMEDY_PKCS12: &str = "this is PKCS#12 (.pfx, .p12): `openssl pkcs12 -in FILE -nokeys -out CERTIFICATE` extracts the certificate";
const REMEDY_PKCS7: &str =
    "; `openssl pkcs7 -in FILE -print_certs -out CERTIFICATE` extracts the certificate";

/// Padding is optional, because it is redundant and easily lost.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// PEM text that is malformed or lacks the required block.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {reason}")]
pub struct PemError {
    /// The name of the input, such as "certificate" or "private key".
    pub what: String,
    /// The problem, and the expected content.
    pub reason: String,
}

/// A decoded PEM block.
#[derive(Clone, PartialEq, Eq)]
pub struct Block {
    /// The label, such as `CERTIFICATE` or `PRIVATE KEY`.
    pub label: String,
    /// The decoded content.
    pub der: Vec<u8>,
}

impl std::fmt::Debug for Block {
    // The block may be a private key, so keep its content out of logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Block({}, {} bytes)", self.label, self.der.len())
    }
}

/// Encodes one block, with 64-character lines and a trailing newline.
#[must_use]
pub fn encode(label: &str, der: &[u8]) -> String {
    let body = STANDARD.encode(der);
    let mut text = format!("-----BEGIN {label}-----\n");
    let mut rest = body.as_str();
    while !rest.is_empty() {
        let (line, tail) = rest.split_at(rest.len().min(LINE_LEN));
        text.push_str(line);
        text.push('\n');
        rest = tail;
    }
    text.push_str(&format!("-----END {label}-----\n"));
    text
}

/// Encodes a certificate chain in the given order.
#[must_use]
pub fn encode_certificates<T: AsRef<[u8]>>(chain: &[T]) -> String {
    chain.iter().map(|der| encode(CERTIFICATE, der.as_ref())).collect()
}

/// Decodes all blocks in order, skipping any text between them.
///
/// # Errors
/// [`PemError`] if a block is truncated or is not valid base64. `what` names the input in the error.
pub fn decode(what: &str, text: &str) -> Result<Vec<Block>, PemError> {
    armor::blocks(text).iter().map(|block| decode_block(what, text, block)).collect()
}

/// Decodes each block on its own, and returns it with the number of its first line. Lines must end in `\n`.
/// The error for a damaged block describes the damage.
#[must_use]
pub fn decode_each(text: &str) -> Vec<(usize, Result<Block, String>)> {
    let mut line = 1;
    let mut counted = 0;
    let decode = |RawPemBlock { label, start, body }| {
        line += text.get(counted..start).unwrap_or_default().matches('\n').count();
        counted = counted.max(start);
        let block = match body.map(|body| BASE64.decode(armor::base64(body))) {
            Some(Ok(der)) => Ok(Block { label, der }),
            Some(Err(error)) => Err(format!("the PEM block {label} is not base64: {error}")),
            None => Err(format!(
                "the PEM block {label} is truncated: it needs a BEGIN and an END line, with five hyphens on each side"
            )),
        };
        (line, block)
    };
    armor::blocks(text).into_iter().map(decode).collect()
}

/// Decodes all blocks with this label, and ignores the others. The result is never empty.
///
/// # Errors
/// [`PemError`] if there is no such block, or if one is malformed.
pub fn decode_all(what: &str, label: &str, text: &str) -> Result<Vec<Vec<u8>>, PemError> {
    let blocks = armor::blocks(text);
    let wanted = blocks.iter().filter(|block| block.label == label);
    let found: Vec<_> =
        wanted.map(|block| Ok(decode_block(what, text, block)?.der)).collect::<Result<_, PemError>>()?;
    if found.is_empty() { Err(missing(what, label, &blocks)) } else { Ok(found) }
}

/// Whether input starts like a SEQUENCE of 128 bytes or more (X.690 section 8.1.3.5), as certificates do and no text does.
#[must_use]
pub fn is_der(bytes: &[u8]) -> bool {
    matches!(bytes, [0x30, 0x80..=0x84, ..])
}

/// Returns DER input unchanged, or decodes the first block with this label from PEM [text](text_encoding::pem_text).
///
/// # Errors
/// See [`decode_all`].
pub fn der_or_pem(what: &str, label: &str, bytes: &[u8]) -> Result<Vec<u8>, PemError> {
    Ok(der_or_all_pem(what, label, bytes)?.swap_remove(0))
}

/// Like [`der_or_pem`], but returns all blocks with this label. The result is never empty.
///
/// Certificates may also be in a PKCS#7 bundle, and a signing request may be a modem's response to `AT%KEYGEN`.
///
/// # Errors
/// See [`decode_all`].
pub fn der_or_all_pem(what: &str, label: &str, bytes: &[u8]) -> Result<Vec<Vec<u8>>, PemError> {
    let error = |reason: &str| PemError { what: what.to_owned(), reason: reason.to_owned() };
    let unbundle = |der: Vec<u8>| match Pkcs7Bundle::is_bundle(&der) {
        true if label == CERTIFICATE => {
            Pkcs7Bundle::parse(&der).map(|bundle| bundle.certificates).map_err(error)
        }
        true => Err(error(&format!("expected {label}, found a PKCS#7 bundle"))),
        false => Ok(vec![der]),
    };
    // Check for DER first, because it may contain PEM text.
    if is_der(bytes) {
        let inside = bytes.get(2 + usize::from(bytes[1] - 0x80)..).unwrap_or_default();
        return if inside.starts_with(&PKCS12_VERSION) {
            Err(error(REMEDY_PKCS12))
        } else {
            unbundle(bytes.to_vec())
        };
    }
    let text = match text_encoding::pem_text(bytes) {
        // A short SEQUENCE starts with the digit 0 and its exact length.
        Err(_) if matches!(bytes, [0x30, length, rest @ ..] if rest.len() == usize::from(*length)) => {
            return Ok(vec![bytes.to_vec()]);
        }
        text => text.map_err(|problem| error(&format!("it is neither DER nor PEM: {problem}")))?,
    };
    let blocks = armor::blocks(&text);
    if blocks.is_empty() {
        let request = (label == CERTIFICATE_REQUEST).then(|| keygen::signing_request(&text)).flatten();
        return Ok(vec![request.transpose().map_err(error)?.unwrap_or_else(|| bytes.to_vec())]);
    }
    let mut found = Vec::new();
    for block in &blocks {
        if block.label == label || (label == CERTIFICATE && PKCS7_LABELS.contains(&block.label.as_str())) {
            found.extend(unbundle(decode_block(what, &text, block)?.der)?);
        }
    }
    if found.is_empty() { Err(missing(what, label, &blocks)) } else { Ok(found) }
}

fn decode_block(what: &str, text: &str, block: &RawPemBlock<'_>) -> Result<Block, PemError> {
    let label = &block.label;
    let broken = |problem: &str| broken(what, text, block, problem);
    let Some(body) = block.body else {
        let problem =
            format!("is truncated: it needs both -----BEGIN {label}----- and -----END {label}-----");
        return Err(broken(&problem));
    };
    if body.contains(ENCRYPTED_HEADER) {
        return Err(broken(REMEDY_ENCRYPTED));
    }
    decode_body(what, text, block, body)
}

/// Decodes the base64 of a block, without headers.
fn decode_body(what: &str, text: &str, block: &RawPemBlock<'_>, body: &str) -> Result<Block, PemError> {
    let der = BASE64.decode(armor::base64(body));
    let der = der.map_err(|error| broken(what, text, block, &format!("is not base64: {error}")))?;
    Ok(Block { label: block.label.clone(), der })
}

fn broken(what: &str, text: &str, block: &RawPemBlock<'_>, problem: &str) -> PemError {
    PemError { what: what.to_owned(), reason: format!("{} {problem}", location(text, block)) }
}

/// Describes a block's location for error messages.
fn location(text: &str, block: &RawPemBlock<'_>) -> String {
    format!("line {}: the PEM block {}", text_encoding::line_at(text, block.start), block.label)
}

fn missing(what: &str, label: &str, blocks: &[RawPemBlock<'_>]) -> PemError {
    let found: Vec<&str> = blocks.iter().map(|block| block.label.as_str()).collect();
    let remedy = if found.contains(&"PKCS7") { REMEDY_PKCS7 } else { "" };
    let found = if found.is_empty() { "no PEM block".to_owned() } else { found.join(", ") };
    PemError { what: what.to_owned(), reason: format!("expected a PEM block {label}, found {found}{remedy}") }
}
