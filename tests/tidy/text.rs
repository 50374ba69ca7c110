//! Checks the required documents, their links, and the two commands at the top of the README.

use super::root;
use super::sources::{read, tracked};

const DOCUMENTS: &[&str] =
    &["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md", "LICENSE"];

#[test]
fn the_root_documents_exist() {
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
fn links_between_documents_resolve() {
    for path in tracked(&[".md"]) {
        let directory = path.parent().expect("a file has a parent directory");
        for link in read(&path).split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if link.contains("://") || link.starts_with("mailto:") {
                continue;
            }
            let (target, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if target.is_empty() { path.clone() } else { directory.join(target) };
            assert!(target.exists(), "{}: the target of {link} does not exist", path.display());
            let found = heading.is_empty() || headings(&read(&target)).any(|other| other == heading);
            assert!(found, "{}: there is no heading for {link}", path.display());
        }
    }
}

/// Documents and comments refer to source files by name, in backticks.
#[test]
fn referenced_source_files_exist() {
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

/// Returns the link anchor of each heading in a document.
fn headings(document: &str) -> impl Iterator<Item = String> {
    let headings = document.lines().filter(|line| line.starts_with('#'));
    headings.map(|line| {
        let text = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        text.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
    })
}

#[test]
fn the_architecture_document_mentions_every_crate() {
    let architecture = read(&root().join("ARCHITECTURE.md"));
    for manifest in tracked(&["Cargo.toml"]) {
        let directory = manifest.parent().expect("a file has a parent directory");
        let directory =
            directory.strip_prefix(root()).expect("tracked files are below the root").display().to_string();
        assert!(architecture.contains(&directory), "ARCHITECTURE.md does not mention {directory}");
    }
}
