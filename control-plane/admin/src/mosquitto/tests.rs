use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::select;
use revoq_credentials::policy::built_in;
use revoq_credentials::policy::{QoS, Value};
use revoq_credentials::{Labels, Policy, Subject, TenantPolicies};
use revoq_proto::v1;

use super::steps::{ClusterState, Step, Surroundings};
use super::*;

const WITH_ACL: &str = "listener 1883\nallow_anonymous true\npassword_file passwd\nacl_file acl";

struct MemoryFiles<'a>(&'a [(&'a str, &'a str)]);

impl SourceFiles for MemoryFiles<'_> {
    fn locate(&self, path: &str) -> PathBuf {
        path.into()
    }

    fn text(&self, path: &Path) -> Result<String, String> {
        let found = self.0.iter().find(|(name, _)| Path::new(name) == path);
        found.map(|(_, text)| (*text).to_owned()).ok_or_else(|| "no such file".to_owned())
    }

    fn names(&self, directory: &Path) -> Result<Vec<String>, String> {
        let inside = self.0.iter().filter_map(|(name, _)| Path::new(name).strip_prefix(directory).ok());
        Ok(inside.map(|name| name.display().to_string()).collect())
    }
}

pub(super) fn read(config: &str, others: &[(&str, &str)]) -> (Installation, Findings) {
    let mut findings = Findings::default();
    let files = [&[("main", config)], others].concat();
    (
        Installation::read(&MemoryFiles(&files), Path::new("main"), &TenantName::default(), &mut findings),
        findings,
    )
}

pub(super) fn passwords(names: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    names
        .into_iter()
        .map(|name| format!("{name}:$6$c2FsdA==${}==", "A".repeat(86)))
        .collect::<Vec<_>>()
        .join("\n")
}

pub(super) fn lists(findings: &Findings, start: &str) -> bool {
    findings.not_imported.iter().any(|finding| finding.to_string().starts_with(start))
}

fn new_cluster() -> ClusterState {
    let settings = [("anonymous", "allow"), ("client_certificate", "required")];
    ClusterState {
        settings: settings.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        surroundings: Some(Surroundings::default()),
        ..ClusterState::default()
    }
}

fn changes(source: &Installation, cluster: &ClusterState) -> Vec<Step> {
    steps::plan(source, cluster).into_iter().flatten().filter(|step| !matches!(step, Step::Fence)).collect()
}

fn apply(cluster: &mut ClusterState, step: Step) {
    let wire = |(key, value)| v1::Label { key, value };
    match step {
        Step::CreateTenant => {
            cluster.has_tenant = true;
            built_in::initial().iter().for_each(|policy| apply(cluster, steps::apply(policy)));
        }
        Step::ApplyPolicy { name, text, clients } => {
            drop(cluster.policies.insert(name, (text, vec![clients])));
        }
        Step::DeletePolicy { name } => drop(cluster.policies.remove(&name).expect("exists")),
        Step::CreateDevice { name, labels } => {
            let device = v1::Device { labels: labels.into_iter().map(wire).collect(), ..Default::default() };
            assert!(cluster.devices.insert(name, device).is_none());
        }
        Step::LabelDevice { name, set, remove } => {
            let labels = &mut cluster.devices.get_mut(&name).expect("exists").labels;
            labels.retain(|label| !remove.contains(&label.key) && !set.contains_key(&label.key));
            labels.extend(set.into_iter().map(wire));
        }
        Step::SetPassword { username, device, .. } => {
            cluster
                .passwords
                .insert(username.clone(), v1::Password { username, device, ..Default::default() });
        }
        Step::DeletePassword { username } => drop(cluster.passwords.remove(&username).expect("exists")),
        Step::SetSetting { key, value, .. } => drop(cluster.settings.insert(key.into(), value.into())),
        other => panic!("unexpected {other:?}"),
    }
}

