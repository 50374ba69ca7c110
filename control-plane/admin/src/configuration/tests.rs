use revoq_proto::v1::declaration::Object;

use super::plan::{self, Step};
use super::render::subject;
use super::*;

const SECRET: &str = "hunter2";

struct Fixed;

impl References for Fixed {
    fn file(&self, path: &str) -> Result<Vec<u8>, String> {
        match path {
            "windows" => Ok(format!("\u{feff}{SECRET}\r\n").into()),
            "two" => Ok(format!("user\n{SECRET}\n").into()),
            "comments" => Ok(format!("allow connect\n#{}", "x".repeat((1 << 20) - 15)).into()),
            "empty" => Ok("\n".into()),
            "ca" => {
                Ok(rcgen::generate_simple_self_signed(["ca".to_owned()]).expect("signed").cert.der().to_vec())
            }
            _ => Err(format!("read {path}: not found")),
        }
    }

    fn variable(&self, name: &str) -> Option<Vec<u8>> {
        (name == "SET").then(|| format!("{SECRET}\n").into())
    }
}

fn problems(text: &str) -> String {
    let problems = parse(text, &Fixed).err().unwrap_or_else(|| panic!("accepted: {text}")).join("\n");
    assert!(!problems.contains(SECRET), "{problems}");
    problems
}

#[test]
fn a_secret_is_one_line_of_a_file_or_variable() {
    for reference in ["{ file = 'windows' }", "{ env = 'SET' }"] {
        let file = parse(&format!("[tenants.a.logins.b]\npassword = {reference}"), &Fixed).expect("valid");
        assert_eq!(file.entries.iter().find_map(|entry| entry.password.as_deref()), Some(SECRET));
    }
    for (value, expected) in [
        ("'hunter2'", "a secret does not belong in this file"),
        ("hunter2", ""),
        ("{ env = 'UNSET' }", "the variable UNSET is not set"),
        ("{ file = 'missing' }", "read missing: not found"),
        ("{ file = 'two' }", "several lines"),
        ("{ file = 'empty' }", "the value is empty"),
        ("{ file = 'windows', env = 'SET' }", "give either"),
        ("{ value = 'hunter2' }", "give either"),
    ] {
        let found = problems(&format!("[tenants.a.logins.b]\npassword = {value}"));
        assert!(found.starts_with("line 2: ") && found.contains(expected), "{value}: {found}");
    }
}

#[test]
fn every_problem_is_reported_with_its_line() {
    let text = "\
[setting]
[tenants.a.policies.p]
text = '''
allow connect
permit publish a
'''
al = true
labels = [
  'a b',
]
[tenants.a.logins.svc.backend]
[tenants.a.webhooks.w]
filter = '#'
batch_size = '5'
[tenants.a.crl_sources.c]
authority = 'other'
interval = 5
[tenants.a.authorities.x]
certificate = { file = 'ca' }
device_name = '${cn}'
[tenants.a.topic_maps]
'a/+/#' = 'b/#'
";
    let expected = [
        (1, "setting: unknown key; here, use settings, tenants"),
        (5, "text: at `permit`"),
        (7, "al: unknown key"),
        (9, "labels: "),
        (11, "a name with a dot needs quotes"),
        (12, "needs the key `url`"),
        (14, "without quotes"),
        (16, "no such authority"),
        (17, "a duration in quotes"),
        (18, "need registration"),
        (22, "no other wildcard"),
    ];
    let found = problems(text);
    assert_eq!(found.lines().count(), expected.len(), "{found}");
    for (problem, (line, part)) in found.lines().zip(expected) {
        assert!(problem.starts_with(&format!("line {line}: ")) && problem.contains(part), "{problem}");
    }
    assert!(problems("# nothing\n").contains("declares nothing"));
    let shared = "[tenants.a.logins.b]\nlabels = { x = '1' }\n[tenants.a.logins.c]\ndevice = 'b'\n";
    assert!(problems(shared).starts_with("line 3: the login in line 1 has the same device"));
}

/// Describes the steps of a run in which everything is new.
fn steps(text: &str) -> Vec<String> {
    let mut entries = parse(text, &Fixed).expect("valid").entries;
    plan::sort(&mut entries);
    let describe = |entry: &Entry| match &entry.declaration.object {
        Some(Object::Authority(of)) if of.first_use.is_some() => {
            format!("rule of {}", subject(&entry.declaration))
        }
        _ => subject(&entry.declaration),
    };
    let steps = plan::batches(entries.into_iter().map(|entry| (entry, true)).collect()).into_iter().flatten();
    steps
        .map(|step| match step {
            Step::Apply(entries) => entries.iter().map(describe).collect::<Vec<_>>().join(" and "),
            Step::Fence => "fence".to_owned(),
        })
        .collect()
}

