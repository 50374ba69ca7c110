//! Settings: defaults, ranges and error messages.

use std::time::Duration;

use revoq_credentials::settings::released::FIELDS;
use revoq_credentials::settings::{EnforcedBy, Setting, ValueType, quota, table, to_replicated_form};
use revoq_credentials::{
    AnonymousClientPolicy, Change, ClientCertificateMode, ExpiredLeaseConnectPolicy, Feature,
    LeaseGracePeriod, MessageAccess, Refusal, Settings, TenantName,
};
use revoq_state::cluster::SettingChange;
use revoq_state::{Operation, query};

use crate::support::{TestControlPlane, set_setting};

#[test]
fn definitions_agree_with_the_defaults() {
    let mut settings = Settings { will_on_cut: false, lease: Duration::from_secs(1), ..Settings::default() };
    for field in &FIELDS {
        let definition = field.setting;
        settings.set(definition.key, None).expect("a default is valid");
        settings.set(definition.key, Some(field.unset)).expect("the unset value is valid");
        assert_eq!(Settings::default().show(definition.key).as_deref(), Some(field.unset));
        assert!(!definition.description.is_empty());
    }
    assert_eq!(settings, Settings::default());
    assert!(FIELDS.is_sorted_by_key(|field| field.setting.key), "not sorted by key");
}

#[test]
fn values() {
    let mut settings = Settings::default();
    for (key, value, shown) in [
        ("client_certificate", "optional", "optional"),
        ("lease", "300ms", "300ms"),
        ("lease", "60000ms", "1m"),
        ("stale_grace", "never", "never"),
        ("stale_grace", "0", "0s"),
        ("stale_new", "serve", "serve"),
        ("denied_publish", "disconnect", "disconnect"),
        ("message_access", "allow", "allow"),
        ("cut_deadline", "90s", "90s"),
        ("will_on_cut", "false", "false"),
        ("ticket_rotation", "24h", "1d"),
        ("topic_token", " a/{token}/# ", "a/{token}/#"),
        ("topic_token", "none", "none"),
    ] {
        if key == "cut_deadline" {
            assert!(settings.set(key, Some(value)).is_err(), "over a minute");
            continue;
        }
        settings.set(key, Some(value)).expect("valid");
        assert_eq!(settings.show(key).as_deref(), Some(shown), "{key}");
    }
    assert_eq!(settings.client_certificate, ClientCertificateMode::Optional);
    assert_eq!(settings.stale_grace, LeaseGracePeriod::Bounded(Duration::ZERO));
    assert_eq!(settings.stale_new, ExpiredLeaseConnectPolicy::Serve);
}

#[test]
fn errors_name_key_value_and_remedy() {
    let mut settings = Settings::default();
    for (key, value, message) in [
        (
            "lease",
            "1ms",
            "setting lease cannot be `1ms`: give a duration from 100ms to 5m, such as 300ms, 5s, 2h",
        ),
        (
            "lease",
            "5",
            "setting lease cannot be `5`: give a duration from 100ms to 5m, such as 300ms, 5s, 2h",
        ),
        ("lease", "99999999999999999999s", "give a duration"),
        ("lease", "18446744073709551615d", "give a duration"),
        ("stale_grace", "8d", "or never"),
        ("client_certificate", "Required", "give one of off, optional, required"),
        ("will_on_cut", "yes", "give true or false"),
        ("topic_token", "a/#", "such as kp1/+/+/{token}/#, or none"),
        (
            "leese",
            "5s",
            "there is no such setting; there are anonymous, client_certificate, cut_deadline, denied_publish, lease",
        ),
    ] {
        let error = settings.set(key, Some(value)).expect_err("not valid").to_string();
        assert!(error.contains(message), "{error}");
    }
    assert_eq!(settings, Settings::default(), "an error changes nothing");
}

