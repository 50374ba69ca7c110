//! CBOR helpers shared by rows, commands and events.

/// Encodes a fieldless enum as its numeric code. An unknown code is a decoding error, even inside an
/// `Option`, where the derived implementation would decode it as `None`.
macro_rules! numbered {
    ($Type:ident, $what:literal) => {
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

/// Encodes `Option<Vec<u8>>` as a byte string or null.
pub(crate) mod optional_bytes {
    use minicbor::encode::{Error, Write};
    use minicbor::{Decoder, Encoder, data::Type};

    pub(crate) fn encode<C, W: Write>(
        value: &Option<Vec<u8>>,
        encoder: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), Error<W::Error>> {
        match value {
            Some(bytes) => encoder.bytes(bytes)?.ok(),
            None => encoder.null()?.ok(),
        }
    }

    pub(crate) fn decode<C>(
        decoder: &mut Decoder<'_>,
        _: &mut C,
    ) -> Result<Option<Vec<u8>>, minicbor::decode::Error> {
        if decoder.datatype()? == Type::Null {
            decoder.null()?;
            return Ok(None);
        }
        Ok(Some(decoder.bytes()?.to_vec()))
    }

    #[expect(clippy::unnecessary_wraps, reason = "the derive macro requires this signature")]
    pub(crate) fn nil() -> Option<Option<Vec<u8>>> {
        Some(None)
    }

    pub(crate) fn is_nil(value: &Option<Vec<u8>>) -> bool {
        value.is_none()
    }
}
