//! Validated names. They are parsed once on input, so a value of these types is always valid.

mod device_name;
mod label_value;
mod username;

use std::collections::BTreeMap;
use std::str::FromStr;

use minicbor::{Decode, Decoder, decode};

pub use device_name::DeviceName;
pub use label_value::LabelValue;
pub use username::Username;

/// One label of a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Label {
    /// The key, such as `site`.
    pub key: LabelKey,
    /// The value, which may be empty.
    pub value: LabelValue,
}

/// Labels of a device; at most [`LABELS_PER_DEVICE_MAX`](crate::limits::LABELS_PER_DEVICE_MAX).
pub type Labels = BTreeMap<LabelKey, LabelValue>;

/// An invalid value for a field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field} `{value}` is not valid: {rule}")]
pub struct NameError {
    /// The field that was being parsed.
    pub field: &'static str,
    /// The invalid value, truncated to 64 characters.
    pub value: String,
    /// The rule for valid values.
    pub rule: &'static str,
}

impl NameError {
    pub(crate) fn new(field: &'static str, value: &str, rule: &'static str) -> NameError {
        NameError { field, value: shorten(value), rule }
    }
}

/// Truncates a value to 64 characters, adding an ellipsis if it was longer.
pub fn shorten(value: &str) -> String {
    match value.char_indices().nth(64) {
        None => value.to_owned(),
        Some((end, _)) => format!("{}…", &value[..end]),
    }
}

struct NameRule {
    field: &'static str,
    text: &'static str,
    length_min: usize,
    length_max: usize,
    first: fn(u8) -> bool,
    rest: fn(u8) -> bool,
}

impl NameRule {
    fn check(&self, value: &str) -> Result<(), NameError> {
        let bytes = value.as_bytes();
        let good = (self.length_min..=self.length_max).contains(&bytes.len())
            && bytes.first().is_none_or(|&byte| (self.first)(byte))
            && bytes.iter().all(|&byte| (self.rest)(byte));
        if good { Ok(()) } else { Err(NameError::new(self.field, value, self.text)) }
    }
}

fn lower_or_digit(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit()
}

fn lower_name(byte: u8) -> bool {
    lower_or_digit(byte) || b"._-".contains(&byte)
}

fn alphanumeric(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
}

fn mixed_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._:@-".contains(&byte)
}

fn label_key(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._/-".contains(&byte)
}

/// Defines a validated string type, except for its parser.
macro_rules! text {
    ($(#[$doc:meta])* $Type:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $Type(std::sync::Arc<str>);

        impl $Type {
            /// The text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl AsRef<str> for $Type {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl std::borrow::Borrow<str> for $Type {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl std::fmt::Display for $Type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(&self.0)
            }
        }

        impl std::fmt::Debug for $Type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Debug::fmt(&*self.0, f)
            }
        }

        impl<C> minicbor::Encode<C> for $Type {
            fn encode<W: minicbor::encode::Write>(
                &self,
                e: &mut minicbor::Encoder<W>,
                _: &mut C,
            ) -> Result<(), minicbor::encode::Error<W::Error>> {
                e.str(&self.0)?.ok()
            }
        }
    };
}

pub(crate) use text;

macro_rules! name {
    ($(#[$doc:meta])* $Type:ident, $field:literal, $min:literal..=$max:literal, $first:ident, $rest:ident, $text:literal) => {
        text!(
            $(#[$doc])*
            #[doc = concat!("\n\nRule: ", $text, ".")]
            $Type
        );

        impl $Type {
            const RULE: NameRule = NameRule {
                field: $field, text: $text, length_min: $min, length_max: $max, first: $first, rest: $rest
            };

            /// The maximum length in bytes.
            pub const LENGTH_MAX: usize = $max;
        }

        impl FromStr for $Type {
            type Err = NameError;

            fn from_str(value: &str) -> Result<Self, NameError> {
                Self::RULE.check(value)?;
                Ok(Self(value.into()))
            }
        }

        impl<'b, C> Decode<'b, C> for $Type {
            fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
                d.str()?.parse().map_err(|error: NameError| decode::Error::message(error))
            }
        }
    };
}

name!(
    /// The name of a tenant. The tenant `default` always exists.
    TenantName,
    "tenant",
    1..=64,
    lower_or_digit,
    lower_name,
    "1 to 64 characters from a-z 0-9 . _ -, starting with a letter or digit"
);
name!(
    /// The name of a certificate authority within its tenant.
    AuthorityName,
    "authority",
    1..=64,
    lower_or_digit,
    lower_name,
    "1 to 64 characters from a-z 0-9 . _ -, starting with a letter or digit"
);
name!(
    /// The name of a source of revocation lists within its tenant.
    CrlSourceName,
    "revocation list",
    1..=64,
    lower_or_digit,
    lower_name,
    "1 to 64 characters from a-z 0-9 . _ -, starting with a letter or digit"
);
name!(
    /// The name of a webhook within its tenant.
    WebhookName,
    "webhook",
    1..=64,
    lower_or_digit,
    lower_name,
    "1 to 64 characters from a-z 0-9 . _ -, starting with a letter or digit"
);
name!(
    /// The name of a bridge within its tenant.
    BridgeName,
    "bridge",
    1..=64,
    lower_or_digit,
    lower_name,
    "1 to 64 characters from a-z 0-9 . _ -, starting with a letter or digit"
);
name!(
    /// The name of a JWT issuer within its tenant.
    JwtIssuerName,
    "JWT issuer",
    1..=64,
    lower_or_digit,
    lower_name,
    "1 to 64 characters from a-z 0-9 . _ -, starting with a letter or digit"
);
name!(
    /// The name of a policy within its tenant.
    PolicyName,
    "policy",
    1..=64,
    lower_or_digit,
    lower_name,
    "1 to 64 characters from a-z 0-9 . _ -, starting with a letter or digit"
);
name!(
    /// The name of a person or API client that administers the cluster.
    AdministratorName,
    "administrator",
    1..=64,
    alphanumeric,
    mixed_name,
    "1 to 64 characters from A-Z a-z 0-9 . _ : @ -, starting with a letter or digit"
);
name!(
    /// The name of a broker node or replica.
    NodeName,
    "node",
    1..=64,
    alphanumeric,
    mixed_name,
    "1 to 64 characters from A-Z a-z 0-9 . _ : @ -, starting with a letter or digit"
);
name!(
    /// The key of a device's label.
    LabelKey,
    "label key",
    1..=63,
    label_key,
    label_key,
    "1 to 63 characters from A-Z a-z 0-9 . _ / -"
);

impl Default for TenantName {
    fn default() -> TenantName {
        TenantName("default".into())
    }
}
