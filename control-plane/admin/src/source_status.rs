//! Reads the status that another system exported with a credential, so that no import accepts what that system
//! denied. A status that is not understood is an error.
use serde_json::Value;

use crate::json_records;

/// The values of [`StatusField::State`], in lower case and without punctuation.
const STATES: [(SourceStatus, &str); 3] = [
    (SourceStatus::Accepted, "active activated enabled valid v good ok issued success true yes"),
    (
        SourceStatus::Suspended,
        "inactive deactivated disabled suspended blocked banned locked hold onhold certificatehold expired e false no \
         pending pendingactivation pendingtransfer registerinactive",
    ),
    (SourceStatus::Revoked, "revoked r deleted"),
];
/// The values that tell of a denial even in a field of unknown meaning, in lower case and without punctuation.
const DENIALS: &str = "inactive deactivated disabled suspended blocked banned locked onhold certificatehold expired \
                       pendingactivation pendingtransfer registerinactive revoked deleted";
/// The words that do so even as part of a short value or title, such as `CERT_REVOKED` or `certRevoked`.
const DENIAL_WORDS: &str = "revoked disabled suspended deactivated";
/// A value with more words is prose or a name.
const SHORT_WORDS: usize = 3;
/// How AWS spells a denial. The case tells these from ordinary words.
const AWS_DENIALS: [&str; 5] =
    ["INACTIVE", "REVOKED", "PENDING_ACTIVATION", "PENDING_TRANSFER", "REGISTER_INACTIVE"];
/// The beginnings of times that stand for "never".
const ZERO_TIMES: [&str; 3] = ["0000-", "0001-", "1970-01-01"];
const UNKNOWN: &str = "the status is not understood: write active, suspended or revoked, or true or false for a field \
                       such as `enabled`. If the field is not the credential's status, rename it";

/// How the source treats a credential, from the least to the most severe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SourceStatus {
    /// The source accepts it, or does not say.
    #[default]
    Accepted,
    /// The source rejects it, but may accept it again.
    Suspended,
    /// The source rejects it permanently.
    Revoked,
}

/// A status, or the reason why it is not known. The reason has none of the input.
pub(crate) type ParsedStatus = Result<SourceStatus, &'static str>;

/// The meaning of a column or JSON field that holds a status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StatusField {
    /// A word such as `revoked`.
    State,
    /// A flag that must be set.
    Enabled,
    /// A flag, or the time of a suspension.
    Disabled,
    /// A flag, or the time of a revocation.
    Revoked,
}

impl StatusField {
    pub(crate) const ALL: [StatusField; 4] =
        [StatusField::State, StatusField::Enabled, StatusField::Disabled, StatusField::Revoked];

    /// The titles, in lower case and without punctuation.
    pub(crate) const fn titles(self) -> &'static str {
        match self {
            StatusField::State => {
                "status state certificatestatus certificatestate certstatus devicestatus userstatus accountstatus \
                 revocationstatus"
            }
            StatusField::Enabled => "enabled isenabled active isactive activated valid isvalid",
            StatusField::Disabled => {
                "disabled isdisabled disabledat suspended issuspended suspendedat inactive deactivated blocked \
                 isblocked locked islocked banned isbanned"
            }
            StatusField::Revoked => {
                "revoked isrevoked revokedat revokedon revokeddate revocationdate revocationtime deleted isdeleted \
                 deletedat revocation revocationdetails"
            }
        }
    }

    pub(crate) fn of(title: &str) -> Option<StatusField> {
        let title = plain(title);
        StatusField::ALL.into_iter().find(|field| is_among(&title, field.titles()))
    }

    pub(crate) fn read(self, value: &str) -> ParsedStatus {
        let word = plain(value);
        let is_set = || match word.as_str() {
            "" | "0" | "false" | "f" | "no" | "n" | "null" | "none" => Ok(false),
            "true" | "t" | "yes" | "y" | "x" => Ok(true),
            _ if word.starts_with(|first: char| first.is_ascii_digit()) => {
                Ok(!ZERO_TIMES.iter().any(|zero| value.trim().starts_with(zero)))
            }
            _ => Err(UNKNOWN),
        };
        Ok(match self {
            StatusField::State if !word.is_empty() => {
                STATES.iter().find(|(_, words)| is_among(&word, words)).ok_or(UNKNOWN)?.0
            }
            StatusField::Enabled if !is_set()? => SourceStatus::Suspended,
            StatusField::Disabled if is_set()? => SourceStatus::Suspended,
            StatusField::Revoked if is_set()? => SourceStatus::Revoked,
            _ => SourceStatus::Accepted,
        })
    }

    /// An object or array is not understood unless it is empty. It may describe a denial, or list what is denied.
    pub(crate) fn read_json(self, value: &Value) -> ParsedStatus {
        match value {
            Value::Object(fields) if fields.is_empty() => self.read(""),
            Value::Array(items) if items.is_empty() => self.read(""),
            _ => self.read(&json_records::scalar(value).ok_or(UNKNOWN)?),
        }
    }
}

/// Returns the most severe status among the fields of a record.
pub(crate) fn worst(fields: impl IntoIterator<Item = (StatusField, impl AsRef<str>)>) -> ParsedStatus {
    fields
        .into_iter()
        .try_fold(SourceStatus::Accepted, |worst, (field, value)| Ok(worst.max(field.read(value.as_ref())?)))
}

