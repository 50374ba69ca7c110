//! Parses labels: `KEY=VALUE`, or `KEY` alone.
use revoq_credentials::{Label, LabelKey, LabelValue, NameError, Template};

/// Parses a device label. The key ends at the first `=`.
///
/// # Errors
/// Returns an error message for clap.
pub fn label(text: &str) -> Result<Label, String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE, for example site=berlin")?;
    let key = key.parse::<LabelKey>().map_err(|e| e.to_string())?;
    let value = value.parse::<LabelValue>().map_err(|e| e.to_string())?;
    Ok(Label { key, value })
}

/// Parses a label whose value is a template of certificate fields.
///
/// # Errors
/// Returns an error message for clap.
pub fn label_template(text: &str) -> Result<(LabelKey, Template), String> {
    let (key, template) = text.split_once('=').ok_or("expected KEY=TEMPLATE, for example site=${dn.L}")?;
    let error = |error: NameError| error.to_string();
    Ok((key.parse().map_err(error)?, template.parse().map_err(error)?))
}

/// Parses a label, or a bare key that matches any value.
///
/// # Errors
/// Returns an error message for clap.
pub fn label_or_key(text: &str) -> Result<(LabelKey, Option<LabelValue>), String> {
    if text.contains('=') {
        return label(text).map(|Label { key, value }| (key, Some(value)));
    }
    text.parse().map(|key| (key, None)).map_err(|error: NameError| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_need_a_valid_key_and_value() {
        let Label { key, value } = label("site=berlin-3").expect("valid");
        assert_eq!((key.as_ref(), value.as_ref()), ("site", "berlin-3"));
        assert_eq!(label("site=").expect("an empty value is valid").value.as_ref(), "");
        assert!(label("site").expect_err("no =").contains("KEY=VALUE"));
        for bad in ["=x", "a b=c", "a=b=c", "a=b/c"] {
            label(bad).expect_err(bad);
        }
    }

    #[test]
    fn label_templates_are_validated() {
        let (key, template) = label_template("site=line-${dn.L}").expect("valid");
        assert_eq!((key.as_ref(), template.to_string().as_str()), ("site", "line-${dn.L}"));
        for bad in ["site", "a b=${cn}", "site=${", "site=${nothing}"] {
            label_template(bad).expect_err(bad);
        }
    }

    #[test]
    fn a_bare_key_has_no_value() {
        let (key, value) = label_or_key("service").expect("any value");
        assert_eq!((key.as_ref(), value), ("service", None));
        assert_eq!(label_or_key("service=").expect("the empty value").1.expect("a value").as_ref(), "");
        for bad in ["", "a b", "=x"] {
            label_or_key(bad).expect_err("no label");
        }
    }
}
