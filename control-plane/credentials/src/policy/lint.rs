//! Topic filters that are valid but almost certainly not what their author meant.
//!
//! MQTT allows quotation marks and `%` in topics, so these filters parse, and stored policies may have them. A `deny`
//! with such a filter protects nothing.

use super::{Pattern, PolicyError, Statement, text};
use crate::names::shorten;

/// A line that ends with this comment means its filter as it is written.
pub(super) const LITERAL: &str = "literal";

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

/// Checks the text of a policy that is about to be stored.
///
/// # Errors
/// The first line that is invalid, or whose topic filter is a known mistake and has no comment `# literal`.
pub fn lint(text: &str) -> Result<(), PolicyError> {
    let lines: Vec<_> = text.lines().collect();
    for (line, mut statement) in text::parse(text)?.statements {
        let Some(filter) = statement.filter.take() else { continue };
        let (meant, literal) = intended(filter.as_str());
        let comment = lines[line - 1].rsplit_once('#').map(|(_, comment)| comment.trim());
        if literal.is_empty() || comment.is_some_and(|comment| comment.eq_ignore_ascii_case(LITERAL)) {
            continue;
        }
        statement.filter = meant.parse::<Pattern>().ok();
        let correction =
            if statement.filter.is_some() { format!("write `{statement}`") } else { "correct it".to_owned() };
        let remedy = format!(
            "this topic filter matches only topics that literally contain {}; {correction}, or end the line with \
             `# {LITERAL}` if you mean that",
            literal.join(" and ")
        );
        return Err(PolicyError { line, found: format!("`{}`", shorten(filter.as_str())), remedy });
    }
    Ok(())
}

/// Whether a statement needs the comment [`LITERAL`].
pub(super) fn is_suspicious(statement: &Statement) -> bool {
    statement.filter.as_ref().is_some_and(|filter| !intended(filter.as_str()).1.is_empty())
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
    for (placeholder, variable) in
        PLACEHOLDERS.into_iter().filter(|(placeholder, _)| filter.contains(placeholder))
    {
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
    fn a_refusal_names_the_line_the_correct_form_and_the_literal_one() {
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
            let text = format!("# A comment\n\nallow connect\n{statement}");
            let error = lint(&text).expect_err(statement);
            let expected = format!(
                "this topic filter matches only topics that literally contain {literal}; write `{correction}`, or end \
                 the line with `# literal` if you mean that"
            );
            assert_eq!((error.line, error.remedy), (4, expected));
            let stored = Policy::parse("p".parse().expect("a name"), &text).expect("a policy");
            for accepted in [correction, &format!("{text}  #Literal \r\n"), &stored.to_string()] {
                assert_eq!(lint(accepted), Ok(()), "{accepted}");
            }
        }
    }

    #[test]
    fn ordinary_filters_are_accepted() {
        for filter in
            ["#", "\"a b/#\"", "o'brien/+", "load/100%", "k%c3%b6ln", "%used", "$SYS/#", "$devices/a"]
        {
            let text = format!("allow publish {filter} # 'quoted' %u");
            Policy::parse("p".parse().expect("a name"), &text).expect("a policy");
            assert_eq!(lint(&text), Ok(()), "{filter}");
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
