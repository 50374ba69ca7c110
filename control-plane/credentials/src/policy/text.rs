//! The text format of policies: one statement or limit per line.

use std::collections::BTreeSet;
use std::fmt;

use super::limit::Limit;
use super::lint::{LITERAL, QUOTES, is_suspicious};
use super::{Action, Effect, Pattern, Policy, QoS, Statement};
use crate::limits::STATEMENTS_PER_POLICY_MAX;
use crate::names::shorten;

const ANONYMOUS_REMEDY: &str = "give yes or no after anonymous";

/// A syntax error in a policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, at {found}: {remedy}")]
pub struct PolicyError {
    /// The line number, starting at 1.
    pub line: usize,
    /// The offending text in backticks, or `end of line` if something is missing.
    pub found: String,
    /// The expected syntax.
    pub remedy: String,
}

#[derive(Debug, Default)]
pub(super) struct ParsedPolicy {
    /// Each with its line number.
    pub(super) statements: Vec<(usize, Statement)>,
    pub(super) limits: Vec<Limit>,
}

/// Parses the limits and up to [`STATEMENTS_PER_POLICY_MAX`] statements. An empty policy is an error.
pub(super) fn parse(text: &str) -> Result<ParsedPolicy, PolicyError> {
    // Some editors begin a file with a byte order mark.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let ParsedPolicy { mut statements, mut limits } = ParsedPolicy::default();
    let mut line = PolicyLineParser { number: 1, rest: "" };
    for (number, rest) in (1..).zip(text.lines()) {
        line = PolicyLineParser { number, rest };
        let Some(effect) = line.word() else { continue };
        if effect.eq_ignore_ascii_case("limit") {
            limits.push(Limit::parse(&mut line, &limits)?);
            continue;
        }
        if statements.len() == STATEMENTS_PER_POLICY_MAX {
            return Err(line.error(effect, "a policy has at most 100 statements; split it into several"));
        }
        statements.push((number, statement(effect, &mut line)?));
    }
    if statements.is_empty() && limits.is_empty() {
        return Err(line.ended("give at least one statement, such as allow connect"));
    }
    Ok(ParsedPolicy { statements, limits })
}

/// Parses the statement that begins with the word `effect`.
fn statement(effect: &str, line: &mut PolicyLineParser<'_>) -> Result<Statement, PolicyError> {
    let effect = keyword(effect, &Effect::ALL)
        .ok_or_else(|| line.error(effect, "begin with allow or deny, or with limit"))?;
    let actions = actions(line)?;
    let has_topics = actions.iter().any(|action| action.has_topics());
    let anonymous = if has_topics { None } else { anonymous(line)? };
    if let Some(alone) = actions.iter().find(|action| action.stands_alone())
        && (has_topics || line.word().is_some())
    {
        let remedy = "this action has no topic filter; put it on a line of its own";
        return Err(line.error(&alone.to_string(), remedy));
    }
    if !has_topics {
        let remedy =
            "end the line after connect; topics need publish or subscribe, as in allow connect,publish a/#";
        return match line.word() {
            Some(word) => Err(line.error(word, remedy)),
            None => Ok(Statement { effect, actions, filter: None, qos: None, retain: None, anonymous }),
        };
    }
    let is_misquoted = line.rest.trim_start().starts_with(|first| first != '"' && QUOTES.contains(&first));
    let explain = |mut error: PolicyError| {
        if is_misquoted {
            "write the topic filter without quotes, or between straight double quotes (\")"
                .clone_into(&mut error.remedy);
        }
        error
    };
    let filter = Some(filter(line).map_err(explain)?);
    conditions(line, Statement { effect, actions, filter, qos: None, retain: None, anonymous })
        .map_err(explain)
}

/// Parses the condition `anonymous`, if it comes next.
fn anonymous(line: &mut PolicyLineParser<'_>) -> Result<Option<bool>, PolicyError> {
    let rest = line.rest;
    if line.word().is_some_and(|word| word.eq_ignore_ascii_case("anonymous")) {
        return line.value(yes_or_no, ANONYMOUS_REMEDY).map(Some);
    }
    line.rest = rest;
    Ok(None)
}

/// Parses a comma-separated list of actions. White space may follow a comma.
fn actions(line: &mut PolicyLineParser<'_>) -> Result<BTreeSet<Action>, PolicyError> {
    let remedy = "give connect, publish or subscribe, or a comma-separated list of them, or filtered-subscriptions \
         or everything-else";
    let mut actions = BTreeSet::new();
    loop {
        let word = line.word().ok_or_else(|| line.ended(remedy))?;
        let names = word.strip_suffix(',');
        for name in names.unwrap_or(word).split(',') {
            actions.insert(keyword(name, &Action::ALL).ok_or_else(|| line.error(word, remedy))?);
        }
        if names.is_none() {
            return Ok(actions);
        }
    }
}

fn filter(line: &mut PolicyLineParser<'_>) -> Result<Pattern, PolicyError> {
    let text = match line.rest.trim_start().strip_prefix('"') {
        Some(rest) => quoted(rest, line)?,
        None => line
            .word_or_hash()
            .ok_or_else(|| line.ended("give a topic filter, such as devices/${device}/#"))?
            .to_owned(),
    };
    text.parse().map_err(|error: crate::NameError| {
        line.error(&error.value, &format!("not a valid {}: {}", error.field, error.rule))
    })
}

