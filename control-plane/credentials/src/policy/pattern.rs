//! Topic filters with variables.

use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

use super::Subject;
use crate::limits::PATTERN_BYTES_MAX;
use crate::names::{LabelKey, NameError};

/// A topic filter (MQTT 4.7) whose levels may hold variables: `devices/${device}/#`,
/// `pumps/pump-${label.site}/+`.
///
/// The variables are `${device}`, `${client_id}`, `${client_id.escaped}`, `${username}`, `${tenant}`,
/// `${label.NAME}`, `${cert.cn}` and `${cert.san.uri}`; see [`Subject`]. `${` always begins a variable. A pattern
/// has at most [`PATTERN_BYTES_MAX`] bytes.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Pattern(Vec<PatternPart>);

#[derive(Clone, PartialEq, Eq, Hash)]
enum PatternPart {
    Text(String),
    Variable(PolicyVariable),
}

/// A placeholder for a per-client value.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum PolicyVariable {
    Device,
    ClientId,
    EscapedClientId,
    Username,
    Tenant,
    Label(LabelKey),
    CertificateName,
    CertificateUri,
}

impl Pattern {
    /// Substitutes a client's values. Returns `None` if a variable has no value that is valid in a level. A
    /// value starting with `$` cannot begin the filter: it would select system topics or a shared
    /// subscription.
    pub fn resolve(&self, subject: &Subject<'_>) -> Option<String> {
        let mut filter = String::new();
        for part in &self.0 {
            match part {
                PatternPart::Text(text) => filter.push_str(text),
                PatternPart::Variable(variable) => {
                    let value = subject.level(variable)?;
                    if filter.is_empty() && value.starts_with('$') {
                        return None;
                    }
                    filter.push_str(&value);
                }
            }
        }
        Some(filter)
    }

    /// Returns a filter in which each variable is a literal that only the same variable equals.
    pub(super) fn with_literals(&self) -> String {
        let text = |part: &PatternPart| match part {
            PatternPart::Text(text) => text.clone(),
            // No pattern has a control character.
            PatternPart::Variable(variable) => format!("\0{variable}").replace('/', "\0"),
        };
        self.0.iter().map(text).collect()
    }

    /// Returns a filter that matches what the pattern matches for any client.
    pub(super) fn with_wildcards(&self) -> String {
        let literal = self.with_literals();
        Vec::from_iter(literal.split('/').map(|level| if level.contains('\0') { "+" } else { level }))
            .join("/")
    }

    pub(super) fn uses_label(&self, key: &LabelKey) -> bool {
        self.0.contains(&PatternPart::Variable(PolicyVariable::Label(key.clone())))
    }

    pub(super) fn has_escaped_client_id(&self) -> bool {
        self.0.contains(&PatternPart::Variable(PolicyVariable::EscapedClientId))
    }

    /// Whether the pattern uses a variable other than `${device}`, `${client_id}` and `${tenant}`.
    pub(super) fn needs_details(&self) -> bool {
        let is_name = |variable: &PolicyVariable| {
            matches!(
                variable,
                PolicyVariable::Device
                    | PolicyVariable::ClientId
                    | PolicyVariable::EscapedClientId
                    | PolicyVariable::Tenant
            )
        };
        self.0.iter().any(|part| matches!(part, PatternPart::Variable(variable) if !is_name(variable)))
    }
}

impl FromStr for Pattern {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Pattern, NameError> {
        let error = |rule| NameError::new("topic filter", text, rule);
        if text.len() > PATTERN_BYTES_MAX {
            return Err(error("at most 1024 bytes"));
        }
        let mut parts = Vec::new();
        let mut rest = text;
        // The filter with each variable replaced by a letter, because a label key may contain `/`.
        let mut plain = String::new();
        while let Some((before, after)) = rest.split_once("${") {
            let (name, after) = after.split_once('}').ok_or_else(|| error("`${` has no closing `}`"))?;
            parts.extend(literal(before));
            parts.push(PatternPart::Variable(name.parse()?));
            plain.extend([before, "v"]);
            rest = after;
        }
        parts.extend(literal(rest));
        plain.push_str(rest);
        check(&plain).map_err(error)?;
        Ok(Pattern(parts))
    }
}