/// Visits a JSON value and all values in it, each with the most severe status of the objects around it.
pub(crate) fn visit(value: &Value, outer: ParsedStatus, each: &mut dyn FnMut(&Value, ParsedStatus)) {
    let fields = value.as_object().into_iter().flatten();
    let own = fields.clone().filter_map(|(key, value)| Some(StatusField::of(key)?.read_json(value)));
    let status =
        own.chain([outer]).try_fold(SourceStatus::Accepted, |worst, one| one.map(|one| worst.max(one)));
    each(value, status);
    for inner in fields.map(|(_, inner)| inner).chain(value.as_array().into_iter().flatten()) {
        visit(inner, status, each);
    }
}

/// Returns the error for an accepted record that has this value in an ignored field, if the value tells of a denial.
/// No list of titles is complete.
pub(crate) fn ignored_denial(value: &str) -> Option<String> {
    let word = Some(plain(value)).filter(|word| is_among(word, DENIALS)).or_else(|| denial_word(value))?;
    Some(format!(
        "an ignored field says `{word}`: if that field is the credential's status, rename it to `status`, and \
         otherwise remove it"
    ))
}

/// Like [`ignored_denial`], for a field that has a denial in its title. `flag` is its value as a [`StatusField::Revoked`].
pub(crate) fn ignored_flag(title: &str, flag: impl FnOnce() -> ParsedStatus) -> Option<String> {
    let word = denial_word(title).filter(|_| flag() != Ok(SourceStatus::Accepted))?;
    Some(format!(
        "an ignored field says `{word}` in its title: if that field is the credential's status, rename it to `{word}`, \
         and otherwise remove it"
    ))
}

fn denial_word(text: &str) -> Option<String> {
    let mut after_lower_case = false;
    let starts_word = |character: char| {
        let starts = !character.is_alphanumeric() || (after_lower_case && character.is_uppercase());
        after_lower_case = character.is_lowercase();
        starts
    };
    let starts = text.match_indices(starts_word).map(|(at, _)| at);
    let mut start = 0;
    let words = starts.chain([text.len()]).map(|end| plain(&text[std::mem::replace(&mut start, end)..end]));
    let words: Vec<_> = words.filter(|word| !word.is_empty()).take(SHORT_WORDS + 1).collect();
    let is_short = words.len() <= SHORT_WORDS;
    words.into_iter().find(|word| is_short && is_among(word, DENIAL_WORDS))
}

/// Like [`ignored_denial`], for the fields of a JSON record that [`visit`] applies to no credential.
pub(crate) fn ignored_json_denial(record: &Value, is_credential: &dyn Fn(&Value) -> bool) -> Option<String> {
    let mut has_credential = false;
    visit(record, Ok(SourceStatus::Accepted), &mut |value, _| has_credential |= is_credential(value));
    let inner = |value| ignored_json_denial(value, is_credential);
    match record {
        Value::String(text) => ignored_denial(text),
        Value::Array(items) => items.iter().find_map(inner),
        Value::Object(fields) => {
            let ignored = fields.iter().filter(|(key, _)| !has_credential || StatusField::of(key).is_none());
            let flag =
                |(key, value): (&String, &Value)| ignored_flag(key, || StatusField::Revoked.read_json(value));
            ignored.clone().map(|(_, value)| value).find_map(inner).or_else(|| ignored.clone().find_map(flag))
        }
        _ => None,
    }
}

/// Returns the first line that marks a PEM certificate as denied, for a reader that cannot import a status. That is
/// a record of JSON, or a line of other text around the certificates, such as YAML.
pub(crate) fn denying_line(text: &str) -> Option<usize> {
    if let Some(Ok(records)) = json_records::is_json(text).then(|| json_records::parse(text)) {
        let denies = |(_, record): &(usize, Value)| {
            let is_pem = |value: &Value| value.as_str().is_some_and(has_pem);
            let mut statuses = Vec::new();
            visit(record, Ok(SourceStatus::Accepted), &mut |value, status| {
                statuses.extend(is_pem(value).then_some(status));
            });
            statuses.iter().any(|status| *status != Ok(SourceStatus::Accepted))
                || (!statuses.is_empty() && ignored_json_denial(record, &is_pem).is_some())
        };
        return records.into_iter().find(denies).map(|(line, _)| line);
    }
    let denies = |line: &str| {
        let (title, value) = line.split_once([':', '=']).unwrap_or_default();
        let status = StatusField::of(title).and_then(|field| field.read(value).ok());
        let mut words = line.split(|character: char| character.is_whitespace() || "\",|".contains(character));
        status > Some(SourceStatus::Accepted)
            || line.split([':', '=', ',', ';', '|', '\t']).skip(1).any(|cell| ignored_denial(cell).is_some())
            || words.any(|word| AWS_DENIALS.contains(&word))
    };
    has_pem(text).then(|| text.lines().position(denies)).flatten().map(|index| index + 1)
}

pub(crate) fn has_pem(text: &str) -> bool {
    text.contains("BEGIN")
}

/// A title or word in lower case and without punctuation.
pub(crate) fn plain(text: &str) -> String {
    text.chars().filter(|character| character.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

fn is_among(word: &str, words: &str) -> bool {
    words.split(' ').any(|known| known == word)
}
