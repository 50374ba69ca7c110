//! Compares the `revoqctl` commands in the manual with those in `revoqctl --help`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use revoq_tests::process::{binary, run};

use super::{read, root};

/// The help text of each command, by its words: `""`, `"cluster"`, `"cluster status"`.
type HelpTexts = BTreeMap<String, String>;

#[tokio::test]
async fn examples_use_only_commands_and_options_that_exist() -> Result<()> {
    let help = help_texts().await?;
    let mut pages = pages(&root().join("docs"))?;
    ensure!(!pages.is_empty(), "the manual has no pages");
    // This page is a copy of the help texts.
    pages.retain(|page| !page.ends_with("reference/commands.md"));
    pages.push(root().join("README.md"));
    let mut errors = Vec::new();
    for page in pages {
        for rest in read(&page)?.replace("\\\n", " ").split("revoqctl ").skip(1) {
            let example = rest.split(['`', '\n', '|', '#', ')', '>']).next().unwrap_or_default();
            if let Some(word) = unknown_word(example, &help) {
                errors.push(format!("{}: `{word}` in `revoqctl {example}`", page.display()));
            }
        }
    }
    ensure!(errors.is_empty(), "not in --help: {errors:#?}");
    Ok(())
}

async fn help_texts() -> Result<HelpTexts> {
    let mut texts = HelpTexts::new();
    let mut pending = vec![String::new()];
    while let Some(command) = pending.pop() {
        let done = run(binary("revoqctl")?, command.split_whitespace().chain(["--help"])).await?;
        ensure!(done.code == 0, "{command}: {done:?}");
        pending.extend(subcommands(&done.out).map(|name| join(&command, name)));
        texts.insert(command, done.out);
    }
    Ok(texts)
}

fn subcommands(help: &str) -> impl Iterator<Item = &str> {
    let sections = help.split("\n\n").filter(|section| section.starts_with("Commands"));
    let names = sections.flat_map(str::lines).filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    // A wrapped description is indented further, and yields an empty name.
    names.filter(|name| !name.is_empty() && *name != "help")
}

fn join(command: &str, subcommand: &str) -> String {
    format!("{command} {subcommand}").trim().to_owned()
}

/// The first subcommand or long option in `example` that `revoqctl` does not have.
fn unknown_word<'a>(example: &'a str, help: &HelpTexts) -> Option<&'a str> {
    let mut command = String::new();
    let mut previous = "";
    for word in example.split_whitespace() {
        let text = &help[&command];
        if help.contains_key(&join(&command, word)) {
            command = join(&command, word);
        } else if word.starts_with("--") {
            if !text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').any(|other| other == word) {
                return Some(word);
            }
        } else if subcommands(text).next().is_some()
            && word.starts_with(|c: char| c.is_ascii_lowercase())
            && !previous.starts_with('-')
        {
            return Some(word);
        }
        previous = word;
    }
    None
}

fn pages(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(pages(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    Ok(found)
}
