//! The CRLs are assembled from DER values, because no library writes invalid ones.

use rcgen::{CertificateParams, DnType, IsCa, KeyPair, KeyUsagePurpose, SigningKey as _};
use revoq_credentials::Fingerprint;
use revoq_credentials::RevocationReason::{CertificateHold, KeyCompromise, Unspecified};
use revoq_state::revocation::crl::ListedSerial;

use super::der::{BOOLEAN, ENUMERATED, OCTET_STRING, OID, UTC_TIME};
use super::*;

/// The time of every CRL and entry.
const TIME: &[u8] = b"260101000000Z";
const NOW: Millis = Millis(1_767_225_600_000);

fn value(tag: u8, contents: &[u8]) -> Vec<u8> {
    let length = match u16::try_from(contents.len()).expect("a short value").to_be_bytes() {
        [0, short @ ..0x80] => vec![short],
        [0, low] => vec![0x81, low],
        [high, low] => vec![0x82, high, low],
    };
    [&[tag], &length[..], contents].concat()
}

fn sequence(values: &[Vec<u8>]) -> Vec<u8> {
    value(SEQUENCE, &values.concat())
}

/// A critical extension with the identifier 2.5.29.`id`.
fn extension(id: u8, der: &[u8]) -> Vec<u8> {
    sequence(&[value(OID, &[0x55, 29, id]), value(BOOLEAN, &[0xff]), value(OCTET_STRING, der)])
}

fn entry(serial: &[u8], extensions: &[Vec<u8>]) -> Vec<u8> {
    sequence(&[value(INTEGER, serial), value(UTC_TIME, TIME), sequence(extensions)])
}

fn reason(code: u8) -> Vec<u8> {
    extension(21, &value(ENUMERATED, &[code]))
}

struct Authority {
    der: Vec<u8>,
    key: KeyPair,
}

impl Authority {
    fn new(name: &str, key_usages: &[KeyUsagePurpose]) -> Authority {
        let mut params = CertificateParams::default();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.key_usages = key_usages.to_vec();
        Authority { der: params.self_signed(&key).expect("a certificate").der().to_vec(), key }
    }

    fn crl(&self, entries: &[Vec<u8>], extensions: &[Vec<u8>]) -> Vec<u8> {
        let algorithm = value(SEQUENCE, &rustls_pki_types::alg_id::ECDSA_SHA256);
        let signed = sequence(&[
            value(INTEGER, &[1]),
            algorithm.clone(),
            x509::parse(&self.der).expect("a certificate").subject,
            value(UTC_TIME, TIME),
            sequence(entries),
            value(EXPLICIT_0, &sequence(extensions)),
        ]);
        let signature = [vec![0], self.key.sign(&signed).expect("a signature")].concat();
        sequence(&[signed, algorithm, value(BIT_STRING, &signature)])
    }

    fn verify(&self, file: &[u8]) -> Result<VerifiedCrl, CrlError> {
        UnverifiedCrl::from_der(&decode(file)?)?.verify(&self.der, NOW)
    }
}

#[test]
fn seeded_entries_round_trip_and_overlong_serials_are_counted() {
    let reasons = [(1, Some(KeyCompromise)), (6, Some(CertificateHold)), (8, None), (77, Some(Unspecified))];
    let mut written = Vec::new();
    let mut expected = Vec::new();
    for seed in 0..500_u32 {
        let Fingerprint([length, choice, bytes @ ..]) = Fingerprint::of(&seed.to_be_bytes());
        let serial = &bytes[..usize::from(length % 24)];
        let (code, meaning) = reasons[usize::from(choice % 4)];
        written.push(entry(serial, &[reason(code)]));
        expected.extend(ListedSerial::from_der_contents(serial).map(|serial| (serial, meaning)));
    }
    let der = Authority::new("Factory", &[]).crl(&written, &[]);
    let read = UnverifiedCrl::from_der(&der).and_then(|crl| crl.entries()).expect("a valid CRL");
    assert!(read.skipped > 0 && read.skipped == 500 - expected.len() as u64);
    assert!(read.listed.iter().map(|entry| (entry.serial, entry.reason)).eq(expected));
}

