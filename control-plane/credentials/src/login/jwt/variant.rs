//! JWTs that name their audience or their device in another way than by `aud` and a string.

use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Encode};
use serde_json::Value;

use super::InvalidJwt;
use crate::names::{DeviceName, NameError};

const SPIFFE_SCHEME: &str = "spiffe://";

/// How an issuer's claims are read.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct JwtVariant {
    /// The claim that must contain an accepted audience: its name, or a JSON Pointer.
    #[n(0)]
    pub audience_claim: String,
    /// The form of the device claim.
    #[n(1)]
    pub device_format: DeviceFormat,
}

impl Default for JwtVariant {
    fn default() -> JwtVariant {
        JwtVariant { audience_claim: "aud".to_owned(), device_format: DeviceFormat::String }
    }
}

/// Maps the device claim to a device name. An issuer has one format, and no format gives two values the same name.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum DeviceFormat {
    /// The name itself.
    #[n(0)]
    String,
    /// An unsigned 64-bit integer. The name is its decimal form.
    #[n(1)]
    Integer,
    /// A SPIFFE ID at or below this one. The name is the whole ID without its scheme, with `:` for each `/`, so a
    /// revoked device gets no new name when the setting changes.
    #[n(2)]
    Spiffe(#[n(0)] String),
}

impl DeviceFormat {
    /// Claims are compared code point by code point (RFC 7519 section 7.3), so normalizing one would merge
    /// subjects that the issuer keeps apart. So would rounding a number.
    pub(super) fn device(&self, claim: &str, value: &Value) -> Result<DeviceName, InvalidJwt> {
        let name = match self {
            DeviceFormat::String => value.as_str().map(str::to_owned),
            DeviceFormat::Integer => value.as_u64().map(|number| number.to_string()),
            DeviceFormat::Spiffe(root) => {
                value.as_str().filter(|id| is_within(id, root)).and_then(spiffe_name)
            }
        };
        match name.as_deref().and_then(|name| name.parse::<DeviceName>().ok()) {
            Some(device) if Some(device.as_str()) == name.as_deref() => Ok(device),
            Some(_) => Err(InvalidJwt::NotNormalized(claim.to_owned())),
            None => Err(InvalidJwt::Device(claim.to_owned(), self.requirement())),
        }
    }

    fn requirement(&self) -> String {
        match self {
            DeviceFormat::String => "a string that is a valid device name".to_owned(),
            DeviceFormat::Integer => {
                "an unsigned 64-bit integer without quotes, fraction or exponent".to_owned()
            }
            DeviceFormat::Spiffe(root) => {
                let most = SPIFFE_SCHEME.len() + DeviceName::LENGTH_MAX;
                format!(
                    "a SPIFFE ID within {root} of at most {most} characters, whose segments have only ASCII \
                     letters, digits, `.`, `_` and `-`, and are not empty, `.` or `..`"
                )
            }
        }
    }
}

impl FromStr for DeviceFormat {
    type Err = NameError;

    fn from_str(text: &str) -> Result<DeviceFormat, NameError> {
        let root = text.strip_suffix('/').unwrap_or(text);
        match text {
            "string" => Ok(DeviceFormat::String),
            "integer" => Ok(DeviceFormat::Integer),
            _ if spiffe_name(root).is_some_and(|name| name.len() <= DeviceName::LENGTH_MAX) => {
                Ok(DeviceFormat::Spiffe(root.to_owned()))
            }
            _ => {
                let rule = "string, integer, or a SPIFFE ID such as spiffe://example.org or spiffe://example.org/devices";
                Err(NameError::new("device format", text, rule))
            }
        }
    }
}

impl fmt::Display for DeviceFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            DeviceFormat::String => "string",
            DeviceFormat::Integer => "integer",
            DeviceFormat::Spiffe(root) => root,
        })
    }
}

/// A SPIFFE ID without its path.
pub(super) fn trust_domain_id(id: &str) -> Option<&str> {
    let domain = id.strip_prefix(SPIFFE_SCHEME)?.split('/').next()?;
    id.get(..SPIFFE_SCHEME.len() + domain.len())
}

fn is_within(id: &str, root: &str) -> bool {
    id.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// `None` unless the ID is valid (SPIFFE-ID section 2). A valid ID has no `:` after its scheme.
fn spiffe_name(id: &str) -> Option<String> {
    let rest = id.strip_prefix(SPIFFE_SCHEME)?;
    let is_segment = |segment: &str| {
        !matches!(segment, "" | "." | "..")
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    let has_upper_case_domain = trust_domain_id(id)?.bytes().any(|byte| byte.is_ascii_uppercase());
    (!has_upper_case_domain && rest.split('/').all(is_segment)).then(|| rest.replace('/', ":"))
}
