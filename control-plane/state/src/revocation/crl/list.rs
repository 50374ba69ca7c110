//! A parsed revocation list, in a form that is compact enough for millions of entries.

use std::cmp::{Ordering, Reverse};
use std::fmt;

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};
use revoq_credentials::{Fingerprint, Millis, RevocationReason, Serial};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

/// A full or delta list whose signature has been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevocationList {
    header: CrlHeader,
    entries: Vec<CrlEntry>,
}

impl RevocationList {
    /// Creates a list. If a serial number has several entries, the most severe one counts.
    pub fn new(header: CrlHeader, mut entries: Vec<CrlEntry>) -> RevocationList {
        entries.sort_unstable_by(|one, other| {
            let rank = |entry: &CrlEntry| (Reverse(entry.severity()), entry.reason);
            one.serial.cmp(&other.serial).then_with(|| rank(one).cmp(&rank(other)))
        });
        entries.dedup_by_key(|entry| entry.serial);
        RevocationList { header, entries }
    }

    /// The list's identity and its position in the issuer's sequence.
    pub fn header(&self) -> &CrlHeader {
        &self.header
    }

    /// The entries, ordered by serial number.
    pub fn entries(&self) -> &[CrlEntry] {
        &self.entries
    }
}

/// The fields of a list other than its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct CrlHeader {
    /// SHA-256 of the list.
    #[n(0)]
    pub digest: Fingerprint,
    /// The CA certificate that verified the signature.
    #[n(1)]
    pub signer: Fingerprint,
    /// SHA-256 of the issuing distribution point. `None` covers all certificates of the issuer.
    #[n(2)]
    pub scope: Option<Fingerprint>,
    /// The CRL number.
    #[n(3)]
    pub number: Option<CrlNumber>,
    /// The base CRL number of a delta list. `None` for a full list.
    #[n(4)]
    pub base: Option<CrlNumber>,
    /// When the list was issued.
    #[n(5)]
    pub this_update: Millis,
    /// When the next list is due.
    #[n(6)]
    pub next_update: Option<Millis>,
}

impl CrlHeader {
    /// The list's position in the issuer's sequence.
    pub fn version(&self) -> CrlVersion {
        CrlVersion { number: self.number, this_update: self.this_update }
    }

    pub(crate) fn is_older_than(&self, other: &CrlHeader) -> bool {
        self.version().compare(&other.version()).then(self.this_update.cmp(&other.this_update)).is_lt()
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for CrlHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", if self.base.is_some() { "delta" } else { "full" }, self.version())
    }
}

/// A position in an issuer's sequence of lists. The default precedes every list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct CrlVersion {
    /// The CRL number.
    #[n(0)]
    pub number: Option<CrlNumber>,
    /// When the list was issued.
    #[n(1)]
    pub this_update: Millis,
}

impl CrlVersion {
    /// Compares by number, or by time if either list has no number.
    pub(crate) fn compare(&self, other: &CrlVersion) -> Ordering {
        match (self.number, other.number) {
            (Some(own), Some(other)) => own.cmp(&other),
            _ => self.this_update.cmp(&other.this_update),
        }
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for CrlVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.number {
            Some(number) => write!(f, "list {number} of {}", self.this_update),
            None => write!(f, "list of {}", self.this_update),
        }
    }
}

/// A CRL number (RFC 5280 section 5.2.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct CrlNumber(#[cbor(n(0), with = "minicbor::bytes")] [u8; 20]);

impl CrlNumber {
    /// Reads a big-endian number; `None` if it needs more than 20 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<CrlNumber> {
        let digits = without_leading_zeros(bytes);
        let mut padded = [0; 20];
        let start = padded.len().checked_sub(digits.len())?;
        padded[start..].copy_from_slice(digits);
        Some(CrlNumber(padded))
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for CrlNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            [0, 0, 0, 0, low @ ..] => write!(f, "{}", u128::from_be_bytes(low)),
            _ => write!(f, "0x{}", hex::encode(without_leading_zeros(&self.0))),
        }
    }
}

/// An entry of a list, or a change to the stored entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct CrlEntry {
    /// The certificate's serial number.
    #[n(0)]
    pub serial: ListedSerial,
    /// The reason code. `None` is removeFromCRL.
    #[n(1)]
    pub reason: Option<RevocationReason>,
}

impl CrlEntry {
    /// The reason, if the entry is a permanent revocation.
    pub(crate) fn revocation(&self) -> Option<RevocationReason> {
        self.reason.filter(|reason| *reason != RevocationReason::CertificateHold)
    }

    pub(crate) fn is_hold(&self) -> bool {
        self.reason == Some(RevocationReason::CertificateHold)
    }

    /// Ranks entries by their consequences.
    pub(crate) fn severity(&self) -> u8 {
        match self.reason {
            None => 0,
            Some(RevocationReason::CertificateHold) => 1,
            Some(RevocationReason::Superseded) => 2,
            Some(RevocationReason::CaCompromise) => 4,
            Some(RevocationReason::KeyCompromise) => 5,
            Some(_) => 3,
        }
    }
}

/// A serial number with its sign. Unlike [`Serial`], it distinguishes `00 FF` from `FF`.
///
/// Values sort like the keys of the certificates' serial number index, so the two can be merged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedSerial {
    length: u8,
    /// As in [`Serial`], followed by zeros.
    bytes: [u8; Serial::LENGTH_MAX],
    is_negative: bool,
}

impl ListedSerial {
    /// Reads the contents of a DER INTEGER. Returns `None` if the number is empty or has more than 20 bytes.
    /// A certificate with such a serial number cannot be registered or trusted.
    pub fn from_der_contents(contents: &[u8]) -> Option<ListedSerial> {
        ListedSerial::new(without_leading_zeros(contents), *contents.first()? >= 0x80)
    }

    pub(crate) fn new(digits: &[u8], is_negative: bool) -> Option<ListedSerial> {
        let length = u8::try_from(digits.len()).ok().filter(|length| *length > 0)?;
        let mut bytes = [0; Serial::LENGTH_MAX];
        bytes.get_mut(..digits.len())?.copy_from_slice(digits);
        Some(ListedSerial { length, bytes, is_negative })
    }

    pub(crate) fn of_certificate(der: &[u8]) -> Option<ListedSerial> {
        ListedSerial::from_der_contents(X509Certificate::from_der(der).ok()?.1.raw_serial())
    }

    pub(crate) fn unsigned(&self) -> Serial {
        Serial::from_bytes(self.digits()).expect("there are 1 to 20 digits")
    }

    /// Encodes the number so that the bytes sort like the values.
    pub(crate) fn to_key(self) -> Vec<u8> {
        [&[self.length], self.digits(), &[u8::from(self.is_negative)]].concat()
    }

    pub(crate) fn from_key(key: &[u8]) -> Option<ListedSerial> {
        let [_, digits @ .., sign] = key else { return None };
        ListedSerial::new(digits, *sign != 0)
    }

    fn digits(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }
}

impl<C> Encode<C> for ListedSerial {
    fn encode<W: encode::Write>(&self, e: &mut Encoder<W>, _: &mut C) -> Result<(), encode::Error<W::Error>> {
        e.bytes(&self.to_key())?.ok()
    }
}

impl<'b, C> Decode<'b, C> for ListedSerial {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
        ListedSerial::from_key(d.bytes()?).ok_or_else(|| decode::Error::message("invalid serial number"))
    }
}

/// Zero keeps a single byte.
fn without_leading_zeros(bytes: &[u8]) -> &[u8] {
    &bytes[bytes.iter().position(|byte| *byte != 0).unwrap_or(bytes.len().saturating_sub(1))..]
}
