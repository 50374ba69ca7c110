//! CBOR helpers shared by rows, commands and events.

/// Encodes a fieldless enum as its numeric code. An unknown code is a decoding error, even inside an
/// `Option`, where the derived implementation would decode it as `None`.
///
/// With texts, also implements `Display`. They are frozen because `apply` writes them to the audit log.
#[macro_export]
macro_rules! numbered {
    ($Type:ident, $what:literal { $($Variant:ident = $code:literal: $text:literal),* $(,)? }) => {
        numbered!($Type, $what { $($Variant = $code),* });

        impl std::fmt::Display for $Type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(match self { $(Self::$Variant => $text,)* })
            }
        }
    };
    ($Type:ident, $what:literal { $($Variant:ident = $code:literal),* $(,)? }) => {
        impl $Type {
            /// All values, ordered by code.
            pub const ALL: [Self; [$($code),*].len()] = [$(Self::$Variant),*];

            /// The numeric code used in rows and on the wire.
            pub fn code(self) -> u8 {
                match self { $(Self::$Variant => $code,)* }
            }

            /// The value with this numeric code.
            pub fn from_code(code: u8) -> Option<Self> {
                Self::ALL.into_iter().find(|value| value.code() == code)
            }
        }

        impl<C> minicbor::Encode<C> for $Type {
            fn encode<W: minicbor::encode::Write>(
                &self,
                encoder: &mut minicbor::Encoder<W>,
                _: &mut C,
            ) -> Result<(), minicbor::encode::Error<W::Error>> {
                encoder.u8(self.code())?.ok()
            }
        }

        impl<'b, C> minicbor::Decode<'b, C> for $Type {
            fn decode(
                decoder: &mut minicbor::Decoder<'b>,
                _: &mut C,
            ) -> Result<Self, minicbor::decode::Error> {
                let code = decoder.u8()?;
                Self::from_code(code).ok_or_else(|| {
                    minicbor::decode::Error::message(format!(concat!("unknown ", $what, " {}"), code))
                })
            }
        }
    };
}
pub(crate) use numbered;