#[test]
fn setting_and_resetting() {
    let mut plane = TestControlPlane::new();
    let outcome = plane.run(set_setting("lease", Some("2000ms"))).expect("sets");
    assert_eq!((outcome.changed, outcome.unchanged), (1, 0));
    assert_eq!(plane.changes(), [Change::Setting { key: "lease".to_owned(), value: "2s".to_owned() }]);
    assert_eq!(plane.view.settings().lease, Duration::from_secs(2));
    assert_eq!(query::setting(&plane.store, &table::LEASE, None).expect("reads"), "2s");
    let entry = plane.last_entry();
    assert_eq!(
        (entry.action.as_str(), entry.before.as_str(), entry.after.as_str()),
        ("setting.set", "5s", "2s")
    );

    let outcome = plane.run(set_setting("lease", Some("2s"))).expect("sets");
    assert_eq!((outcome.changed, outcome.unchanged), (0, 1));
    assert_eq!(plane.event, None);

    plane.run(set_setting("lease", None)).expect("resets");
    assert_eq!(plane.view.settings(), &Settings::default());
    assert_eq!(query::settings(&plane.store).expect("reads"), Settings::default());
}

/// A replica of release 0.5.0 proposes any key with `SetSetting`, and all replicas must refuse it alike.
#[test]
fn topic_token_changes_only_with_its_own_operation() {
    let mut plane = TestControlPlane::new();
    let pattern = "a/{token}";
    let released = set_setting("topic_token", Some(pattern));
    assert_eq!(released.features().count(), 0);
    let refusal = plane.run(released).expect_err("an unknown key").to_string();
    assert!(refusal.contains("stale_new, ticket_rotation, will_on_cut"), "{refusal}");

    let operation = Operation::set_setting("topic_token".to_owned(), Some(pattern.to_owned()), None);
    assert_eq!(operation.features().collect::<Vec<_>>(), [Feature::Format6]);
    plane.run(operation).expect("sets");
    assert_eq!(plane.view.settings().topic_token, pattern.parse().ok());
}

#[test]
fn refusals() {
    let mut plane = TestControlPlane::new();
    for operation in [
        set_setting("lease", Some("1y")),
        set_setting("nope", None),
        set_setting("nope", Some(&"x".repeat(300))),
    ] {
        assert!(matches!(plane.run(operation), Err(Refusal::Invalid { .. })));
    }
}

/// Input is converted to the first release's syntax before it is proposed: older replicas refuse other forms.
#[test]
fn durations_are_replicated_in_a_form_that_every_release_accepts() {
    for (key, typed, expected) in [
        ("lease", "1m 30s", "90s"),
        ("lease", " 5 sec ", "5s"),
        ("lease", "0.25s", "250ms"),
        ("ticket_rotation", "1 day", "1d"),
        ("stale_grace", "1h30m", "90m"),
        // Already valid, so left unchanged.
        ("lease", "60000ms", "60000ms"),
        ("stale_grace", "0", "0"),
        ("stale_grace", "never", "never"),
        ("client_certificate", "off", "off"),
        // Invalid in any form, so left unchanged for the error message to quote.
        ("lease", "1h 30m", "1h 30m"),
        ("lease", "5", "5"),
        ("lease", "200.5ms", "200.5ms"),
        ("will_on_cut", "5 s", "5 s"),
        ("leese", "5 s", "5 s"),
    ] {
        assert_eq!(to_replicated_form(key, typed.to_owned()), expected, "{key} {typed}");
    }
    let mut plane = TestControlPlane::new();
    assert!(
        matches!(plane.run(set_setting("lease", Some("1m 30s"))), Err(Refusal::Invalid { .. })),
        "as released"
    );
    plane.run(set_setting("lease", Some(&to_replicated_form("lease", "1m 30s".to_owned())))).expect("sets");
    assert_eq!(plane.view.settings().lease, Duration::from_secs(90));
}

#[test]
fn anonymous_is_unchecked_until_it_is_first_set() {
    let mut plane = TestControlPlane::new();
    let set = |value: Option<&str>| set_setting("anonymous", value);
    assert!(set(None).features().eq([Feature::Login]));
    let shown = |plane: &TestControlPlane| query::setting(&plane.store, &table::ANONYMOUS, None).ok();
    assert_eq!(shown(&plane).as_deref(), Some("unchecked"));
    plane.run(set(Some("refuse"))).expect("sets");
    plane.run(set(None)).expect("sets");
    assert_eq!(shown(&plane).as_deref(), Some("allow"), "a reset selects the default value");
    assert_eq!(plane.view.settings().anonymous, AnonymousClientPolicy::Allow);
    plane.run(set(Some("unchecked"))).expect("sets");
    assert_eq!(shown(&plane).as_deref(), Some("unchecked"));
}

