//! Conversions of first-use rules, which register an external authority's certificates.
use std::collections::BTreeMap;

use revoq_credentials::{CaDefect, FirstUse, FirstUseOptions, LabelKey, Template};

use super::ConvertError;
use super::values::parse;
use crate::v1;

impl From<&FirstUse> for v1::FirstUse {
    fn from(rule: &FirstUse) -> v1::FirstUse {
        let label = |(key, template): (&LabelKey, &Template)| v1::Label {
            key: key.to_string(),
            value: template.to_string(),
        };
        v1::FirstUse {
            needs_approval: rule.needs_approval(),
            device: rule.device().to_string(),
            labels: rule.labels().iter().map(label).collect(),
            existing_devices: rule.options().existing_devices,
            direct_only: rule.options().direct_only,
            several_keys: rule.options().several_keys.then_some(true),
            accepted_defects: rule.options().accepted_defects.iter().map(|one| one.to_string()).collect(),
        }
    }
}

impl TryFrom<v1::FirstUse> for FirstUse {
    type Error = ConvertError;

    fn try_from(wire: v1::FirstUse) -> Result<FirstUse, ConvertError> {
        let device = match wire.device.as_str() {
            "" => Template::common_name(),
            text => parse("first_use.device", text)?,
        };
        let mut labels = BTreeMap::new();
        for v1::Label { key, value } in &wire.labels {
            let template = parse("first_use.label.value", value)?;
            if labels.insert(parse("first_use.label.key", key)?, template).is_some() {
                return Err(ConvertError::new("first_use.labels", key, "each label key may be given once"));
            }
        }
        let defects =
            wire.accepted_defects.iter().map(|name| parse::<CaDefect>("first_use.accepted_defects", name));
        let options = FirstUseOptions {
            existing_devices: wire.existing_devices,
            direct_only: wire.direct_only,
            several_keys: wire.several_keys(),
            accepted_defects: defects.collect::<Result<_, _>>()?,
        };
        FirstUse::new(wire.needs_approval, device, labels)
            .map(|rule| rule.with_options(options))
            .map_err(|error| ConvertError::name("first_use", error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_checked() {
        let label = |value: &str| v1::Label { key: "site".to_owned(), value: value.to_owned() };
        let good = v1::FirstUse {
            needs_approval: true,
            device: "pump-${san.dns}".to_owned(),
            labels: vec![label("${dn.L}")],
            existing_devices: true,
            direct_only: false,
            several_keys: Some(true),
            accepted_defects: vec!["policy-constraints".to_owned()],
        };
        let rule = FirstUse::try_from(good.clone()).expect("valid");
        assert_eq!(v1::FirstUse::from(&rule), good);
        assert_eq!(FirstUse::try_from(v1::FirstUse::default()).expect("valid").device().to_string(), "${cn}");
        for (wire, expected) in [
            (v1::FirstUse { device: "pump".to_owned(), ..good.clone() }, "first_use `pump`"),
            (v1::FirstUse { device: "${x}".to_owned(), ..good.clone() }, "first_use.device `${x}`"),
            (v1::FirstUse { labels: vec![label("a/b")], ..good.clone() }, "first_use `a/b`"),
            (v1::FirstUse { labels: vec![label("1"), label("2")], ..good }, "given once"),
        ] {
            let error = FirstUse::try_from(wire).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
