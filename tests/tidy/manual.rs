//! Checks the manual against the code: settings, defaults, limits, metrics and alerts.

use revoq_broker::Config;
use revoq_credentials::settings::{definitions, quota};

use super::root;
use super::sources::{read, tracked};

fn page(name: &str) -> String {
    read(&root().join("docs").join(name))
}

/// All pages as one text.
fn manual() -> String {
    let docs = root().join("docs");
    tracked(&[".md"]).iter().filter(|path| path.starts_with(&docs)).map(|path| read(path)).collect()
}

/// The text under a second-level heading.
fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let found = page.split("\n## ").find(|section| section.lines().next() == Some(heading));
    found.unwrap_or_else(|| panic!("there is no section {heading:?}"))
}

/// The first two cells, without backticks, of each table row that starts with a key.
fn rows(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter(|line| line.starts_with("| `")).filter_map(|row| {
        let mut cells = row.split('|').skip(1).map(|cell| cell.trim().trim_matches('`'));
        cells.next().zip(cells.next())
    })
}

/// The string literals in Rust source.
fn quoted(source: &str) -> impl Iterator<Item = &str> {
    source.split('"').skip(1).step_by(2)
}

#[test]
fn every_setting_is_documented() {
    let manual = manual();
    let control = read(&root().join("control-plane/control/src/config/layers.rs"));
    let listed = control.split_once("const KEYS").and_then(|(_, rest)| rest.split_once("];"));
    let (listed, _) = listed.expect("the replica's keys are a list");
    let mut keys: Vec<String> = Config::keys().map(str::to_owned).collect();
    keys.extend(quoted(listed).map(str::to_owned));
    keys.extend(definitions().iter().map(|definition| definition.key.to_owned()));
    keys.retain(|key| !manual.contains(&format!("`{key}`")));
    assert!(keys.is_empty(), "no page under docs/ mentions {keys:?}");
}

/// Covers metric names, and the names and values of their labels.
#[test]
fn every_metric_is_documented() {
    let manual = manual();
    let sources = ["broker-node/broker/src/metrics.rs", "control-plane/control/src/metrics.rs"];
    let counters = ["control-plane/operations/src/metrics.rs", "control-plane/replica/src/counts/mod.rs"];
    for source in sources.into_iter().chain(counters).chain(["control-plane/control/src/archive_metrics.rs"])
    {
        let text = read(&root().join(source));
        let text = text.split_once("#[cfg(test)]").map_or(text.as_str(), |(code, _)| code);
        let is_name =
            |word: &&str| !word.is_empty() && word.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
        let missing: Vec<&str> = quoted(text).filter(is_name).filter(|name| !manual.contains(name)).collect();
        assert!(missing.is_empty(), "{source}: no page under docs/ mentions {missing:?}");
    }
}

#[test]
fn cluster_settings_have_the_documented_defaults() {
    let page = page("reference/settings.md");
    for definition in definitions() {
        let row = rows(section(&page, "Cluster settings")).find(|(key, _)| *key == definition.key);
        assert_eq!(row, Some((definition.key, definition.default)), "in docs/reference/settings.md");
    }
    let defaults = quota::DEFINITIONS.iter().map(|definition| (definition.key, definition.default));
    assert!(rows(section(&page, "Quota settings")).eq(defaults), "in docs/reference/settings.md");
}

/// Setting a limit to its documented default must change nothing.
#[test]
fn broker_limits_have_the_documented_defaults() {
    let secret = format!("--join-secret={}", "s".repeat(32));
    let required = ["revoq-broker", "--name=a", "--control-plane=localhost:1", &secret];
    let limits = |flags: &[&str]| {
        Config::from_command_line(required.iter().chain(flags)).expect("the flags are valid").limits
    };
    let page = page("reference/limits.md");
    let tables = page.split("\n\n").filter(|block| block.starts_with("| Key | Default |"));
    let defaults: Vec<_> = tables.flat_map(rows).collect();
    assert!(!defaults.is_empty(), "docs/reference/limits.md has no table of defaults");
    for (key, default) in defaults {
        let flag = format!("--{}={default}", key.replace('_', "-"));
        assert_eq!(limits(&[&flag]), limits(&[]), "the default of `{key}` is not {default}");
    }
}

/// Each cluster limit is named after its constant.
#[test]
fn cluster_limits_have_the_documented_values() {
    let control_plane = root().join("control-plane");
    let sources = tracked(&[".rs"]);
    let sources: String =
        sources.iter().filter(|path| path.starts_with(&control_plane)).map(|path| read(path)).collect();
    let page = page("reference/limits.md");
    let limits: Vec<_> = rows(section(&page, "Cluster limits")).collect();
    assert!(!limits.is_empty(), "docs/reference/limits.md has no table of cluster limits");
    for (name, description) in limits {
        let declaration = sources.split_once(&format!("pub const {}:", name.to_uppercase()));
        let value = declaration.and_then(|(_, rest)| rest.split_once(';')?.0.split_once("= "));
        // Some constants have a second value for the model test.
        let value = value.and_then(|(_, value)| value.trim_start_matches("count!(").split(',').next());
        let actual = value.map(|value| value.replace('_', ","));
        assert_eq!(description.split(' ').next(), actual.as_deref(), "the value of `{name}`");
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
    let (docs, index) = (root().join("docs"), page("README.md"));
    for path in tracked(&[".md"]) {
        if let Some(name) = path.strip_prefix(&docs).ok().filter(|name| !name.ends_with("README.md")) {
            let name = name.display();
            assert!(index.contains(&format!("]({name})")), "docs/README.md does not link to {name}");
        }
    }
}
