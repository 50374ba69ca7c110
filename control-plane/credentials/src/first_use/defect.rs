//! Defects of CA certificates that path validation with `webpki` overlooks, and that a rule can accept by name.

use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Encode};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::FromDer as _;

use crate::names::NameError;

/// A reason to reject the certificates below a CA.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaDefect {
    /// Its key usage lacks keyCertSign (RFC 5280 section 4.2.1.3).
    NoKeyCertSign,
    /// It requires an explicit policy (RFC 5280 section 4.2.1.11), and Revoq does not process certificate policies.
    PolicyConstraints,
}

impl CaDefect {
    /// Every defect.
    pub const ALL: [CaDefect; 2] = [CaDefect::NoKeyCertSign, CaDefect::PolicyConstraints];

    /// Whether a DER CA certificate has the defect. The constraints of a root do not apply (RFC 5280 section 6.1).
    pub fn is_in(self, der: &[u8]) -> bool {
        let Ok((_, certificate)) = X509Certificate::from_der(der) else { return false };
        certificate.extensions().iter().any(|extension| match (self, extension.parsed_extension()) {
            (CaDefect::NoKeyCertSign, ParsedExtension::KeyUsage(usage)) => !usage.key_cert_sign(),
            (CaDefect::PolicyConstraints, ParsedExtension::PolicyConstraints(constraints)) => {
                constraints.require_explicit_policy.is_some() && certificate.subject() != certificate.issuer()
            }
            _ => false,
        })
    }

    /// The defect as a clause about a certificate.
    pub fn description(self) -> &'static str {
        match self {
            CaDefect::NoKeyCertSign => "has a key usage without keyCertSign",
            CaDefect::PolicyConstraints => {
                "requires an explicit certificate policy, which Revoq cannot check"
            }
        }
    }

    fn name(self) -> &'static str {
        match self {
            CaDefect::NoKeyCertSign => "no-key-cert-sign",
            CaDefect::PolicyConstraints => "policy-constraints",
        }
    }

    fn bit(self) -> u8 {
        1 << self as u8
    }
}

impl fmt::Display for CaDefect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for CaDefect {
    type Err = NameError;

    fn from_str(text: &str) -> Result<CaDefect, NameError> {
        let found = CaDefect::ALL.into_iter().find(|defect| defect.name() == text);
        found.ok_or_else(|| NameError::new("defect", text, "give no-key-cert-sign or policy-constraints"))
    }
}

/// A set of defects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct CaDefects(#[n(0)] u8);

impl CaDefects {
    /// Whether the set has this defect.
    pub fn contains(self, defect: CaDefect) -> bool {
        self.0 & defect.bit() != 0
    }

    /// The defects, in a fixed order.
    pub fn iter(self) -> impl Iterator<Item = CaDefect> {
        CaDefect::ALL.into_iter().filter(move |defect| self.contains(*defect))
    }
}

impl FromIterator<CaDefect> for CaDefects {
    fn from_iter<I: IntoIterator<Item = CaDefect>>(defects: I) -> CaDefects {
        CaDefects(defects.into_iter().fold(0, |bits, defect| bits | defect.bit()))
    }
}