#[test]
fn no_prefix_of_the_steps_grants_more_than_the_file() {
    let text = "
        settings = { client_certificate = 'optional', anonymous = 'refuse', events = 'on', sessions = 'replicated' }
        [tenants.a]
        logins.backend.password = { env = 'SET' }
        authorities.factory = { certificate = { file = 'ca' }, registration = 'on-first-use' }
        crl_sources.list = { authority = 'factory', url = 'http://localhost/' }
        policies.p = { text = 'allow connect', devices = 'pump' }";
    let expected = [
        "setting sessions",
        "setting anonymous",
        "tenant a",
        "device a/backend and device a/pump and policy a/p",
        "fence",
        "setting events",
        "authority a/factory",
        "CRL source a/list",
        "rule of authority a/factory",
        "login a/backend",
        "setting client_certificate",
    ];
    assert_eq!(steps(text), expected);
    let stricter = steps("[settings]\nanonymous = 'allow'\nclient_certificate = 'required'");
    assert_eq!(stricter, ["setting client_certificate", "setting anonymous"]);
}

#[test]
fn only_the_tenants_and_settings_of_the_file_are_pruned() {
    let all = "settings.lease = '9s'\n[tenants.a.logins.x]\n[tenants.a.logins.y]\n[tenants.b.logins.x]";
    for (text, expected) in [("[tenants.a.logins.y]", "login a/x"), ("[settings]", "setting lease")] {
        let existing = parse(all, &Fixed).expect("valid").entries.into_iter().map(|entry| entry.declaration);
        let removals = plan::removals(&parse(text, &Fixed).expect("valid"), &existing.collect::<Vec<_>>());
        assert_eq!(Vec::from_iter(removals.iter().map(|entry| subject(&entry.declaration))), [expected]);
    }
}

#[test]
fn a_setting_is_tightened_first_and_relaxed_last() {
    let order = |settings: &str, remove| {
        let text =
            format!("{settings}\n[tenants.a.policies.p]\ntext = 'allow connect'\n[tenants.a.logins.x]");
        let mut entries = parse(&text, &Fixed).expect("valid").entries;
        entries.retain(|entry| {
            !matches!(plan::Kind::of(&entry.declaration), plan::Kind::Tenant | plan::Kind::Device)
        });
        for entry in entries.iter_mut().filter(|entry| entry.line == 1) {
            entry.declaration.remove = remove;
        }
        plan::sort(&mut entries);
        entries.iter().position(|entry| entry.line == 1).expect("the setting")
    };
    for (setting, remove, position) in [
        ("settings.anonymous = 'refuse'", false, 0),
        ("settings.anonymous = 'allow'", false, 2),
        ("settings.anonymous = 'allow'", true, 0),
        ("settings.client_certificate = 'optional'", false, 2),
        ("settings.message_access = 'allow'", false, 1),
        ("settings.will_on_cut = false", true, 1),
    ] {
        assert_eq!(order(setting, remove), position, "{setting}, removed: {remove}");
    }
}

#[test]
fn a_file_with_too_many_comments_is_refused_before_it_is_parsed() {
    // Each line is two tokens.
    let with_comments = |lines| format!("[tenants.a]\n{}", "#\n".repeat(lines));
    assert!(parse(&with_comments(TOKENS_MAX / 2 - 10), &Fixed).is_ok());
    for lines in [TOKENS_MAX / 2, 5 * TOKENS_MAX] {
        let text = with_comments(lines);
        let used = allocation_counter::measure(|| assert!(problems(&text).contains("remove comments")));
        assert!(used.bytes_total < 1_024, "{used:?}");
    }
}

#[test]
fn references_are_not_read_beyond_their_total_size() {
    let with_references = |count| -> String {
        (0..count).map(|n| format!("[tenants.a.policies.p{n}]\ntext = {{ file = 'comments' }}\n")).collect()
    };
    let most = values::REFERENCED_BYTES_MAX >> 20;
    assert_eq!(parse(&with_references(most), &Fixed).err(), None);
    let [few, many] = [most + 1, 10 * most].map(|count| {
        let text = with_references(count);
        allocation_counter::measure(|| assert_eq!(problems(&text).matches("more than 16 MiB").count(), 1))
            .bytes_total
    });
    assert!(many < 2 * few, "{few} and {many}");
}
