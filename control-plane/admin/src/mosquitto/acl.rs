//! Parses a mosquitto ACL file.

use std::collections::BTreeMap;

use revoq_credentials::policy::Pattern;

use super::SourceFiles;
use super::config::Directive;
use super::findings::{Findings, Place};

/// The access type of a rule. mosquitto checks the denials of a list first, so they sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    Deny,
    Read,
    Write,
    ReadWrite,
}

/// A `topic` or `pattern` line.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rule {
    pub(super) access: Access,
    pub(super) filter: String,
}

/// An ACL. A client's own rules decide first, and the patterns decide the rest.
#[derive(Debug, Default)]
pub(super) struct Acl {
    /// The rules above the first `user` line, which apply only to clients without a username.
    pub(super) anonymous: Vec<Rule>,
    /// Each username's first `user` line, and the rules of all its blocks.
    pub(super) users: BTreeMap<String, (Place, Vec<Rule>)>,
    pub(super) patterns: Vec<Rule>,
    /// Whether this stands for a configuration without an ACL file.
    pub(super) is_unrestricted: bool,
}

impl Acl {
    pub(super) fn unrestricted() -> Acl {
        let rules = [
            (Access::ReadWrite, "#"),
            (Access::Read, "$SYS/#"),
            (Access::Write, "$SYS/broker/connection/+/state"),
        ];
        let patterns = rules.map(|(access, filter)| Rule { access, filter: filter.to_owned() }).into();
        Acl { patterns, is_unrestricted: true, ..Acl::default() }
    }

    pub(super) fn read(files: &dyn SourceFiles, file: &Directive, findings: &mut Findings) -> Acl {
        let mut acl = Acl::default();
        let Some((path, text)) = findings.require(file.read(files)) else { return acl };
        let mut block = &mut acl.anonymous;
        for line in Directive::lines(&path, &text) {
            match line.name.as_str() {
                "user" | "topic" | "pattern" if line.value.is_empty() => {
                    findings.refuse(line.finding("the value is missing"));
                }
                "user" => block = &mut acl.users.entry(line.value).or_insert((line.place, Vec::new())).1,
                "topic" => block.extend(rule(&line, findings)),
                "pattern" => acl.patterns.extend(rule(&line, findings)),
                _ => findings.refuse(line.finding("expected user, topic or pattern")),
            }
        }
        acl
    }
}

fn rule(line: &Directive, findings: &mut Findings) -> Option<Rule> {
    let (access, filter) = line.value.split_once(' ').unwrap_or(("readwrite", &line.value));
    let access = match access {
        "deny" => Ok(Access::Deny),
        "read" => Ok(Access::Read),
        "write" => Ok(Access::Write),
        "readwrite" => Ok(Access::ReadWrite),
        _ => Err(line.finding("expected read, write, readwrite or deny before the topic")),
    };
    let access = findings.require(access)?;
    let filter = filter.trim_ascii();
    if is_reserved(filter) {
        findings.skip(line.finding("this prefix has another meaning in Revoq"));
        return None;
    }
    let problem = if filter.contains("${") {
        Some("`${` starts a variable in a policy")
    } else {
        filter.parse::<Pattern>().err().map(|error| error.rule)
    };
    match problem.map(|problem| line.finding(format!("a policy cannot have this topic filter: {problem}"))) {
        Some(finding) if access == Access::Deny => findings.refuse(finding),
        Some(finding) => findings.skip(finding),
        None => return Some(Rule { access, filter: filter.to_owned() }),
    }
    None
}

/// Whether a filter is below a prefix under which clients cannot exchange messages.
pub(super) fn is_reserved(filter: &str) -> bool {
    matches!(filter.split('/').next(), Some("$revoq" | "$share" | "$queue"))
}
