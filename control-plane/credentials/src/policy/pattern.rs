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
pub struct Pattern(Box<str>);

/// A piece of a pattern.
#[derive(Clone, Copy)]
pub(super) enum PatternPart<'a> {
    /// Never empty.
    Text(&'a str),
    /// The text between `${` and `}`.
    Variable(&'a str),
}

/// A placeholder for a per-client value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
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
        for part in self.parts() {
            match part {
                PatternPart::Text(text) => filter.push_str(text),
                PatternPart::Variable(name) => {
                    let value = subject.level(&PolicyVariable::of_valid(name))?;
                    if filter.is_empty() && value.starts_with('$') {
                        return None;
                    }
                    filter.push_str(&value);
                }
            }
        }
        Some(filter)
    }

    /// The labels whose values the pattern contains.
    pub(super) fn label_keys(&self) -> impl Iterator<Item = LabelKey> {
        self.parts().filter_map(|part| match part {
            PatternPart::Variable(name)
                if let PolicyVariable::Label(key) = PolicyVariable::of_valid(name) =>
            {
                Some(key)
            }
            _ => None,
        })
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = PatternPart<'_>> {
        parts(&self.0)
    }

    /// Returns the levels, with their variables, and whether others may follow. They are those of a
    /// [`SplitTopicFilter`](super::filter::SplitTopicFilter), so there is at least one.
    pub(super) fn levels(&self) -> (Vec<&str>, bool) {
        let (text, is_open) = match self.as_str() {
            "#" => ("+", true),
            "/#" => ("/+", true),
            text => text.strip_suffix("/#").map_or((text, false), |levels| (levels, true)),
        };
        let mut levels = Vec::new();
        let mut start = 0;
        // A label key may contain `/`.
        let mut is_variable = false;
        for (position, byte) in text.bytes().enumerate() {
            match byte {
                b'{' if text.as_bytes()[..position].ends_with(b"$") => is_variable = true,
                b'}' => is_variable = false,
                b'/' if !is_variable => {
                    levels.push(&text[start..position]);
                    start = position + 1;
                }
                _ => {}
            }
        }
        levels.push(&text[start..]);
        (levels, is_open)
    }

    /// Returns a filter in which each variable is a literal that only the same variable equals.
    pub(super) fn with_literals(&self) -> String {
        let text = |part| match part {
            PatternPart::Text(text) => text.to_owned(),
            // No pattern has a control character.
            PatternPart::Variable(name) => format!("\0${{{name}}}").replace('/', "\0"),
        };
        self.parts().map(text).collect()
    }

    /// Returns a filter that matches what the pattern matches for any client.
    pub(super) fn with_wildcards(&self) -> String {
        let literal = self.with_literals();
        Vec::from_iter(literal.split('/').map(|level| if level.contains('\0') { "+" } else { level }))
            .join("/")
    }

    pub(super) fn variables(&self) -> impl Iterator<Item = PolicyVariable> {
        self.parts().filter_map(|part| match part {
            PatternPart::Text(_) => None,
            PatternPart::Variable(name) => Some(PolicyVariable::of_valid(name)),
        })
    }

    pub(super) fn has_escaped_client_id(&self) -> bool {
        self.variables().any(|variable| variable == PolicyVariable::EscapedClientId)
    }
}

/// Splits a valid pattern, or some of its levels.
pub(super) fn parts(mut rest: &str) -> impl Iterator<Item = PatternPart<'_>> {
    std::iter::from_fn(move || {
        if let Some((name, after)) = rest.strip_prefix("${").and_then(|variable| variable.split_once('}')) {
            rest = after;
            return Some(PatternPart::Variable(name));
        }
        let (text, after) = rest.split_at(find_variable(rest).unwrap_or(rest.len()));
        rest = after;
        (!text.is_empty()).then_some(PatternPart::Text(text))
    })
}

/// Splits a level of a valid pattern before its first variable and after its last. Without variables, the first piece
/// is the whole level.
pub(super) fn split_at_variables(level: &str) -> [&str; 3] {
    let (prefix, rest) = level.split_at(find_variable(level).unwrap_or(level.len()));
    let suffix = if let Some(PatternPart::Text(text)) = parts(rest).last() { text } else { "" };
    [prefix, &rest[..rest.len() - suffix.len()], suffix]
}

fn find_variable(text: &str) -> Option<usize> {
    text.as_bytes().windows(2).position(|pair| pair == b"${")
}

impl FromStr for Pattern {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Pattern, NameError> {
        let error = |rule| NameError::new("topic filter", text, rule);
        if text.len() > PATTERN_BYTES_MAX {
            return Err(error("at most 1024 bytes"));
        }
        let mut rest = text;
        // The filter with each variable replaced by a letter, because a label key may contain `/`.
        let mut plain = String::new();
        while let Some((before, after)) = rest.split_once("${") {
            let (name, after) = after.split_once('}').ok_or_else(|| error("`${` has no closing `}`"))?;
            name.parse::<PolicyVariable>()?;
            plain.extend([before, "v"]);
            rest = after;
        }
        plain.push_str(rest);
        check(&plain).map_err(error)?;
        Ok(Pattern(text.into()))
    }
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

impl PolicyVariable {
    /// Parses the name of a variable in a valid pattern.
    pub(super) fn of_valid(name: &str) -> PolicyVariable {
        name.parse().expect("the variables of a pattern were checked when it was parsed")
    }

    /// Whether its value is a label or a field of a credential.
    pub(super) fn needs_details(&self) -> bool {
        !matches!(
            self,
            PolicyVariable::Device
                | PolicyVariable::ClientId
                | PolicyVariable::EscapedClientId
                | PolicyVariable::Tenant
        )
    }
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
impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl<C> Encode<C> for Pattern {
    fn encode<W: encode::Write>(&self, e: &mut Encoder<W>, _: &mut C) -> Result<(), encode::Error<W::Error>> {
        e.str(&self.0)?.ok()
    }
}

impl<'b, C> Decode<'b, C> for Pattern {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
        d.str()?.parse().map_err(|error: NameError| decode::Error::message(error))
    }
}
