//! CRL partitions: the one that a certificate belongs to, and those that a list covers.

use minicbor::{Decode, Encode};
use x509_parser::asn1_rs::Any;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::name_id::{id_of, name_id};
use crate::ids::Fingerprint;
use crate::limits::CERTIFICATE_BYTES_MAX;

const CRL_DISTRIBUTION_POINTS: &[u8] = &[0x55, 29, 31];
const AUTHORITY_KEY_IDENTIFIER: &[u8] = &[0x55, 29, 35];
/// The tags of two kinds of `GeneralName`.
const DIRECTORY_NAME: u32 = 4;
const URI: u32 = 6;
/// The `ReasonFlags` from keyCompromise to privilegeWithdrawn. The last flag is for attribute certificates.
const ALL_REASONS: u8 = 0x7f;

/// The certificates and reasons that a list covers (RFC 5280 section 5.2.5).
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CrlScope {
    /// SHA-256 of the issuing distribution point.
    #[n(0)]
    pub digest: Fingerprint,
    /// The names of the distribution point. Empty if the list is not limited to one.
    #[n(1)]
    names: Vec<Fingerprint>,
    /// Set if the list covers only CA certificates, or only the others.
    #[n(2)]
    is_for_cas: Option<bool>,
    #[n(3)]
    reasons: u8,
}

impl CrlScope {
    /// Reads a DER issuing distribution point; `None` if it is malformed or larger than any certificate.
    pub fn of(der: &[u8]) -> Option<CrlScope> {
        let (_, fields) = elements(der).next().filter(|_| der.len() <= CERTIFICATE_BYTES_MAX)?;
        let digest = Fingerprint::of(der);
        let mut scope = CrlScope { digest, names: Vec::new(), is_for_cas: None, reasons: ALL_REASONS };
        for field in elements(fields) {
            match field {
                (0, name) => {
                    scope.names = names(name).map(|(tag, name)| id(tag, name)).collect();
                    scope.names.first()?;
                }
                (tag @ (1 | 2), [1..=0xff]) => scope.is_for_cas = Some(tag == 2),
                (3, bits) => scope.reasons = bits.get(1)? & ALL_REASONS,
                _ => {}
            }
        }
        Some(scope)
    }

    /// Whether the list covers every reason, whichever distribution points a certificate has.
    pub fn is_unpartitioned(&self) -> bool {
        self.names.is_empty() && self.reasons == ALL_REASONS
    }
}

/// The fields of a certificate that decide which lists cover it.
pub struct CrlPartition {
    /// Equal for the certificates of an issuer that the same lists cover. It is part of row keys.
    pub id: Fingerprint,
    /// The first URL among the distribution points.
    pub url: Option<String>,
    names: Vec<Fingerprint>,
    is_ca: bool,
}

impl CrlPartition {
    /// Reads a DER certificate; `None` if it is malformed or self-issued.
    pub fn of(der: &[u8]) -> Option<CrlPartition> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let issuer = id_of(certificate.issuer());
        let is_ca = certificate.is_ca();
        let [points, key] = [CRL_DISTRIBUTION_POINTS, AUTHORITY_KEY_IDENTIFIER].map(|oid| {
            let found = certificate.extensions().iter().find(|extension| extension.oid.as_bytes() == oid);
            found.map_or_default(|extension| extension.value)
        });
        let fields = elements(points).flat_map(|(_, all)| elements(all)).flat_map(|(_, one)| elements(one));
        let all: Vec<_> = fields.filter(|(tag, _)| *tag == 0).flat_map(|(_, name)| names(name)).collect();
        (issuer != id_of(certificate.subject())).then(|| CrlPartition {
            id: Fingerprint::of(&[&[u8::from(is_ca)], points, key].concat()),
            url: all.iter().find(|(tag, _)| *tag == URI).map(|(_, url)| url.escape_ascii().to_string()),
            // The issuer's name is an implicit distribution point (RFC 5280 section 6.3.3).
            names: all.iter().map(|&(tag, name)| id(tag, name)).chain([issuer]).collect(),
            is_ca,
        })
    }

    /// Whether these lists together would report a revocation for any reason.
    pub fn is_covered_by<'a>(&self, scopes: impl Iterator<Item = &'a CrlScope>) -> bool {
        let applicable = scopes.filter(|scope| {
            scope.is_for_cas.is_none_or(|is_for_cas| is_for_cas == self.is_ca)
                && (scope.names.is_empty() || scope.names.iter().any(|name| self.names.contains(name)))
        });
        applicable.fold(0, |reasons, scope| reasons | scope.reasons) == ALL_REASONS
    }
}

/// The elements of a `DistributionPointName`.
fn names(der: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    elements(der).flat_map(|(_, choice)| elements(choice))
}

fn id(tag: u32, name: &[u8]) -> Fingerprint {
    if tag == DIRECTORY_NAME { name_id(name) } else { Fingerprint::of(name) }
}

/// The tag number and contents of consecutive DER elements, up to the first malformed one.
fn elements(mut der: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        let (rest, element) = Any::from_der(der).ok()?;
        der = rest;
        Some((element.tag().0, element.data))
    })
}
