//! Conversions of single values: enums, names and byte strings. `field` is the field name to report in
//! errors.
use std::str::FromStr;

use bytes::Bytes;
use revoq_credentials::limits::LABELS_PER_DEVICE_MAX;
use revoq_credentials::{
    CertificateId, Fingerprint, Label, LabelKey, LabelValue, Labels, Millis, NameError, NodeKind,
    RevocationReason, Role, Serial, State, Transition,
};

use super::ConvertError;
use crate::v1;

/// Parses a name or another validated string type.
///
/// # Errors
/// Returns the rule that the text violates.
pub fn parse<T: FromStr<Err = NameError>>(field: &'static str, text: &str) -> Result<T, ConvertError> {
    text.parse().map_err(|error| ConvertError::name(field, error))
}

/// Like [`parse`], but returns `None` for an empty string.
///
/// # Errors
/// Returns the rule that the text violates.
pub fn parse_optional<T: FromStr<Err = NameError>>(
    field: &'static str,
    text: &str,
) -> Result<Option<T>, ConvertError> {
    if text.is_empty() { Ok(None) } else { parse(field, text).map(Some) }
}

/// Converts a slice to an array.
///
/// # Errors
/// Fails unless there are exactly `N` bytes.
pub fn array<const N: usize>(field: &'static str, bytes: &[u8]) -> Result<[u8; N], ConvertError> {
    let wrong = |_| ConvertError::new(field, format!("{} bytes", bytes.len()), format!("expected {N} bytes"));
    bytes.try_into().map_err(wrong)
}

/// Parses a SHA-256 fingerprint.
///
/// # Errors
/// Fails unless there are exactly 32 bytes.
pub fn fingerprint(field: &'static str, bytes: &[u8]) -> Result<Fingerprint, ConvertError> {
    array(field, bytes).map(Fingerprint)
}

/// Parses a certificate ID.
///
/// # Errors
/// Fails unless the text is 32 hexadecimal digits.
pub fn certificate_id(field: &'static str, text: &str) -> Result<CertificateId, ConvertError> {
    parse(field, text)
}

/// Parses a serial number.
///
/// # Errors
/// Fails unless it is 1 to 20 bytes long.
pub fn serial(field: &'static str, bytes: &[u8]) -> Result<Serial, ConvertError> {
    Serial::from_bytes(bytes).map_err(|error| ConvertError::name(field, error))
}

/// Converts a timestamp, mapping 0 to `None`.
#[must_use]
pub fn optional_time(ms: u64) -> Option<Millis> {
    (ms != 0).then_some(Millis(ms))
}

/// Parses a device's labels.
///
/// # Errors
/// Fails if a label is invalid, if a key is repeated, or if there are more than 64 labels.
pub fn labels(field: &'static str, wire: &[v1::Label]) -> Result<Labels, ConvertError> {
    if wire.len() > LABELS_PER_DEVICE_MAX {
        let remedy = format!("at most {LABELS_PER_DEVICE_MAX} labels per device");
        return Err(ConvertError::new(field, format!("{} labels", wire.len()), remedy));
    }
    let mut labels = Labels::new();
    for one in wire {
        let (key, value) = label(one)?;
        if labels.insert(key, value).is_some() {
            return Err(ConvertError::new(field, &one.key, "each label key may be given once"));
        }
    }
    Ok(labels)
}

/// Parses one label.
///
/// # Errors
/// Returns the rule that the key or value violates.
pub fn label(wire: &v1::Label) -> Result<(LabelKey, LabelValue), ConvertError> {
    Ok((parse("label.key", &wire.key)?, parse("label.value", &wire.value)?))
}

/// Parses the label by which a request filters devices, if it has one.
///
/// # Errors
/// Returns the rule that the key or value violates.
pub fn optional_label(wire: Option<&v1::Label>) -> Result<Option<Label>, ConvertError> {
    Ok(wire.map(label).transpose()?.map(|(key, value)| Label { key, value }))
}

impl From<&Label> for v1::Label {
    fn from(label: &Label) -> v1::Label {
        to_label(&label.key, &label.value)
    }
}

/// Converts a label to protobuf.
#[must_use]
pub fn to_label(key: &LabelKey, value: &LabelValue) -> v1::Label {
    v1::Label { key: key.to_string(), value: value.to_string() }
}

/// Converts labels to protobuf.
#[must_use]
pub fn to_labels(labels: &Labels) -> Vec<v1::Label> {
    labels.iter().map(|(key, value)| to_label(key, value)).collect()
}

