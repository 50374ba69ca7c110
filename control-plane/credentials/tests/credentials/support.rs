//! Values that several tests use.

use proptest::prelude::*;
use revoq_credentials::*;

pub(crate) const REVOKE: Transition = Transition::Revoke(RevocationReason::KeyCompromise);
pub(crate) const TRANSITIONS: [Transition; 4] =
    [Transition::Suspend, Transition::Reactivate, REVOKE, Transition::Delete];

/// Parses a name or identifier of any type.
pub(crate) fn name<T: std::str::FromStr<Err = NameError>>(text: &str) -> T {
    text.parse().expect("a valid name")
}

/// Generates device names with many characters that Unicode normalization composes or reorders.
pub(crate) fn device_name() -> impl Strategy<Value = DeviceName> {
    let character = prop_oneof![
        proptest::char::range(' ', '~'),
        proptest::char::range('\u{c0}', '\u{24f}'),
        proptest::char::range('\u{300}', '\u{36f}'),
        proptest::char::range('\u{1100}', '\u{11ff}'),
        any::<char>(),
    ];
    let text = proptest::collection::vec(character, 1..40);
    text.prop_filter_map("not a name", |text| text.into_iter().collect::<String>().parse().ok())
}
