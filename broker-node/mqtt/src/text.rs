//! Validated string types. A decoded string is a slice of its frame.

use bytes::Bytes;

use crate::fault::Fault;

/// Maximum string length in bytes, set by the two-byte length prefix (MQTT 1.5.4).
pub(crate) const STRING_MAX: usize = 65_535;

macro_rules! string_type {
    ($(#[$doc:meta])* $name:ident, $check:path) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(bytes::Bytes);

        impl $name {
            /// Returns the string. This revalidates the UTF-8, so hot paths should use [`Self::as_bytes`].
            pub fn as_str(&self) -> &str {
                std::str::from_utf8(&self.0).expect("validated on construction")
            }

            /// Returns the UTF-8 bytes.
            #[inline]
            pub fn as_bytes(&self) -> &[u8] {
                &self.0
            }

            /// Returns the underlying reference-counted buffer.
            pub fn bytes(&self) -> &bytes::Bytes {
                &self.0
            }

            /// Returns the length in bytes, at most 65,535.
            #[inline]
            pub fn len(&self) -> usize {
                self.0.len()
            }

            /// Returns whether the string is empty.
            #[inline]
            pub fn is_empty(&self) -> bool {
                self.0.is_empty()
            }

            /// Returns a deep copy, for storing beyond the lifetime of the packet. A slice would keep the
            /// whole frame in memory.
            #[must_use]
            pub fn detached(&self) -> Self {
                Self(bytes::Bytes::copy_from_slice(&self.0))
            }
        }

        impl TryFrom<bytes::Bytes> for $name {
            type Error = $crate::fault::Fault;

            fn try_from(bytes: bytes::Bytes) -> Result<Self, $crate::fault::Fault> {
                $check(&bytes)?;
                Ok(Self(bytes))
            }
        }

        impl std::str::FromStr for $name {
            type Err = $crate::fault::Fault;

            fn from_str(text: &str) -> Result<Self, $crate::fault::Fault> {
                $check(text.as_bytes())?;
                Ok(Self(bytes::Bytes::copy_from_slice(text.as_bytes())))
            }
        }

        impl AsRef<[u8]> for $name {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Debug::fmt(self.as_str(), f)
            }
        }
    };
}
pub(crate) use string_type;

string_type! {
    /// A UTF-8 Encoded String: well-formed, without U+0000, at most 65,535 bytes (MQTT 1.5.4).
    Text, check_text
}

string_type! {
    /// Client Identifier (MQTT 3.1.3.1).
    ///
    /// An empty identifier asks the server to assign an identifier. Before MQTT 5.0 an empty identifier must
    /// be rejected unless Clean Session is set; the session enforces that rule.
    ClientId, check_text
}

impl Default for ClientId {
    fn default() -> ClientId {
        ClientId(Bytes::new())
    }
}

/// Validates a UTF-8 Encoded String ([MQTT-1.5.4-1], [MQTT-1.5.4-2]). Surrogates are rejected as invalid
/// UTF-8.
pub(crate) fn check_text(bytes: &[u8]) -> Result<(), Fault> {
    scan(bytes).map(|_| ())
}

/// Validates like [`check_text`], and returns whether the string contains `+` or `#`.
///
/// Input is almost always ASCII. The loop has no branches, so the compiler can vectorize it.
pub(crate) fn scan(bytes: &[u8]) -> Result<bool, Fault> {
    if bytes.len() > STRING_MAX {
        return Err(Fault::StringTooLong);
    }
    let mut all_bits = 0;
    let mut has_null = false;
    let mut has_wildcard = false;
    for &byte in bytes {
        all_bits |= byte;
        has_null |= byte == 0;
        has_wildcard |= byte == b'+' || byte == b'#';
    }
    if !all_bits.is_ascii() && std::str::from_utf8(bytes).is_err() {
        return Err(Fault::Utf8);
    }
    if has_null { Err(Fault::NullCharacter) } else { Ok(has_wildcard) }
}