#[test]
fn withholding_payloads_needs_a_feature_and_a_new_command() {
    let mut plane = TestControlPlane::new();
    for value in ["withhold", "nothing"] {
        let refusal =
            plane.run(set_setting("message_access", Some(value))).expect_err("as older replicas do");
        assert!(refusal.to_string().ends_with("give one of refuse, allow"), "{refusal}");
    }
    let withhold = Operation::set_setting("message_access".to_owned(), Some("withhold".to_owned()), None);
    assert!(withhold.features().eq([Feature::WithheldPayloads]));
    plane.run(withhold).expect("sets");
    assert_eq!(plane.view.settings().message_access, MessageAccess::Withhold);
    let entry = plane.last_entry();
    assert_eq!(
        [entry.action, entry.subject, entry.after],
        ["setting.set", "setting message_access", "withhold"]
    );
    plane.run(set_setting("message_access", None)).expect("resets");
    assert_eq!(plane.view.settings().message_access, MessageAccess::Refuse);
}

#[test]
fn quota_values() {
    for (key, value, shown) in [
        ("quota_queue_bytes", "10GB", Some("10GB")),
        ("quota_queue_bytes", "2048 MiB", Some("2GiB")),
        ("quota_queue_bytes", "1gib", Some("1GiB")),
        ("quota_queue_bytes", "1.5GB", None),
        ("quota_queue_bytes", "10G", None),
        ("quota_queue_bytes", "auto", Some("auto")),
        ("quota_queue_bytes", "10", None),
        ("quota_queue_bytes", "99999999999TiB", None),
        ("quota_queue_messages", "unlimited", Some("unlimited")),
        ("quota_sessions", "0", None),
        ("quota_overflow", "reject", Some("reject")),
        ("quota_overflow", "drop", None),
    ] {
        let mut settings = quota::QuotaSettings::default();
        let definition = quota::definition(key).expect("a key");
        let result = settings.set(definition, Some(value)).map(|()| settings.show(definition));
        assert_eq!(result.ok().as_deref(), shown, "{key} = {value}");
    }
}

fn change(tenant: Option<&TenantName>, setting: &Setting, value: Option<&str>) -> SettingChange {
    SettingChange {
        tenant: tenant.cloned(),
        key: setting.key.to_owned(),
        value: value.map(str::to_owned),
        before: None,
    }
}

/// A value other than the default.
fn other_value(setting: &Setting) -> &'static str {
    match setting.value_type {
        ValueType::Keywords(all) => all.iter().rfind(|word| **word != setting.default).expect("two keywords"),
        ValueType::Count(_) => "7",
        ValueType::Size(_) => "7MiB",
        ValueType::Duration(_) => "7s",
        ValueType::Text => "a/{token}",
    }
}

#[test]
fn one_operation_stores_every_setting_as_its_row_declares() {
    let tenant = TenantName::default();
    for setting in table::ALL {
        let mut plane = TestControlPlane::new();
        plane.run(set_setting("sessions", None)).expect("events need the message log");
        let value = other_value(setting);
        let effective =
            |plane: &TestControlPlane, tenant| query::setting(&plane.store, setting, tenant).expect("reads");

        let own = plane.run(Operation::ChangeSetting(change(Some(&tenant), setting, Some(value))));
        assert_eq!(own.is_ok(), setting.is_per_tenant(), "{}", setting.key);
        if setting.is_per_tenant() {
            assert_eq!([effective(&plane, Some(&tenant)), effective(&plane, None)], [value, setting.default]);
            plane.run(Operation::ChangeSetting(change(Some(&tenant), setting, None))).expect("resets");
            assert_eq!(query::stored_setting(&plane.store, setting, Some(&tenant)).expect("reads"), None);
        }

        let stale = SettingChange { before: Some("other".to_owned()), ..change(None, setting, Some(value)) };
        plane.run(Operation::ChangeSetting(stale)).expect_err("the condition does not hold");
        plane.run(Operation::ChangeSetting(change(None, setting, Some(value)))).expect("sets");
        assert_eq!(effective(&plane, Some(&tenant)), value, "{}", setting.key);
        let entry = plane.last_entry();
        assert_eq!([entry.subject, entry.after], [format!("setting {}", setting.key), value.to_owned()]);

        let of_nodes = plane.view.settings().show(setting.key);
        let of_nodes = of_nodes.as_deref().unwrap_or(plane.view.setting(setting, &tenant));
        assert_eq!(of_nodes == value, setting.enforced_by == EnforcedBy::Nodes, "{}", setting.key);
    }
}