/// Reads up to the closing `"`. Inside the quotes, `""` is an escaped `"`.
fn quoted<'a>(mut rest: &'a str, line: &mut PolicyLineParser<'a>) -> Result<String, PolicyError> {
    let mut text = String::new();
    loop {
        let Some((part, after)) = rest.split_once('"') else {
            return Err(line.ended("a quotation mark is missing after the topic filter"));
        };
        text.push_str(part);
        let Some(more) = after.strip_prefix('"') else {
            line.rest = after;
            break;
        };
        text.push('"');
        rest = more;
    }
    if line.rest.starts_with(|first: char| !first.is_whitespace()) {
        let remedy = "leave a space after the topic filter; double any quotation mark inside it";
        return Err(line.error(line.rest, remedy));
    }
    Ok(text)
}

/// Parses the conditions after a topic filter: each at most once, in any order.
fn conditions(line: &mut PolicyLineParser<'_>, statement: Statement) -> Result<Statement, PolicyError> {
    let is_publish = statement.actions.contains(&Action::Publish);
    let mut qos = None;
    let mut retain = None;
    let mut anonymous = None;
    while let Some(word) = line.word() {
        if qos.is_none() && word.eq_ignore_ascii_case("qos") {
            qos = Some(line.value(|word| keyword(word, &QoS::ALL), "give 0, 1 or 2 after qos")?);
        } else if retain.is_none() && is_publish && word.eq_ignore_ascii_case("retain") {
            retain = Some(line.value(yes_or_no, "give yes or no after retain")?);
        } else if anonymous.is_none() && word.eq_ignore_ascii_case("anonymous") {
            anonymous = Some(line.value(yes_or_no, ANONYMOUS_REMEDY)?);
        } else {
            let remedy = "after the topic filter, only qos, anonymous and (for publish) retain are allowed, \
                          once each; put a topic filter with spaces in double quotes";
            return Err(line.error(word, remedy));
        }
    }
    Ok(Statement { qos, retain, anonymous, ..statement })
}

fn keyword<T: Copy + ToString>(word: &str, all: &[T]) -> Option<T> {
    all.iter().copied().find(|value| value.to_string().eq_ignore_ascii_case(word))
}

fn yes_or_no(word: &str) -> Option<bool> {
    let is_one_of = |words: [&str; 2]| words.iter().any(|other| other.eq_ignore_ascii_case(word));
    if is_one_of(["yes", "true"]) { Some(true) } else { is_one_of(["no", "false"]).then_some(false) }
}

/// The unparsed rest of a line.
pub(super) struct PolicyLineParser<'a> {
    pub(super) number: usize,
    pub(super) rest: &'a str,
}

impl<'a> PolicyLineParser<'a> {
    /// The next word; `None` at the end of the line or the start of a comment.
    pub(super) fn word(&mut self) -> Option<&'a str> {
        if self.rest.trim_start().starts_with('#') {
            self.rest = "";
        }
        self.word_or_hash()
    }

    /// The next word, without treating `#` as the start of a comment.
    fn word_or_hash(&mut self) -> Option<&'a str> {
        let rest = self.rest.trim_start();
        let (word, rest) = rest.split_at(rest.find(char::is_whitespace).unwrap_or(rest.len()));
        self.rest = rest;
        (!word.is_empty()).then_some(word)
    }

    /// Parses the next word as a value.
    fn value<T>(&mut self, parse: fn(&str) -> Option<T>, remedy: &str) -> Result<T, PolicyError> {
        let word = self.word().ok_or_else(|| self.ended(remedy))?;
        parse(word).ok_or_else(|| self.error(word, remedy))
    }

    pub(super) fn error(&self, found: &str, remedy: &str) -> PolicyError {
        PolicyError { line: self.number, found: format!("`{}`", shorten(found)), remedy: remedy.to_owned() }
    }

    pub(super) fn ended(&self, remedy: &str) -> PolicyError {
        PolicyError { line: self.number, found: "end of line".to_owned(), remedy: remedy.to_owned() }
    }
}

/// Prints the format that [`Policy::parse`] and [`lint`](super::lint()) accept.
impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for statement in &self.statements {
            match is_suspicious(statement) {
                true => writeln!(f, "{statement} # {LITERAL}")?,
                false => writeln!(f, "{statement}")?,
            }
        }
        self.limit_lines().try_for_each(|line| writeln!(f, "{line}"))
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for Statement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let actions: Vec<String> = self.actions.iter().map(ToString::to_string).collect();
        write!(f, "{} {}", self.effect, actions.join(","))?;
        if let Some(filter) = &self.filter {
            let text = filter.to_string();
            if text.starts_with('"') || text.contains(char::is_whitespace) {
                write!(f, " \"{}\"", text.replace('"', "\"\""))?;
            } else {
                write!(f, " {text}")?;
            }
        }
        if let Some(qos) = self.qos {
            write!(f, " qos {qos}")?;
        }
        for (name, condition) in [("retain", self.retain), ("anonymous", self.anonymous)] {
            if let Some(wanted) = condition {
                write!(f, " {name} {}", if wanted { "yes" } else { "no" })?;
            }
        }
        Ok(())
    }
}
