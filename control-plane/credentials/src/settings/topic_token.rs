//! Topic patterns that contain a client's token, such as `kp1/+/+/{token}/#`.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

const TOKEN: &str = "{token}";

/// A topic filter in which one level is the publishing client's token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicToken {
    /// Shared, because every connection copies the pattern.
    levels: Arc<[String]>,
}

impl TopicToken {
    /// Extracts the token from a topic or filter. Returns `None` if it does not match the pattern.
    #[must_use]
    pub fn token<'t>(&self, topic: &'t str) -> Option<&'t str> {
        let mut levels = topic.split('/');
        let mut token = None;
        for expected in self.levels.iter() {
            if expected == "#" {
                return token;
            }
            let level = levels.next()?;
            match expected.as_str() {
                TOKEN if ["", "+", "#"].contains(&level) => return None,
                TOKEN => token = Some(level),
                "+" => {}
                expected if expected == level => {}
                _ => return None,
            }
        }
        token.filter(|_| levels.next().is_none())
    }

    /// Replaces the level that may be a token. Only the first level must match, because a client may misspell others.
    #[must_use]
    pub fn hide(&self, topic: &str) -> String {
        let mut levels: Vec<_> = topic.split('/').collect();
        let start = match levels[0] {
            "$share" => 2,
            "$queue" | "" if self.token(topic).is_none() => 1,
            _ => 0,
        };
        let is_match =
            |first: &&str| *first == "+" || [*first, "+", TOKEN].contains(&self.levels[0].as_str());
        if levels.get(start).is_some_and(is_match) {
            for (level, expected) in levels[start..].iter_mut().zip(self.levels.iter()) {
                if expected == TOKEN && !["+", "#"].contains(level) {
                    *level = TOKEN;
                }
            }
        }
        levels.join("/")
    }
}

impl fmt::Display for TopicToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.levels.join("/"))
    }
}

/// The syntax and the error are frozen, because `apply` parses the setting and writes errors to the audit log.
impl FromStr for TopicToken {
    type Err = String;

    fn from_str(text: &str) -> Result<TopicToken, String> {
        let levels: Vec<String> = text.trim().split('/').map(str::to_owned).collect();
        let last = levels.len() - 1;
        let is_valid = |(place, level): (usize, &String)| match level.as_str() {
            "#" => place == last,
            "+" | TOKEN => true,
            level => !level.contains(['+', '#', '{', '}']),
        };
        let count = levels.iter().filter(|level| *level == TOKEN).count();
        if count == 1 && levels.iter().enumerate().all(is_valid) {
            return Ok(TopicToken { levels: levels.into() });
        }
        Err(format!("expected a topic filter with {TOKEN} for one of its levels, such as kp1/+/+/{TOKEN}/#"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_hidden_in_topics_and_filters() {
        let pattern: TopicToken = "kp1/+/dcx/{token}/#".parse().expect("a pattern");
        for topic in [
            "kp1/a/dcx/secret/json",
            "kp1/a/typo/secret",
            "/kp1/a/dcx/secret",
            "$share/g/kp1/+/+/secret/#",
            "+/+/+/secret",
        ] {
            assert_eq!(pattern.hide(topic), topic.replace("secret", TOKEN));
        }
        for topic in ["other/a/dcx/b", "kp1/a/dcx/+", "$share", ""] {
            assert_eq!(pattern.hide(topic), topic);
        }
    }

    #[test]
    fn tokens_are_extracted_from_matching_topics() {
        for (form, topic, token) in [
            ("kp1/+/+/{token}/#", "kp1/app-v1/dcx/secret/json", Some("secret")),
            ("kp1/+/+/{token}/#", "kp1/app-v1/dcx/secret", Some("secret")),
            ("kp1/+/+/{token}/#", "kp1/app-v1/dcx/secret/json/+", Some("secret")),
            ("kp1/+/+/{token}/#", "kp1/app-v1/dcx", None),
            ("kp1/+/+/{token}/#", "kp1/app-v1/dcx/+/json", None),
            ("kp1/+/+/{token}/#", "kp1/app-v1/dcx//json", None),
            ("kp1/+/+/{token}/#", "kp2/app-v1/dcx/secret/json", None),
            ("kp1/+/+/{token}/#", "#", None),
            ("{token}", "secret", Some("secret")),
            ("{token}", "secret/more", None),
            (" devices/{token}/up ", "devices/secret/up", Some("secret")),
            ("devices/{token}/up", "devices/secret/down", None),
            ("devices/{token}/up", "", None),
        ] {
            let pattern: TopicToken = form.parse().expect("a pattern");
            assert_eq!(pattern.token(topic), token, "{topic} by {pattern:?}");
        }
    }

    #[test]
    fn a_pattern_must_be_a_filter_with_exactly_one_token() {
        for text in
            ["", "kp1/#", "{token}/{token}", "#/{token}", "a{token}", "{Token}", "{token}/a+", "{token}/b#"]
        {
            let problem = text.parse::<TopicToken>().expect_err(text);
            assert!(problem.contains("kp1/+/+/{token}/#"), "{problem}");
        }
    }
}
