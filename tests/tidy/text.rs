//! Documents: those that must be there, links inside them, and the two commands at the top of the README.

use revoq_credentials::settings::definitions;

use super::root;
use super::sources::{read, tracked};

const DOCUMENTS: &[&str] =
    &["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md", "LICENSE"];

#[test]
fn the_root_documents_are_there() {
    for document in DOCUMENTS {
        assert!(read(&root().join(document)).len() > 200, "{document} is missing or empty");
    }
}

#[test]
fn the_readme_shows_the_two_commands_first() {
    let readme = read(&root().join("README.md"));
    let code: Vec<&str> = readme.split("```").nth(1).expect("the README has a code block").lines().collect();
    assert!(code.iter().any(|line| line.starts_with("deploy/local/up")), "no deploy/local/up in {code:?}");
    assert!(code.iter().any(|line| line.starts_with("tests/run")), "no tests/run in {code:?}");
}

#[test]
fn links_between_documents_lead_somewhere() {
    for path in tracked(&[".md"]) {
        let folder = path.parent().expect("a file has a folder");
        for link in read(&path).split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if link.contains("://") || link.starts_with("mailto:") {
                continue;
            }
            let (target, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if target.is_empty() { path.clone() } else { folder.join(target) };
            assert!(target.exists(), "{}: {link} leads nowhere", path.display());
            let found = heading.is_empty() || headings(&read(&target)).any(|other| other == heading);
            assert!(found, "{}: there is no heading for {link}", path.display());
        }
    }
}

/// Documents and comments name them between backticks.
#[test]
fn sources_that_texts_name_are_there() {
    let sources = tracked(&[".rs"]);
    for path in tracked(&[".rs", ".md"]) {
        let text = read(&path);
        let is_name =
            |word: &&str| word.ends_with(".rs") && !word.contains(|c: char| c.is_whitespace() || c == '*');
        for name in text.split('`').filter(is_name) {
            let is_there = sources.iter().any(|source| source.ends_with(name));
            assert!(is_there, "{}: there is no {name}", path.display());
        }
    }
}

/// The headings of a document, as links name them.
fn headings(document: &str) -> impl Iterator<Item = String> {
    let headings = document.lines().filter(|line| line.starts_with('#'));
    headings.map(|line| {
        let text = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        text.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
    })
}

#[test]
fn each_crate_stands_in_the_architecture_document() {
    let architecture = read(&root().join("ARCHITECTURE.md"));
    for manifest in tracked(&["Cargo.toml"]) {
        let folder = manifest.parent().expect("a file has a folder");
        let folder =
            folder.strip_prefix(root()).expect("tracked files are below the root").display().to_string();
        assert!(architecture.contains(&folder), "ARCHITECTURE.md does not mention {folder}");
    }
}

/// The pages for operators, as one text.
fn manual() -> String {
    let pages = root().join("docs");
    let pages: Vec<String> =
        tracked(&[".md"]).iter().filter(|path| path.starts_with(&pages)).map(|path| read(path)).collect();
    pages.concat()
}

#[test]
fn each_setting_stands_in_the_manual() {
    let manual = manual();
    let control = read(&root().join("control-plane/control/src/config/layers.rs"));
    let listed = control.split_once("const KEYS").and_then(|(_, rest)| rest.split_once("];"));
    let (listed, _) = listed.expect("the replica's keys are a list");
    let mut keys: Vec<String> = revoq_broker::Config::keys().map(str::to_owned).collect();
    keys.extend(quoted(listed).map(str::to_owned));
    keys.extend(definitions().iter().map(|definition| definition.key.to_owned()));
    keys.retain(|key| !manual.contains(&format!("`{key}`")));
    assert!(keys.is_empty(), "no page under docs/ mentions {keys:?}");
}

/// Names of metrics, and names and values of their labels.
#[test]
fn each_metric_stands_in_the_manual() {
    let manual = manual();
    let sources = ["broker-node/broker/src/metrics.rs", "control-plane/control/src/metrics.rs"];
    for source in sources.into_iter().chain(["control-plane/control/src/counts.rs"]) {
        let text = read(&root().join(source));
        let (text, _) = text.split_once("#[cfg(test)]").expect("the tests come last");
        let is_name =
            |word: &&str| !word.is_empty() && word.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
        let missing: Vec<&str> = quoted(text).filter(is_name).filter(|name| !manual.contains(name)).collect();
        assert!(missing.is_empty(), "{source}: no page under docs/ mentions {missing:?}");
    }
}

/// What stands between quotation marks.
fn quoted(source: &str) -> impl Iterator<Item = &str> {
    source.split('"').skip(1).step_by(2)
}