/// Evaluates the policies for each password and for an anonymous client, whatever the settings admit.
fn rights(cluster: &ClusterState) -> BTreeSet<String> {
    let mut policies = TenantPolicies::default();
    for (name, (text, clients)) in &cluster.policies {
        let policy = Policy::parse(name.parse().expect("a name"), text).expect("a policy");
        policies.attach(policy.name.clone(), clients[0].clone().try_into().expect("an attachment"));
        policies.set(policy);
    }
    let is_closed = cluster.passwords.is_empty() && cluster.setting("client_certificate") == "required";
    assert!(policies.are_in_force() || is_closed);
    let mut rights = BTreeSet::new();
    for name in cluster.passwords.values().map(|it| Some(it.device.as_str())).chain([None]) {
        let labels = name.iter().flat_map(|name| &cluster.devices[*name].labels);
        let labels: Labels =
            labels.map(|it| (it.key.parse().expect("a key"), it.value.parse().expect("a value"))).collect();
        let device = name.map(|name| name.parse().expect("a name"));
        let subject = Subject { device: name.into(), client_id: Value::Known("c"), ..Subject::default() };
        let rules = policies.rules(device.as_ref(), &labels, &subject);
        for topic in ["a", "a/b", "a/u", "a/v", "a/x/y", "c", "$a/b"] {
            let qos = QoS::AtMostOnce;
            let decisions =
                [("write", rules.publish(topic, qos, false)), ("read", rules.receive(topic, qos))];
            let allowed = decisions.into_iter().filter(|(_, decision)| decision.allowed);
            rights.extend(allowed.map(|(action, _)| format!("{name:?} {action} {topic}")));
        }
    }
    rights
}

fn imported(source: &Installation) -> ClusterState {
    let mut cluster = new_cluster();
    for step in changes(source, &cluster) {
        apply(&mut cluster, step);
    }
    cluster
}

/// A password file and an ACL file. Some lists are long enough for two policies.
fn files() -> impl Strategy<Value = (String, String)> {
    let rule = "(topic|pattern) (deny|read|write|readwrite) (#|a/#|a/\\+|a/b|a/u|a/%u|%c|\\$a/#)";
    let padding = select(&["topic", "pattern"][..])
        .prop_map(|kind| (0..99).map(|n| format!("{kind} deny {n}")).collect::<Vec<_>>().join("\n"));
    let line = prop_oneof![20 => rule, 6 => "user (u|v|x/y)", 1 => padding];
    (prop::sample::subsequence(vec!["u", "v", "x/y"], 0..=3), prop::collection::vec(line, 0..14))
        .prop_map(|(users, lines)| (passwords(users), lines.join("\n")))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn an_interrupted_import_grants_no_more_than_its_sources(old in files(), new in files()) {
        let mut cluster = new_cluster();
        let mut allowed = BTreeSet::new();
        for (passwd, acl) in [old, new] {
            let (source, findings) = read(WITH_ACL, &[("passwd", &passwd), ("acl", &acl)]);
            prop_assert!(findings.errors.is_empty(), "{findings:?}");
            let wanted = rights(&imported(&source));
            allowed.extend(wanted.clone());
            // Each attempt is interrupted one step later than the previous one.
            for length in 1..20 {
                prop_assert!(conflicts::find(&source, &cluster).is_empty());
                for step in changes(&source, &cluster).into_iter().take(length) {
                    apply(&mut cluster, step.clone());
                    prop_assert!(rights(&cluster).is_subset(&allowed), "after {step:?}");
                }
            }
            prop_assert!(changes(&source, &cluster).is_empty());
            prop_assert_eq!(rights(&cluster), wanted);
        }
    }

    #[test]
    fn arbitrary_files_cause_no_panic(
        config in "((listener|port|include_dir|max_qos|max_connections|persistent_client_expiration|cafile|connection|address|topic) (-?[0-9]{1,19}y?|\\PC{0,5})\n){0,4}",
        name in "[a$/{}%u#\" ä]{1,5}",
        acl in "((topic|pattern|user) (deny |read )?[a$/{}%uc#+\" \tä]{0,7}\n){0,6}",
    ) {
        let files = [("passwd", &*passwords([&name])), ("acl", &*format!("user {name}\n{acl}"))];
        let (source, _) = read(&format!("{WITH_ACL}\n{config}"), &files);
        prop_assert!(source.broker_config.parse::<toml::Table>().is_ok());
        changes(&source, &new_cluster());
    }
}

