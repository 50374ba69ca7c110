//! Subject alternative names (RFC 5280 section 4.2.1.6).

use std::fmt;
use std::net::IpAddr;

use rcgen::SanType;
use x509_parser::extensions::GeneralName;

use crate::error::Error;

/// The maximum number of names in a certificate, not counting the device's identity URI.
pub const NAMES_MAX: usize = 64;
/// The maximum length of a name in bytes.
const NAME_BYTES_MAX: usize = 255;
/// The prefix of identity URIs, which cannot be requested.
const RESERVED_URI: &str = "urn:revoq:";

const EXPECTED_FORMS: &str = "expected DNS:name, IP:address, URI:uri or email:mailbox";

/// A subject alternative name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SubjectAltName {
    Dns(String),
    Ip(IpAddr),
    Uri(String),
    Email(String),
}

impl SubjectAltName {
    /// Parses OpenSSL's notation: `DNS:…`, `IP:…`, `URI:…` or `email:…`.
    pub fn parse(field: &'static str, text: &str) -> Result<SubjectAltName, Error> {
        let wrong = |remedy: &str| Error::invalid(field, text, remedy);
        let (kind, name) = text.split_once(':').ok_or_else(|| wrong(EXPECTED_FORMS))?;
        let san = match kind.to_ascii_lowercase().as_str() {
            "dns" => SubjectAltName::Dns(name.to_owned()),
            "ip" => SubjectAltName::Ip(
                name.parse().map_err(|_| wrong("expected an IPv4 or IPv6 address after IP:"))?,
            ),
            "uri" => SubjectAltName::Uri(name.to_owned()),
            "email" => SubjectAltName::Email(name.to_owned()),
            _ => return Err(wrong(EXPECTED_FORMS)),
        };
        san.check(field)?;
        Ok(san)
    }

    /// Parses a broker node's host name, which is an IP address or a DNS name.
    pub fn host(field: &'static str, text: &str) -> Result<SubjectAltName, Error> {
        let san = text.parse().map_or_else(|_| SubjectAltName::Dns(text.to_owned()), SubjectAltName::Ip);
        san.check(field)?;
        Ok(san)
    }

    /// Validates a name from a CSR. Unsupported types are rejected rather than silently dropped.
    pub fn requested(field: &'static str, name: &GeneralName<'_>) -> Result<SubjectAltName, Error> {
        let san = SubjectAltName::from_general_name(name).ok_or_else(|| {
            let found = match name {
                GeneralName::OtherName(kind, _) => format!("a name of the type {}", kind.to_id_string()),
                other => other.to_string(),
            };
            let remedy = "only DNS, IP, URI and email names are supported; specify the names with --san";
            Error::invalid(field, found, remedy)
        })?;
        san.check(field)?;
        Ok(san)
    }

    /// Converts a name from a certificate without validating it. Returns `None` for an unsupported type.
    pub(crate) fn from_general_name(name: &GeneralName<'_>) -> Option<SubjectAltName> {
        Some(match name {
            GeneralName::DNSName(name) => SubjectAltName::Dns((*name).to_owned()),
            GeneralName::URI(uri) => SubjectAltName::Uri((*uri).to_owned()),
            GeneralName::RFC822Name(mailbox) => SubjectAltName::Email((*mailbox).to_owned()),
            GeneralName::IPAddress(bytes) => SubjectAltName::Ip(address(bytes)?),
            _ => return None,
        })
    }

    fn check(&self, field: &'static str) -> Result<(), Error> {
        let wrong = |remedy: &str| Err(Error::invalid(field, self, remedy));
        let (SubjectAltName::Dns(name) | SubjectAltName::Uri(name) | SubjectAltName::Email(name)) = self
        else {
            return Ok(());
        };
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return wrong("a name must be 1 to 255 bytes long");
        }
        if !name.bytes().all(|byte| byte.is_ascii_graphic()) {
            return wrong("a name must be printable ASCII without spaces; use its ASCII-encoded form");
        }
        match self {
            SubjectAltName::Dns(_) if !is_dns_name(name) => {
                wrong("expected a DNS name, optionally with * as its first label")
            }
            SubjectAltName::Uri(_) if name.to_ascii_lowercase().starts_with(RESERVED_URI) => {
                wrong("the prefix urn:revoq: is reserved for the control plane")
            }
            SubjectAltName::Uri(_) if !name.contains(':') => wrong("expected a URI with its scheme"),
            SubjectAltName::Email(_) if !is_mailbox(name) => wrong("expected local-part@domain"),
            _ => Ok(()),
        }
    }

    pub(crate) fn to_rcgen(&self) -> Result<SanType, Error> {
        Ok(match self {
            SubjectAltName::Dns(name) => {
                SanType::DnsName(name.as_str().try_into().map_err(super::signing_error)?)
            }
            SubjectAltName::Uri(uri) => SanType::URI(uri.as_str().try_into().map_err(super::signing_error)?),
            SubjectAltName::Email(mailbox) => {
                SanType::Rfc822Name(mailbox.as_str().try_into().map_err(super::signing_error)?)
            }
            SubjectAltName::Ip(address) => SanType::IpAddress(*address),
        })
    }
}

impl fmt::Display for SubjectAltName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SubjectAltName::Dns(name) => write!(f, "DNS:{name}"),
            SubjectAltName::Ip(address) => write!(f, "IP:{address}"),
            SubjectAltName::Uri(uri) => write!(f, "URI:{uri}"),
            SubjectAltName::Email(mailbox) => write!(f, "email:{mailbox}"),
        }
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

fn is_dns_name(name: &str) -> bool {
    let name = name.strip_prefix("*.").unwrap_or(name);
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
    };
    name.split('.').all(label)
}

fn is_mailbox(name: &str) -> bool {
    name.rsplit_once('@').is_some_and(|(local, domain)| !local.is_empty() && is_dns_name(domain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_names_parse_and_invalid_names_are_rejected() {
        for good in [
            "DNS:device-1.example",
            "DNS:*.example",
            "IP:10.0.0.1",
            "IP:::1",
            "URI:urn:x:1",
            "email:a@b.example",
            "dns:localhost",
        ] {
            SubjectAltName::parse("names", good).expect(good);
        }
        for bad in [
            "",
            "example",
            "DNS:",
            "DNS:a b",
            "DNS:-a",
            "DNS:a..b",
            "IP:10.0.0",
            "URI:nothing",
            "URI:urn:revoq:default:other",
            "URI:URN:Revoq:default:other",
            "email:a",
            "email:@b",
            "RID:1.2",
            "DNS:\u{fc}ber",
        ] {
            let error = SubjectAltName::parse("names", bad).expect_err(bad).to_string();
            assert!(error.starts_with("names `"), "{error}");
        }
        assert!(SubjectAltName::parse("names", &format!("DNS:{}", "a.".repeat(200))).is_err(), "too long");
    }
}