pub(super) fn to_bytes(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

/// Parses a requested transition and its revocation reason.
///
/// # Errors
/// Fails for an unknown enum value, or if a transition other than revoke has a reason.
pub fn transition(transition: i32, reason: i32) -> Result<Transition, ConvertError> {
    let reason = revocation_reason("reason", reason)?;
    let wanted = v1::Transition::try_from(transition).unwrap_or_default();
    if wanted != v1::Transition::Revoke && reason != RevocationReason::Unspecified {
        return Err(ConvertError::new(
            "reason",
            reason.to_string(),
            "a reason applies to revoke only: omit it",
        ));
    }
    match wanted {
        v1::Transition::Suspend => Ok(Transition::Suspend),
        v1::Transition::Reactivate => Ok(Transition::Reactivate),
        v1::Transition::Revoke => Ok(Transition::Revoke(reason)),
        v1::Transition::Delete => Ok(Transition::Delete),
        v1::Transition::Unspecified => {
            let remedy = "expected suspend, reactivate, revoke or delete";
            Err(ConvertError::new("transition", transition.to_string(), remedy))
        }
    }
}

/// Converts a transition and its reason to protobuf.
#[must_use]
pub fn to_transition(transition: Transition) -> (v1::Transition, v1::RevocationReason) {
    let none = v1::RevocationReason::Unspecified;
    match transition {
        Transition::Suspend => (v1::Transition::Suspend, none),
        Transition::Reactivate => (v1::Transition::Reactivate, none),
        Transition::Revoke(reason) => (v1::Transition::Revoke, reason.into()),
        Transition::Delete => (v1::Transition::Delete, none),
    }
}

/// Defines the conversions for an enum whose protobuf numbers equal its domain codes. `UNSPECIFIED` is
/// rejected, except as a revocation reason, where it is a valid value.
macro_rules! enumeration {
    ($function:ident, $Domain:ident, $what:literal) => {
        #[doc = concat!("Parses a ", $what, ".\n\n# Errors\nFails if the number has no domain value.")]
        pub fn $function(field: &'static str, number: i32) -> Result<$Domain, ConvertError> {
            let code = u8::try_from(number).ok().and_then($Domain::from_code);
            code.ok_or_else(|| ConvertError::new(field, number.to_string(), concat!("unknown ", $what)))
        }

        impl From<$Domain> for v1::$Domain {
            fn from(domain: $Domain) -> v1::$Domain {
                v1::$Domain::try_from(i32::from(domain.code())).expect("protobuf uses the domain's codes")
            }
        }
    };
}

enumeration!(state, State, "state");
enumeration!(revocation_reason, RevocationReason, "revocation reason");
enumeration!(node_kind, NodeKind, "node kind");

/// Parses a [`v1::Role`].
///
/// # Errors
/// Fails if the number has no domain value.
pub fn role(field: &'static str, number: i32) -> Result<Role, ConvertError> {
    let role = u8::try_from(number).ok().and_then(Role::from_code);
    role.ok_or_else(|| ConvertError::new(field, number.to_string(), "unknown role"))
}

/// The name that JSON and text output use, such as `confirmed`.
impl std::fmt::Display for v1::FenceState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(&self.as_str_name().trim_start_matches("FENCE_STATE_").to_lowercase())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protobuf_enum_numbers_match_the_domain_codes() {
        for value in State::ALL {
            assert_eq!(state("state", v1::State::from(value).into()), Ok(value));
        }
        for value in RevocationReason::ALL {
            assert_eq!(revocation_reason("reason", v1::RevocationReason::from(value).into()), Ok(value));
        }
        for value in [NodeKind::Replica, NodeKind::Broker] {
            assert_eq!(node_kind("kind", v1::NodeKind::from(value).into()), Ok(value));
        }
        let numbers = [v1::Role::Administrator, v1::Role::Operator, v1::Role::Auditor, v1::Role::Messenger]
            .map(i32::from);
        assert_eq!(Vec::from_iter(numbers.map(|number| role("role", number))), Role::ALL.map(Ok));
        for number in [0, 6, -1, 260] {
            let error = state("device.state", number).expect_err("an unknown state");
            assert_eq!(error.to_string(), format!("device.state `{number}` is not valid: unknown state"));
        }
        revocation_reason("reason", 7).expect_err("RFC 5280 leaves 7 unused");
    }

    #[test]
    fn transitions_and_their_reasons() {
        let all = [
            Transition::Suspend,
            Transition::Reactivate,
            Transition::Revoke(RevocationReason::KeyCompromise),
            Transition::Revoke(RevocationReason::Unspecified),
            Transition::Delete,
        ];
        for value in all {
            let (wire, reason) = to_transition(value);
            assert_eq!(transition(wire.into(), reason.into()), Ok(value));
        }
        let error = transition(v1::Transition::Suspend.into(), 1).expect_err("a reason").to_string();
        assert!(error.contains("keyCompromise") && error.contains("revoke only"), "{error}");
        transition(0, 0).expect_err("unspecified");
        transition(9, 0).expect_err("unknown");
    }

    #[test]
    fn labels_are_checked() {
        let label = |key: &str, value: &str| v1::Label { key: key.to_owned(), value: value.to_owned() };
        let good = [label("site", "berlin"), label("empty", "")];
        let parsed = labels("labels", &good).expect("valid");
        assert_eq!(to_labels(&parsed), [label("empty", ""), label("site", "berlin")]);
        for (bad, expected) in [
            (vec![label("a", "1"), label("a", "2")], "once"),
            (vec![label("", "1")], "label.key"),
            (vec![label("a", "b/c")], "label.value"),
            ((0..65).map(|i| label(&format!("k{i}"), "")).collect(), "at most 64"),
        ] {
            let error = labels("labels", &bad).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn lengths_are_checked() {
        let error = fingerprint("fingerprint", &[1; 31]).expect_err("short").to_string();
        assert_eq!(error, "fingerprint `31 bytes` is not valid: expected 32 bytes");
        serial("serial", &[]).expect_err("empty");
        serial("serial", &[1; 21]).expect_err("long");
    }
}
