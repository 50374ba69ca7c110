//! The target of a command.
use std::fmt;

use revoq_credentials::{Issuer, ParsedSerialNumber, Selector, Serial};
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector as WireSelector;

/// An issuer, by its name or by the file of its certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuerName {
    /// The distinguished name.
    pub issuer: Issuer,
    /// The name for display.
    pub text: String,
    /// The issuer's certificate in DER. Empty if only a name was given.
    pub certificate: Vec<u8>,
}

/// The target of a command, as a selector and for display.
#[derive(Clone, Debug, PartialEq)]
pub struct CommandTarget {
    /// The selector, without the fields that disambiguate a serial number.
    pub selector: Selector,
    /// The wire selector, including those fields.
    pub wire: v1::Selector,
    /// For a serial number: the issuer's name.
    issuer: Option<String>,
}

impl From<Selector> for CommandTarget {
    fn from(selector: Selector) -> CommandTarget {
        CommandTarget { wire: v1::Selector::from(&selector), selector, issuer: None }
    }
}

impl CommandTarget {
    /// Selects a certificate by issuer and serial number.
    #[must_use]
    pub fn serial(issuer: IssuerName, number: &ParsedSerialNumber) -> CommandTarget {
        let selector = Selector::Serial { issuer: issuer.issuer, serial: number.serial.clone() };
        let mut wire = v1::Selector::from(&selector);
        if let Some(WireSelector::Serial(wire)) = &mut wire.selector {
            let other = number.in_hexadecimal.as_ref().map(|serial| serial.as_bytes().to_vec());
            wire.serial_in_hexadecimal = other.unwrap_or_default().into();
            wire.issuer_certificate = issuer.certificate.into();
        }
        CommandTarget { selector, wire, issuer: Some(issuer.text) }
    }

    /// Describes the target. `serial` comes from the response, and resolves digits that could be decimal or
    /// hexadecimal.
    #[must_use]
    pub fn text(&self, serial: &[u8]) -> String {
        match (&self.selector, &self.issuer) {
            (Selector::Serial { serial: typed, .. }, Some(issuer)) => {
                let serial = Serial::from_bytes(serial).unwrap_or_else(|_| typed.clone());
                format!("certificate {serial} of issuer {issuer}")
            }
            (selector, _) => selector.to_string(),
        }
    }

    /// Returns the noun for the credentials that the target selects.
    #[must_use]
    pub fn noun(&self) -> &'static str {
        match self.selector {
            Selector::Id(_)
            | Selector::Fingerprint(_)
            | Selector::Serial { .. }
            | Selector::IssuedBefore { .. }
            | Selector::Authority { .. } => "certificate",
            Selector::Password { .. } => "password",
            Selector::Token(_) | Selector::DeviceTokens { .. } => "token",
            Selector::Device { .. } | Selector::Label { .. } | Selector::Tenant(_) => "credential",
        }
    }
}

impl fmt::Display for CommandTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text(&[]))
    }
}
