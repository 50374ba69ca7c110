//! The certificate fields from which device names and labels are derived.

use std::fmt;
use std::str::FromStr;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use super::name::{attribute_name, is_attribute, value_text};
use super::spellings::stored_attribute_name;
use super::{X509Error, describe, field};
use crate::names::NameError;

/// A certificate field: `cn`, `dn.OU`, `san.dns`, `san.uri` or `san.email`. If it has several values, the
/// first is used.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Field {
    /// An attribute of the subject, by its short name or OID.
    Subject(String),
    /// A DNS name among the subject alternative names.
    Dns,
    /// A URI among the subject alternative names.
    Uri,
    /// An email address among the subject alternative names.
    Email,
}

impl FromStr for Field {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Field, NameError> {
        let attribute =
            |name: &str| Some(stored_attribute_name(name.trim())).filter(|name| is_attribute(name));
        let field = match text {
            "cn" => Some(Field::Subject("CN".to_owned())),
            "san.dns" => Some(Field::Dns),
            "san.uri" => Some(Field::Uri),
            "san.email" => Some(Field::Email),
            _ => text.strip_prefix("dn.").and_then(attribute).map(Field::Subject),
        };
        let rule = "one of ${cn}, ${san.dns}, ${san.uri}, ${san.email}, or ${dn.OU} with any \
                    attribute of the subject";
        field.ok_or_else(|| NameError::new("field", &format!("${{{text}}}"), rule))
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Field::Subject(name) if name == "CN" => f.write_str("cn"),
            Field::Subject(name) => write!(f, "dn.{name}"),
            Field::Dns => f.write_str("san.dns"),
            Field::Uri => f.write_str("san.uri"),
            Field::Email => f.write_str("san.email"),
        }
    }
}

/// The field values of a certificate, in the order in which they appear.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fields(Vec<(Field, String)>);

impl Fields {
    /// Reads the fields of a DER certificate.
    ///
    /// # Errors
    /// The certificate is malformed.
    pub fn of(der: &[u8]) -> Result<Fields, X509Error> {
        let (_, certificate) =
            X509Certificate::from_der(der).map_err(|error| X509Error::Malformed(describe(error)))?;
        let subject = certificate.subject().iter_attributes();
        let subject = subject.filter_map(|of| Some((Field::Subject(attribute_name(of)), value_text(of)?)));
        let extension = certificate
            .subject_alternative_name()
            .map_err(|error| field("subject alternative names", error.to_string()))?;
        let names = extension.iter().flat_map(|extension| &extension.value.general_names);
        let names = names.filter_map(|name| match name {
            GeneralName::DNSName(name) => Some((Field::Dns, (*name).to_owned())),
            GeneralName::URI(uri) => Some((Field::Uri, (*uri).to_owned())),
            GeneralName::RFC822Name(address) => Some((Field::Email, (*address).to_owned())),
            _ => None,
        });
        Ok(Fields(subject.chain(names).collect()))
    }

    /// The first value of a field.
    pub fn value(&self, field: &Field) -> Option<&str> {
        self.0.iter().find(|(of, _)| of == field).map(|(_, value)| value.as_str())
    }
}
