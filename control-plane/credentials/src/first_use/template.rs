//! Templates that are filled from certificate fields.

use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

use crate::limits::TEMPLATE_BYTES_MAX;
use crate::names::NameError;
use crate::x509::{Field, Fields};

/// A string with placeholders for certificate fields, such as `pump-${san.dns}`. `${` always begins a
/// [`Field`].
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Template(Vec<TemplatePart>);

#[derive(Clone, PartialEq, Eq, Hash)]
enum TemplatePart {
    Text(String),
    Field(Field),
}

impl Template {
    /// The template `${cn}`.
    pub fn common_name() -> Template {
        Template(vec![TemplatePart::Field(Field::Subject("CN".to_owned()))])
    }

    /// Substitutes the fields of a certificate.
    ///
    /// # Errors
    /// Returns the field that the certificate lacks.
    pub fn fill(&self, fields: &Fields) -> Result<String, Field> {
        self.fill_by(|field| fields.value(field).ok_or_else(|| field.clone()))
    }

    /// Whether no two certificates of one issuer give the same result.
    pub fn is_unique(&self) -> bool {
        self.0.iter().any(|part| matches!(part, TemplatePart::Field(Field::Serial | Field::Fingerprint)))
    }

    /// Substitutes the shortest possible value for every field.
    pub(super) fn sample(&self) -> String {
        const FINGERPRINT: &str = "0000000000000000000000000000000000000000000000000000000000000000";
        self.fill_by(|field| Ok(if *field == Field::Fingerprint { FINGERPRINT } else { "x" }))
            .unwrap_or_default()
    }

    pub(super) fn needs_format_6(&self) -> bool {
        self.0.iter().any(|part| matches!(part, TemplatePart::Field(field) if field.needs_format_6()))
    }

    fn fill_by<'a>(&'a self, value: impl Fn(&Field) -> Result<&'a str, Field>) -> Result<String, Field> {
        let part = |part: &'a TemplatePart| match part {
            TemplatePart::Text(text) => Ok(text.as_str()),
            TemplatePart::Field(field) => value(field),
        };
        self.0.iter().map(part).collect()
    }

    /// Whether the template contains no fields.
    pub(super) fn is_constant(&self) -> bool {
        self.0.iter().all(|part| matches!(part, TemplatePart::Text(_)))
    }
}

impl FromStr for Template {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Template, NameError> {
        let error = |rule| NameError::new("template", text, rule);
        if text.len() > TEMPLATE_BYTES_MAX {
            return Err(error("at most 256 bytes"));
        }
        let mut parts = Vec::new();
        let mut rest = text;
        let literal = |text: &str| (!text.is_empty()).then(|| TemplatePart::Text(text.to_owned()));
        while let Some((before, after)) = rest.split_once("${") {
            let (name, after) = after.split_once('}').ok_or_else(|| error("`${` has no closing `}`"))?;
            parts.extend(literal(before));
            parts.push(TemplatePart::Field(name.parse()?));
            rest = after;
        }
        parts.extend(literal(rest));
        Ok(Template(parts))
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|part| match part {
            TemplatePart::Text(text) => f.write_str(text),
            TemplatePart::Field(field) => write!(f, "${{{field}}}"),
        })
    }
}

impl fmt::Debug for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.to_string(), f)
    }
}

impl<C> Encode<C> for Template {
    fn encode<W: encode::Write>(&self, e: &mut Encoder<W>, _: &mut C) -> Result<(), encode::Error<W::Error>> {
        e.str(&self.to_string())?.ok()
    }
}

impl<'b, C> Decode<'b, C> for Template {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
        d.str()?.parse().map_err(|error: NameError| decode::Error::message(error))
    }
}