fn literal(text: &str) -> Option<PatternPart> {
    (!text.is_empty()).then(|| PatternPart::Text(text.to_owned()))
}

/// No-break and zero-width characters. A filter into which they were pasted does not match the intended
/// topics.
const LOOKALIKES: [char; 8] =
    ['\u{a0}', '\u{2007}', '\u{202f}', '\u{200b}', '\u{200c}', '\u{200d}', '\u{2060}', '\u{feff}'];

/// Validates a topic filter without variables. The error is the violated rule.
fn check(filter: &str) -> Result<(), &'static str> {
    if filter.is_empty() {
        return Err("at least one character; `#` matches every topic");
    }
    if filter.contains(char::is_control) {
        return Err("no control characters; `+` matches any level");
    }
    if filter.contains(LOOKALIKES) {
        return Err("it contains a no-break space or zero-width character; retype it instead of pasting");
    }
    if filter.starts_with("$share/") || filter.starts_with("$queue/") {
        return Err("omit the share name: a shared subscription is authorized by the filter after it");
    }
    let last = filter.split('/').count() - 1;
    let is_legal = |(index, level)| match level {
        "#" => index == last,
        "+" => true,
        name => !name.contains(['+', '#']),
    };
    if filter.split('/').enumerate().all(is_legal) {
        return Ok(());
    }
    Err("`+` and `#` must each fill a whole level, and `#` must be last, as in a/+/b/#")
}

impl FromStr for PolicyVariable {
    type Err = NameError;

    /// Parses the text between `${` and `}`.
    fn from_str(name: &str) -> Result<PolicyVariable, NameError> {
        Ok(match name {
            "device" => PolicyVariable::Device,
            "client_id" => PolicyVariable::ClientId,
            "client_id.escaped" => PolicyVariable::EscapedClientId,
            "username" => PolicyVariable::Username,
            "tenant" => PolicyVariable::Tenant,
            "cert.cn" => PolicyVariable::CertificateName,
            "cert.san.uri" => PolicyVariable::CertificateUri,
            _ => match name.strip_prefix("label.") {
                Some(key) => PolicyVariable::Label(key.parse()?),
                None => {
                    let rule = "one of ${device}, ${client_id}, ${username}, ${tenant}, ${label.NAME}, ${cert.cn} and \
                                ${cert.san.uri}";
                    return Err(NameError::new("variable", &format!("${{{name}}}"), rule));
                }
            },
        })
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for PolicyVariable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PolicyVariable::Device => f.write_str("${device}"),
            PolicyVariable::ClientId => f.write_str("${client_id}"),
            PolicyVariable::EscapedClientId => f.write_str("${client_id.escaped}"),
            PolicyVariable::Username => f.write_str("${username}"),
            PolicyVariable::Tenant => f.write_str("${tenant}"),
            PolicyVariable::Label(key) => write!(f, "${{label.{key}}}"),
            PolicyVariable::CertificateName => f.write_str("${cert.cn}"),
            PolicyVariable::CertificateUri => f.write_str("${cert.san.uri}"),
        }
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|part| match part {
            PatternPart::Text(text) => f.write_str(text),
            PatternPart::Variable(variable) => write!(f, "{variable}"),
        })
    }
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.to_string(), f)
    }
}

impl<C> Encode<C> for Pattern {
    fn encode<W: encode::Write>(&self, e: &mut Encoder<W>, _: &mut C) -> Result<(), encode::Error<W::Error>> {
        e.str(&self.to_string())?.ok()
    }
}

impl<'b, C> Decode<'b, C> for Pattern {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
        d.str()?.parse().map_err(|error: NameError| decode::Error::message(error))
    }
}
