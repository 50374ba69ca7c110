//! The groups and examples of the help, and the tips for wrong guesses.
use std::ffi::OsString;

use clap::Command;
use revoq_admin::cli;
use revoq_admin::help::guesses::GUESSES;

/// Parses a command line as a shell would split it. Returns the help or the error, if there is one.
fn parse(line: &str) -> Result<(), clap::Error> {
    let mut words = vec![OsString::from("revoqctl")];
    for (index, part) in line.split('\'').enumerate() {
        if index % 2 == 1 {
            words.push(part.into());
        } else {
            assert!(!part.contains(['$', '#', '*', '"', '\\']), "a shell would interpret {part:?}");
            words.extend(part.split_whitespace().map(OsString::from));
        }
    }
    cli::parse(&words).map(drop)
}

fn is_valid(line: &str) -> bool {
    parse(line).err().is_none_or(|error| !error.use_stderr())
}

fn output(line: &str) -> String {
    parse(line).expect_err(line).to_string()
}

/// Returns the words of every command, and its help.
fn help_texts(command: &Command, path: &str) -> Vec<(String, String)> {
    let mut texts = vec![(path.to_owned(), command.clone().render_long_help().to_string())];
    for subcommand in command.get_subcommands() {
        texts.extend(help_texts(subcommand, format!("{path} {}", subcommand.get_name()).trim_start()));
    }
    texts
}

#[test]
fn the_top_level_lists_each_command_once_under_a_task() {
    let help = output("--help");
    let groups: Vec<&str> = help.split("\n\n").filter(|group| group.starts_with("Commands to ")).collect();
    let rows = groups.iter().flat_map(|group| group.lines().skip(1));
    let names = rows.filter_map(|row| row.strip_prefix("  ")?.split(' ').next());
    let listed: Vec<&str> = names.filter(|name| !name.is_empty()).collect();
    let command = cli::command();
    let all: Vec<&str> = command.get_subcommands().map(Command::get_name).chain(["help"]).collect();
    assert_eq!((groups.len(), listed), (8, all), "{help}");
    for expected in ["Global options:", "--tenant", "Exit codes:", "Examples:"] {
        assert!(help.contains(expected), "{expected}: {help}");
    }
}

#[test]
fn every_example_is_valid_and_everyday_commands_have_one() {
    let mut with_examples = Vec::new();
    let mut root = cli::command().term_width(80);
    root.build();
    for (path, help) in help_texts(&root, "") {
        let Some((_, examples)) = help.split_once("\nExamples:\n") else { continue };
        for example in examples.replace("\\\n", "").trim_end().split("\n\n") {
            // A third line means that the example was wrapped.
            let [purpose, line] = example.lines().collect::<Vec<_>>()[..] else {
                panic!("{path}: {example}")
            };
            let line = line.strip_prefix("  revoqctl ").expect(line);
            assert!(purpose.starts_with("  # ") && line.starts_with(&path), "{path}: {example}");
            assert!(is_valid(line), "{line}: {}", output(line));
        }
        with_examples.push(path);
    }
    let everyday = "context add, cluster status, cluster backup, device create, device list, device suspend, \
                    device diagnose, certificate issue, certificate approve, certificate revoke, password set, \
                    token create, authority trust, policy apply, session list, message publish, setting set";
    for path in everyday.split(", ") {
        assert!(with_examples.iter().any(|other| other == path), "{path} has no example");
    }
}

#[test]
fn every_known_guess_is_invalid_and_points_to_a_valid_command() {
    for (paths, words, _, right) in GUESSES {
        for (path, word) in paths.split('|').flat_map(|path| words.split('|').map(move |word| (path, word))) {
            let right = right.replace('*', path.rsplit(' ').next().expect("a last word"));
            let typed = format!("{path} {}", word.replace('*', "one two"));
            let error = parse(&typed).expect_err(&typed);
            assert!(
                error.exit_code() == 2 && error.to_string().contains(&format!("`revoqctl {right}`")),
                "{typed}: {error}"
            );
            let line = right.replace("KEY=VALUE", "a=b").replace("NUMBER", "1").to_lowercase();
            assert!(is_valid(&line), "{line}: {}", output(&line));
        }
    }
}

#[test]
fn wrong_guesses_point_to_the_right_command() {
    for (typed, expected) in [
        ("status", "`revoqctl cluster status`"),
        ("--tenant device -o json status", "`revoqctl cluster status`"),
        ("device delete --label a=b", "`revoqctl certificate delete --label KEY=VALUE`"),
        ("device revoke --label=a=b", "`revoqctl certificate revoke --label KEY=VALUE`"),
        ("revoke pump", "`revoqctl device revoke`"),
        ("backup", "`revoqctl cluster backup`"),
        ("nodes", "`revoqctl cluster nodes`"),
        ("sessions", "`revoqctl session list`"),
        ("cluster drain broker-1", "`revoqctl node drain`"),
        ("cert create pump", "`revoqctl certificate issue`"),
        ("password add kiosk", "`revoqctl password set`"),
        ("device rm pump", "`revoqctl device delete`"),
        ("administrator delete alice", "`revoqctl administrator remove`"),
        // clap still corrects spelling.
        ("devcie list", "'device'"),
        ("device list --lable a=b", "'--label'"),
    ] {
        let error = output(typed);
        assert!(error.contains(expected), "{typed}: {error}");
    }
    assert!(!output("restore").contains("cluster restore"), "that command does not restore a backup");
}
