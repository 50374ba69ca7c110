//! The text form of diagnoses and findings.
use revoq_proto::v1;

use crate::output::{details, rows};
use crate::view::{Diagnosis, Finding, Tabular, findings_by_cause, non_empty, plural, printable};

const COLUMNS_MAX: usize = 120;
const INDENT_MAX: usize = 40;
/// The most other clients that are named with a finding.
const NAMED_MAX: usize = 10;

/// Renders the status, and then each section that has content.
pub(super) fn diagnosis(diagnosis: &Diagnosis) -> String {
    let shown = diagnosis.connections.len() as u64;
    let count = diagnosis.connections_count;
    let connections = if shown < count {
        format!("Connections (newest {shown} of {count})")
    } else {
        "Connections".to_owned()
    };
    let traffic = non_empty(diagnosis.total.summary()).map(|total| {
        let recent = non_empty(diagnosis.recent.summary()).unwrap_or_else(|| "none".to_owned());
        format!("last 5 to 10 minutes:  {recent}\ntotal:                 {total}\n")
    });
    let sections = [
        ("Problems", records(&diagnosis.problems)),
        (connections.as_str(), records(&diagnosis.connections)),
        ("Persistent sessions", records(&diagnosis.persistent_sessions)),
        ("Last disconnect", records(diagnosis.last_disconnect.as_slice())),
        ("History", if diagnosis.history.is_empty() { String::new() } else { rows(&diagnosis.history) }),
        ("Traffic", traffic.unwrap_or_default()),
        ("Limits", diagnosis.limits.iter().map(|limit| printable(limit) + "\n").collect()),
        ("Findings", records(&diagnosis.findings)),
    ];
    // The status is never wrapped, so that scripts can read it from the first line.
    let mut text = printable(&diagnosis.status) + "\n";
    text.extend(incomplete(&diagnosis.missing, diagnosis.is_log_missing).lines().map(wrap));
    for (title, body) in sections.into_iter().filter(|(_, body)| !body.is_empty()) {
        text.extend(["\n", title, "\n"]);
        text.extend(body.lines().map(|line| wrap(format!("  {line}").trim_end())));
    }
    text
}

/// Renders the first `limit` causes.
pub(super) fn findings(list: &v1::ListFindingsResponse, limit: usize) -> String {
    let causes = findings_by_cause(&list.findings);
    let shown = Vec::from_iter(causes.iter().take(limit).map(|(first, others)| with_others(first, others)));
    let mut text: String = records(&shown).lines().map(wrap).collect();
    if list.has_more || causes.len() > limit {
        text.push_str("\nthere are more findings; see --limit and --tenant\n");
    }
    non_empty(text).unwrap_or_else(|| "no findings\n".to_owned())
}

fn with_others(first: &v1::Finding, others: &[&v1::ClientName]) -> Finding {
    let mut finding = Finding::from(first.clone());
    if !others.is_empty() {
        let names = others.iter().take(NAMED_MAX).map(|name| format!("{}{}", name.device, name.client_id));
        let count = plural(others.len() as u64, "other client");
        let names = Vec::from_iter(names).join(", ");
        finding.evidence = format!("{} The same cause affects {count}, including {names}.", finding.evidence);
    }
    finding
}

/// Names the sources that did not respond. The text is empty if all responded.
pub(super) fn incomplete(missing: &[String], is_log_missing: bool) -> String {
    let log = is_log_missing.then_some("the message log");
    let sources: Vec<&str> = missing.iter().map(String::as_str).chain(log).collect();
    if sources.is_empty() {
        return String::new();
    }
    format!("incomplete: no response from {}", printable(&sources.join(", ")))
}

fn records<T: Tabular>(items: &[T]) -> String {
    items.iter().map(details).collect::<Vec<_>>().join("\n")
}

/// Wraps a line within its last column, which follows two spaces. Commands and text in backticks stay on one
/// line, so that they can be copied.
fn wrap(line: &str) -> String {
    let (start, last_column) = line.split_at(line.rfind("  ").map_or(0, |at| at + 2));
    let indent = start.len().min(INDENT_MAX);
    let is_command = last_column.starts_with("revoqctl ");
    let mut is_quoted = false;
    let words = last_column.split(|c: char| {
        is_quoted ^= c == '`';
        c == ' ' && !is_quoted && !is_command
    });
    let mut text = start.to_owned();
    let mut column = start.chars().count();
    for (index, word) in words.enumerate() {
        let width = word.chars().count();
        if index > 0 && column + width >= COLUMNS_MAX {
            text.push('\n');
            text.push_str(&" ".repeat(indent));
            column = indent;
        } else if index > 0 {
            text.push(' ');
            column += 1;
        }
        text.push_str(word);
        column += width;
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use revoq_proto::v1;

    use super::*;

    #[test]
    fn a_diagnosis_is_escaped_and_wrapped_and_has_no_empty_sections() {
        let long = "x".repeat(90);
        let wire = v1::Diagnosis {
            status: "Not connected: \x1b.".to_owned(),
            problems: vec![v1::ClientProblem {
                typed_cause: None,
                cause: "a\nb".to_owned(),
                next_step: format!("{long} `revoqctl device reactivate pump`."),
            }],
            missing: vec!["b2".to_owned()],
            is_log_missing: true,
            ..Default::default()
        };
        let next_step = format!("  next step:  {long}");
        let expected = [
            r"Not connected: \u{1b}.",
            "incomplete: no response from b2, the message log",
            "",
            "Problems",
            r"  cause:      a\nb",
            next_step.as_str(),
            "              `revoqctl device reactivate pump`.",
        ];
        assert_eq!(diagnosis(&Diagnosis::from(wire)), expected.join("\n") + "\n");
    }
}