#[test]
fn listeners_follow_the_defaults_and_the_file_order_of_mosquitto() {
    let files = [
        ("passwd", ""),
        ("d/B.conf", "allow_anonymous false\ninclude_dir e"),
        ("d/a.conf", "listener 1 localhost\nallow_anonymous true\npassword_file passwd"),
        ("d/README", "not a configuration"),
    ];
    for (config, expected) in [
        ("persistence true", "tcp 127.0.0.1:1883: anonymous"),
        ("port 7\npassword_file passwd", "tcp [::]:7: password"),
        ("allow_anonymous 1\nlistener 9\nprotocol websockets\nsocket_domain ipv4", "ws 0.0.0.0:9: anonymous"),
        ("include_dir d", "tcp 127.0.0.1:1: password"),
    ] {
        let (source, findings) = read(config, &files);
        assert!(findings.errors.is_empty(), "{findings:?}");
        assert_eq!(source.listeners(), [expected]);
    }
}

#[test]
fn a_listener_with_a_restriction_that_is_not_imported_is_left_out() {
    let start =
        "per_listener_settings true\nlistener 1\nallow_anonymous true\nlistener 2\nallow_anonymous true";
    for line in [
        "plugin a.so",
        "mount_point a/",
        "bind_interface lo",
        "psk_hint a",
        "acl_file acl",
        "use_username_as_clientid true",
        "socket_domain ipv6",
    ] {
        let (source, findings) = read(&format!("{start}\n{line}"), &[("acl", "")]);
        assert_eq!(source.listeners(), ["tcp [::]:1: anonymous"], "{line}");
        assert!(
            ["main:4:", "main:5:", "main:6:"].iter().all(|place| lists(&findings, place)),
            "{findings:?}"
        );
    }
}

#[test]
fn input_that_may_hide_a_restriction_is_refused() {
    for (line, acl, expected) in [
        ("clientid_prefixes a", "", "no listener"),
        ("auth_plugin a.so\nauth_opt_password SECRET", "", "no listener"),
        ("user:SECRET", "", "main:5: user: unknown"),
        ("allow_anonymous False", "", "main:5: allow_anonymous"),
        ("per_listener_settings true", "", "must precede"),
        ("acl_file other", "", "already set at main:4"),
        ("include_dir d", "", "d/a.conf:1: require_certificate"),
        ("", "topic deny a/${device}", "acl:1: topic"),
        ("", "\ntopic Deny a", "acl:2: topic"),
        ("", "User a", "acl:1: User"),
    ] {
        let files = [("passwd", ""), ("acl", acl), ("d/a.conf", "require_certificate true")];
        let (_, findings) = read(&format!("{WITH_ACL}\n{line}"), &files);
        assert!(findings.errors.iter().any(|error| error.contains(expected)), "{expected}: {findings:?}");
        assert!(!format!("{findings:?}").contains("SECRET"));
    }
}

#[test]
fn similar_blocks_share_a_policy_and_too_many_others_are_refused() {
    let names = || (0..10_000).map(|n| format!("u{n}"));
    for (suffix, blocks, conflicts) in [("/#", 1, 0), ("-own", 10_000, 1)] {
        let acl: Vec<_> = names().map(|name| format!("user {name}\ntopic a/{name}{suffix}")).collect();
        let (source, _) = read(WITH_ACL, &[("passwd", &passwords(names())), ("acl", &acl.join("\n"))]);
        assert_eq!(source.policies.blocks.len(), blocks);
        assert_eq!(conflicts::find(&source, &new_cluster()).len(), conflicts);
    }
}

#[test]
fn anonymous_clients_are_refused_before_certificates_become_optional() {
    let (source, _) = read("listener 1\npassword_file passwd", &[("passwd", "")]);
    let steps = changes(&source, &new_cluster());
    assert!(matches!(
        steps[..],
        [.., Step::SetSetting { value: "refuse", .. }, Step::SetSetting { value: "optional", .. }]
    ));
}

#[test]
fn options_above_the_first_listener_do_not_apply_to_it() {
    for (line, warnings) in [
        ("protocol mqtt", 0),
        ("require_certificate false", 0),
        ("max_connections -1", 0),
        ("protocol websockets", 1),
        ("socket_domain ipv4", 1),
        ("cafile ca.pem", 1),
        ("use_username_as_clientid true", 1),
    ] {
        let (source, findings) = read(&format!("{line}\nlistener 9\nallow_anonymous true"), &[]);
        assert!(findings.errors.is_empty() && lists(&findings, "main:1:"), "{findings:?}");
        assert_eq!(findings.warnings().len(), warnings, "{line}");
        assert_eq!(source.listeners(), ["tcp [::]:9: anonymous"]);
    }
}
