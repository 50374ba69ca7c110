//! Topic filters that are valid but almost certainly not what their author meant.
//!
//! MQTT allows quotation marks and `%` in topics, so these filters are accepted. A `deny` with such a filter
//! protects nothing.

use std::fmt;

use super::{Pattern, text};

/// Quotation marks of shells, Markdown and word processors. Only `"` quotes a topic filter.
pub(super) const QUOTES: [char; 13] = ['\'', '"', '`', '´', '‘', '’', '‚', '“', '”', '„', '«', '»', '＂'];

/// Placeholders of other brokers and misspelled variables, with the variable that was meant.
const PLACEHOLDERS: [(&str, &str); 14] = [
    ("%u", "${username}"),
    ("%c", "${client_id}"),
    ("%C", "${cert.cn}"),
    ("{username}", "${username}"),
    ("{client_id}", "${client_id}"),
    ("{clientid}", "${client_id}"),
    ("{clientId}", "${client_id}"),
    ("{device}", "${device}"),
    ("{tenant}", "${tenant}"),
    ("$username", "${username}"),
    ("$client_id", "${client_id}"),
    ("$clientid", "${client_id}"),
    ("$device", "${device}"),
    ("$tenant", "${tenant}"),
];

/// A statement whose topic filter probably matches nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyWarning {
    /// The line of the statement, from 1.
    pub line: usize,
    /// The parts of the filter that are matched literally.
    literal: Vec<String>,
    /// The statement that was probably meant, if it is valid.
    correction: Option<String>,
}

impl fmt::Display for PolicyWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = self.line;
        let literal = self.literal.join(" and ");
        write!(f, "line {line}: this topic filter matches only topics that literally contain {literal}")?;
        match &self.correction {
            Some(correction) => write!(f, "; write `{correction}`"),
            None => Ok(()),
        }
    }
}

/// The warnings for the text of a policy, at most one per statement. An invalid policy yields none.
pub fn lint(text: &str) -> Vec<PolicyWarning> {
    let warning = |(line, mut statement): (usize, super::Statement)| {
        let (meant, literal) = intended(&statement.filter.as_ref()?.to_string());
        statement.filter = meant.parse::<Pattern>().ok();
        let correction = statement.filter.is_some().then(|| statement.to_string());
        (!literal.is_empty()).then_some(PolicyWarning { line, literal, correction })
    };
    text::parse(text).unwrap_or_default().statements.into_iter().filter_map(warning).collect()
}

/// The filter that was probably meant, and the parts that had to change.
fn intended(filter: &str) -> (String, Vec<String>) {
    let mut literal = Vec::new();
    let unterminated = filter.trim_end_matches([';', ',']);
    let unquoted = unterminated.trim_matches(QUOTES);
    if unquoted != unterminated {
        literal.push("the quotation marks".to_owned());
    }
    if unterminated != filter {
        literal.push(format!("the final `{}`", &filter[unterminated.len()..]));
    }
    let mut meant = unquoted.to_owned();
    for (placeholder, variable) in PLACEHOLDERS {
        let replaced = replace(&meant, placeholder, variable);
        if replaced != meant {
            literal.push(format!("`{placeholder}`"));
            meant = replaced;
        }
    }
    if meant.split('/').any(|level| level == "*") {
        literal.push("`*`".to_owned());
        let levels: Vec<_> = meant.split('/').map(|level| if level == "*" { "+" } else { level }).collect();
        meant = levels.join("/");
        if unquoted.rsplit('/').next() == Some("*") {
            meant.replace_range(meant.len() - 1.., "#");
        }
    }
    (meant, literal)
}

/// Replaces a placeholder, except where it is part of a variable or of a longer word such as `%c3` or
/// `$devices`.
fn replace(filter: &str, placeholder: &str, variable: &str) -> String {
    let mut replaced = String::new();
    let mut rest = filter;
    while let Some((before, after)) = rest.split_once(placeholder) {
        let is_part = if placeholder.starts_with('{') {
            before.ends_with('$')
        } else {
            after.starts_with(char::is_alphanumeric)
        };
        replaced.extend([before, if is_part { placeholder } else { variable }]);
        rest = after;
    }
    replaced + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Policy;

    #[test]
    fn a_warning_names_the_line_and_the_correct_form() {
        for (statement, literal, correction) in [
            ("deny publish 'secret/a'", "the quotation marks", "deny publish secret/a"),
            ("deny publish ‘secret/a’ qos 1", "the quotation marks", "deny publish secret/a qos 1"),
            ("deny publish “secret/a”", "the quotation marks", "deny publish secret/a"),
            ("deny publish „secret/a“", "the quotation marks", "deny publish secret/a"),
            ("deny publish secret/a;", "the final `;`", "deny publish secret/a"),
            ("deny publish */secret/*", "`*`", "deny publish +/secret/#"),
            ("allow subscribe users/%u/#", "`%u`", "allow subscribe users/${username}/#"),
            ("allow publish %c/%u-x", "`%u` and `%c`", "allow publish ${client_id}/${username}-x"),
            ("deny publish 'a/%c'", "the quotation marks and `%c`", "deny publish a/${client_id}"),
            ("allow publish {device}/${device}", "`{device}`", "allow publish ${device}/${device}"),
            ("allow publish d/$device/#", "`$device`", "allow publish d/${device}/#"),
        ] {
            let warnings = lint(&format!("# A comment\n\nallow connect\n{statement}\n"));
            let expected = format!(
                "line 4: this topic filter matches only topics that literally contain {literal}; write `{correction}`"
            );
            assert_eq!(warnings.iter().map(ToString::to_string).collect::<Vec<_>>(), [expected]);
            assert_eq!(lint(correction), []);
        }
    }

    #[test]
    fn ordinary_filters_get_no_warning() {
        for filter in
            ["#", "\"a b/#\"", "o'brien/+", "load/100%", "k%c3%b6ln", "%used", "$SYS/#", "$devices/a"]
        {
            let text = format!("allow publish {filter} # 'quoted' %u");
            Policy::parse("p".parse().expect("a name"), &text).expect("a policy");
            assert_eq!(lint(&text), [], "{filter}");
        }
    }

    #[test]
    fn an_error_caused_by_wrong_quotes_suggests_double_quotes() {
        for filter in ["'secret/#'", "“secret/+”", "'two words'"] {
            let error = text::parse(&format!("deny publish {filter}")).expect_err(filter);
            assert!(error.remedy.contains("straight double quotes"), "{error}");
        }
    }
}
