//! A cursor over DER values, which allocates nothing.

use x509_parser::asn1_rs::{Any, FromDer as _, Oid};

use super::CrlError;

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OID: u8 = 0x06;
pub(super) const ENUMERATED: u8 = 0x0a;
pub(super) const UTC_TIME: u8 = 0x17;
pub(super) const GENERALIZED_TIME: u8 = 0x18;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const EXPLICIT_0: u8 = 0xa0;

/// The unread values of a field.
#[derive(Clone, Copy)]
pub(super) struct Cursor<'a> {
    pub(super) rest: &'a [u8],
    /// The name of the field in RFC 5280, for errors.
    field: &'static str,
}

/// A value, with and without its tag and length.
#[derive(Clone, Copy)]
pub(super) struct Value<'a> {
    pub(super) der: &'a [u8],
    pub(super) contents: &'a [u8],
}

/// An extension of a CRL or of an entry.
pub(super) struct Extension<'a> {
    pub(super) oid: &'a [u8],
    pub(super) value: &'a [u8],
    is_critical: bool,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(field: &'static str, rest: &'a [u8]) -> Cursor<'a> {
        Cursor { rest, field }
    }

    /// Reads the next value if it has this tag.
    pub(super) fn optional(&mut self, tag: u8) -> Result<Option<Value<'a>>, CrlError> {
        if self.rest.first() != Some(&tag) {
            return Ok(None);
        }
        let (rest, any) = Any::from_der(self.rest).map_err(|_| self.malformed())?;
        let der = &self.rest[..self.rest.len() - rest.len()];
        self.rest = rest;
        Ok(Some(Value { der, contents: any.data }))
    }

    pub(super) fn required(&mut self, tag: u8) -> Result<Value<'a>, CrlError> {
        self.optional(tag)?.ok_or_else(|| self.malformed())
    }

    /// Reads the contents of the last value.
    pub(super) fn last(mut self, tag: u8) -> Result<&'a [u8], CrlError> {
        let value = self.required(tag)?;
        self.end().map(|()| value.contents)
    }

    pub(super) fn sequence(&mut self, field: &'static str) -> Result<Cursor<'a>, CrlError> {
        Ok(Cursor::new(field, self.required(SEQUENCE)?.contents))
    }

    pub(super) fn time(&mut self) -> Result<Option<Value<'a>>, CrlError> {
        self.optional(if self.rest.first() == Some(&UTC_TIME) { UTC_TIME } else { GENERALIZED_TIME })
    }

    /// Reads a boolean that defaults to false.
    pub(super) fn flag(&mut self, tag: u8) -> Result<bool, CrlError> {
        Ok(self.optional(tag)?.is_some_and(|flag| flag.contents != [0]))
    }

    /// Reads the next extension, or returns `None` at the end.
    pub(super) fn extension(&mut self) -> Result<Option<Extension<'a>>, CrlError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let mut fields = self.sequence(self.field)?;
        let oid = fields.required(OID)?.contents;
        let is_critical = fields.flag(BOOLEAN)?;
        Ok(Some(Extension { oid, is_critical, value: fields.last(OCTET_STRING)? }))
    }

    pub(super) fn end(self) -> Result<(), CrlError> {
        if self.rest.is_empty() { Ok(()) } else { Err(self.malformed()) }
    }

    pub(super) fn malformed(&self) -> CrlError {
        CrlError::Malformed(self.field)
    }
}

impl Extension<'_> {
    /// Fails for a critical extension, which must not be ignored (RFC 5280 section 5.2).
    pub(super) fn ignore(&self) -> Result<(), CrlError> {
        if self.is_critical { Err(CrlError::CriticalExtension(dotted(self.oid))) } else { Ok(()) }
    }
}

/// Formats the contents of an object identifier for an error message.
pub(super) fn dotted(oid: &[u8]) -> String {
    match oid.len() {
        1..=64 => Oid::new(oid.into()).to_id_string(),
        length => format!("with an identifier of {length} bytes"),
    }
}