#[test]
fn every_truncation_and_every_changed_bit_is_rejected() {
    let authority = Authority::new("Factory", &[]);
    let der = authority.crl(&[entry(&[7], &[reason(1)])], &[extension(20, &[INTEGER, 1, 5])]);
    assert!(authority.verify(&der).is_ok());
    for index in 1..der.len() {
        assert_eq!(authority.verify(&der[..index]).err(), Some(CrlError::Truncated), "{index}");
        for bit in 0..8 {
            let mut changed = der.clone();
            changed[index] ^= 1 << bit;
            assert!(authority.verify(&changed).is_err(), "byte {index}, bit {bit}");
        }
    }
}

#[test]
fn unusable_files_are_rejected_with_their_cause() {
    let authority = Authority::new("Factory", &[]);
    let valid = authority.crl(&[], &[]);
    let unknown = CrlError::CriticalExtension("2.5.29.99".to_owned());
    let with = |extension| authority.crl(&[], &[extension]);
    let with_entry = |extensions: &[Vec<u8>]| authority.crl(&[entry(&[1], extensions)], &[]);
    for (file, expected) in [
        (Vec::new(), CrlError::NotACrl),
        (b"<html>Sign in</html>".to_vec(), CrlError::NotACrl),
        (vec![0; CRL_BYTES_MAX + 1], CrlError::TooLarge),
        (valid.repeat(2), CrlError::TrailingBytes(valid.len())),
        (pem::encode(PEM_LABEL, &valid).repeat(2).into_bytes(), CrlError::Several(2)),
        (with(extension(99, &[])), unknown.clone()),
        (with(extension(28, &[SEQUENCE, 3, 0x84, 1, 0xff])), CrlError::Indirect),
        (with(extension(28, &[SEQUENCE, 3, 0x85, 1, 0xff])), CrlError::AttributeCertificates),
        (with(extension(27, &[INTEGER, 1, 1])), CrlError::Malformed("cRLNumber")),
        (with_entry(&[extension(99, &[])]), unknown),
        (with_entry(&[extension(29, &[])]), CrlError::Indirect),
        (with_entry(&[extension(21, &[])]), CrlError::Malformed("reasonCode")),
        (with_entry(&[reason(1), reason(8)]), CrlError::Malformed("crlEntryExtensions")),
    ] {
        assert_eq!(authority.verify(&file).err(), Some(expected));
    }
}

#[test]
fn pem_is_read_as_windows_saves_it() {
    let der = Authority::new("Factory", &[]).crl(&[], &[]);
    let text = format!("\u{feff}Issuer: Factory\n{}", pem::encode(PEM_LABEL, &der)).replace('\n', "\r\n");
    for file in [text.encode_utf16().flat_map(u16::to_le_bytes).collect(), text.into_bytes()] {
        assert_eq!(decode(&file).as_deref(), Ok(&der[..]));
    }
}

#[test]
fn the_signer_needs_the_name_the_key_and_the_key_usage() {
    let [signer, namesake, other] = ["Factory", "Factory", "Other"].map(|name| Authority::new(name, &[]));
    let der = signer.crl(&[], &[]);
    let name = || "CN=Factory".to_owned();
    let crl = UnverifiedCrl::from_der(&der).expect("valid");
    let all = [other.der, namesake.der, signer.der];
    let verify = |count: usize, now| crl.verify_with_any(&all[..count], now).map(|crl| crl.issuer);
    assert_eq!(verify(1, NOW), Err(CrlError::UnknownIssuer(name())));
    assert_eq!(verify(2, NOW), Err(CrlError::Signature(name())));
    assert_eq!(verify(3, Millis(NOW.0 - 300_000)).as_ref(), Ok(&all[2]));
    assert_eq!(verify(3, Millis(NOW.0 - 300_001)), Err(CrlError::Future(NOW)));
    let restricted = Authority::new("Factory", &[KeyUsagePurpose::KeyCertSign]);
    assert_eq!(restricted.verify(&restricted.crl(&[], &[])).err(), Some(CrlError::KeyUsage(name())));
}
