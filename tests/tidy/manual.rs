//! Checks what `.ci/generate-reference` cannot: the defaults that help texts state, the alerts, and the index.

use revoq_broker::CommandLine;

use super::root;
use super::sources::{read, tracked};

pub(crate) fn page(name: &str) -> String {
    read(&root().join("docs").join(name))
}

/// The text under a second-level heading.
fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let found = page.split("\n## ").find(|section| section.lines().next() == Some(heading));
    found.unwrap_or_else(|| panic!("there is no section {heading:?}"))
}

/// The keys in the tables of a reference page whose default is a literal value, with that value.
fn defaults(name: &str) -> Vec<(String, String)> {
    let page = page(name);
    let tables = page.split("\n\n").filter(|block| block.starts_with("| Key | Default |"));
    let rows = tables.flat_map(str::lines).filter_map(|row| {
        let (key, rest) = row.strip_prefix("| `")?.split_once("` | `")?;
        Some((key.to_owned(), rest.split_once("` |")?.0.to_owned()))
    });
    let defaults: Vec<_> = rows.filter(|(_, default)| default != "none").collect();
    assert!(!defaults.is_empty(), "docs/{name} has no table of defaults");
    defaults
}

/// The help texts state the defaults. Setting a limit to its stated default must change nothing.
#[test]
fn broker_limits_have_the_documented_defaults() {
    let secret = format!("--join-secret={}", "s".repeat(32));
    let required = ["revoq-broker", "--name=a", "--control-plane=localhost:1", &secret];
    let limits = |flags: &[&str]| {
        CommandLine::load(required.iter().chain(flags)).expect("the flags are valid").config.limits
    };
    for (key, default) in [defaults("reference/limits.md"), defaults("reference/revoq-broker.md")].concat() {
        let flag = format!("--{}={default}", key.replace('_', "-"));
        assert_eq!(limits(&[&flag]), limits(&[]), "the default of `{key}` is not {default}");
    }
}

#[test]
fn replica_keys_have_the_documented_defaults() {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let unchanged = revoq_control::Config::new("a", "data");
    for (key, default) in defaults("reference/revoq-control.md") {
        std::fs::write(&file, format!("{key} = {default:?}")).expect("the file is writable");
        let mut config = unchanged.clone();
        config.read(file.path()).expect("the default is valid");
        assert_eq!(config, unchanged, "the default of `{key}` is not {default}");
    }
}

/// A key reaches the reference only through its flag, or through a help text of its own.
#[test]
fn every_replica_key_is_documented() {
    let page = page("reference/revoq-control.md");
    let source = read(&root().join("control-plane/control/src/config/layers.rs"));
    let definitions = ["key(\"", "secret(\""].into_iter().flat_map(|call| source.split(call).skip(1));
    for (key, _) in definitions.filter_map(|rest| rest.split_once('"')) {
        let names = [format!("| `{key}` |"), format!("| `--{}` |", key.replace(['.', '_'], "-"))];
        assert!(names.iter().any(|name| page.contains(name)), "`{key}` needs a flag or `without_flag`");
    }
}

#[test]
fn alerts_and_runbook_entries_match() {
    let rules = read(&root().join("deploy/observability/alerts.yaml"));
    let mut alerts = Vec::new();
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().expect("an alert has a name");
        let annotation = format!("runbook: docs/operations/monitoring.md#{}\n", name.to_lowercase());
        assert!(rule.contains(&annotation), "{name} lacks the annotation {annotation}");
        alerts.push(name);
    }
    let page = page("operations/monitoring.md");
    let entries: Vec<_> =
        section(&page, "Runbook").lines().filter_map(|line| line.strip_prefix("### ")).collect();
    assert_eq!(entries, alerts, "docs/operations/monitoring.md needs one entry per alert, in the same order");
}

/// These functions treat any decrease as a counter reset, so their results are wrong for gauges.
#[test]
fn alerts_and_dashboards_take_rates_only_of_counters() {
    let directory = root().join("deploy/observability");
    for path in tracked(&[".json", ".yaml"]).iter().filter(|path| path.starts_with(&directory)) {
        let text = read(path);
        for argument in
            ["rate(", "increase(", "resets("].into_iter().flat_map(|call| text.split(call).skip(1))
        {
            let metric = argument.split(['{', '[']).next().unwrap_or_default();
            let is_counter =
                ["_total", "_bucket", "_count", "_sum"].iter().any(|suffix| metric.ends_with(suffix));
            assert!(is_counter, "{}: {metric} is not a counter: use `deriv` or `delta`", path.display());
        }
    }
}

/// The index lists each term beside the page that explains it.
#[test]
fn common_search_terms_lead_to_their_pages() {
    let index = page("README.md").to_lowercase();
    for (term, name) in [
        ("persistent session", "guides/sessions.md"),
        ("offline queue", "guides/sessions.md"),
        ("last will", "guides/sessions.md"),
        ("acl", "guides/policies.md"),
        ("mtls", "guides/certificates.md"),
        ("api token", "guides/rest-api.md"),
        ("rolling upgrade", "operations/upgrades.md"),
    ] {
        assert!(page(name).to_lowercase().contains(term), "docs/{name} does not mention {term:?}");
        let is_listed = index.lines().any(|row| row.contains(term) && row.contains(name));
        assert!(is_listed, "docs/README.md does not list {term:?} beside {name}");
    }
}

#[test]
fn the_index_lists_every_page() {
    let docs = root().join("docs");
    let index = page("README.md");
    for path in tracked(&[".md"]) {
        let is_index = path.ends_with("README.md") || path.ends_with("SUMMARY.md");
        if let Some(name) = path.strip_prefix(&docs).ok().filter(|_| !is_index) {
            let name = name.display();
            assert!(index.contains(&format!("]({name})")), "docs/README.md does not link to {name}");
        }
    }
}
