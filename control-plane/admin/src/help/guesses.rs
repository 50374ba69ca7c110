//! Points from a command or option that does not exist to the command that the user probably wants.
use std::ffi::OsString;

use clap::Command;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// A wrong guess: the commands and the unknown words that follow them, each separated by `|`, and then the purpose
/// and the right command. The word `*` is any value. In the last two fields, `*` is the last word of the command.
pub type Guess = (&'static str, &'static str, &'static str, &'static str);

const DEVICE_TRANSITIONS: &str = "device suspend|device reactivate|device revoke|device delete";
const PASSWORD_TRANSITIONS: &str = "password suspend|password reactivate|password revoke|password delete";

/// The guesses that no command's name gives away.
pub const GUESSES: &[Guess] = &[
    ("", "status|health|info", "check the cluster", "cluster status"),
    ("", "login|connect|config", "connect to a cluster", "context add NAME FILE"),
    ("", "whoami", "show the context in use", "context show"),
    ("", "version", "show the version", "--version"),
    ("", "user|users", "give a device a username", "password set NAME --device NAME"),
    ("", "user|users", "add an administrator", "administrator issue NAME --role operator"),
    ("", "client|clients|connections", "list the connected clients", "session list"),
    ("", "acl|permissions", "authorize clients", "policy apply NAME FILE"),
    ("", "ca", "list the certificate authorities", "authority list"),
    ("", "log|logs", "list the administrative changes", "audit list"),
    ("", "log|logs", "follow one device", "device trace NAME"),
    (
        "",
        "restore",
        "restore a backup, start new replicas with `revoq-control --restore`; to write one",
        "cluster backup FILE",
    ),
    ("|message", "pub|send", "publish a message", "message publish TOPIC PAYLOAD"),
    ("|message", "sub|subscribe", "print messages", "message follow --filter TOPIC"),
    ("|device", "kick|disconnect", "disconnect a device", "session disconnect --device NAME"),
    ("node|cluster", "list|ls", "list the nodes", "cluster nodes"),
    ("node", "status|show", "list the nodes", "cluster nodes"),
    ("node|cluster", "add", "add a node", "cluster join --kind broker"),
    ("node", "remove|delete", "remove a node", "cluster remove NUMBER"),
    ("setting", "list|ls", "show all settings", "setting get"),
    ("device", "status", "show whether a device is online", "device diagnose NAME"),
    ("device", "approve", "approve a new device", "certificate approve --device NAME"),
    (
        "certificate",
        "renew|rotate|replace",
        "add a new certificate",
        "certificate issue NAME --out DIRECTORY",
    ),
    (
        "certificate",
        "renew|rotate|replace",
        "retire the old one",
        "certificate revoke FILE --reason superseded",
    ),
    (
        "certificate list",
        "--pending",
        "list those that await approval",
        "certificate approve --all --dry-run",
    ),
    (
        "device revoke|device delete",
        "--label",
        "* the credentials of all devices with a label",
        "certificate * --label KEY=VALUE",
    ),
    (DEVICE_TRANSITIONS, "--device|--name", "* a device", "device * NAME"),
    (PASSWORD_TRANSITIONS, "--device", "find the usernames of a device", "password list --device NAME"),
    ("certificate issue", "--device", "name the device", "certificate issue NAME"),
    ("token create", "--device", "name the device", "token create NAME"),
    (
        "certificate issue|token create|password set",
        "--label",
        "label a device",
        "device label NAME KEY=VALUE",
    ),
    (
        "password set",
        "--password|*",
        "set a password without a prompt",
        "password set NAME --device NAME --password-file FILE",
    ),
];

/// Verbs that other tools use for one action, with the most likely meaning first.
const SYNONYMS: [&[&str]; 7] = [
    &["create", "issue", "set", "apply", "add", "new", "generate"],
    &["update", "set", "apply", "change", "edit"],
    &["list", "ls"],
    &["show", "get", "status", "describe", "inspect", "info"],
    &["delete", "remove", "rm"],
    &["suspend", "disable", "block", "ban"],
    &["reactivate", "enable", "activate", "resume", "unblock", "unsuspend"],
];

/// The maximum number of commands with the guessed name that are suggested.
const NAMESAKES_MAX: usize = 3;

/// Replaces clap's suggestions, which only compare spellings, if the unknown word has a likely meaning.
pub(crate) fn add_tips(mut error: clap::Error, root: &Command, arguments: &[OsString]) -> clap::Error {
    let word = match error.kind() {
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
        _ => None,
    };
    let Some(ContextValue::String(word)) = word else { return error };
    let (path, command) = typed_command(root, arguments, word);
    let mut tips = known_tips(&path, word);
    if tips.is_empty() && error.kind() == ErrorKind::InvalidSubcommand {
        let similar = synonym(command, word)
            .map_or_else(|| namesakes(root, &path, word), |verb| vec![format!("{path} {verb}")]);
        tips = similar.iter().map(|command| format!("try `revoqctl {command}`")).collect();
    }
    if !tips.is_empty() {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(tips.into_iter().map(StyledStr::from).collect()),
        );
    }
    error
}

/// Returns the command that the arguments name before the word `unknown`, and its words without aliases.
fn typed_command<'a>(root: &'a Command, arguments: &[OsString], unknown: &str) -> (String, &'a Command) {
    let mut path = Vec::new();
    let mut command = root;
    let mut words = arguments.iter().skip(1).map(|word| word.to_string_lossy());
    while let Some(word) = words.next() {
        if let Some(subcommand) = command.find_subcommand(&*word) {
            path.push(subcommand.get_name());
            command = subcommand;
        } else if word == unknown || !word.starts_with('-') {
            break;
        } else if word == "-o" || (word.starts_with("--") && !word.contains('=')) {
            // Only global options can precede a command, and each takes a value.
            words.next();
        }
    }
    (path.join(" "), command)
}

fn known_tips(path: &str, word: &str) -> Vec<String> {
    let is_word = |known: &str| known == word || (known == "*" && !word.starts_with('-'));
    let verb = path.rsplit(' ').next().unwrap_or_default();
    let matching = GUESSES.iter().filter(|(paths, words, ..)| {
        paths.split('|').any(|known| known == path) && words.split('|').any(is_word)
    });
    matching
        .map(|(.., purpose, right)| format!("to {purpose}, run `revoqctl {right}`").replace('*', verb))
        .collect()
}

/// Returns the subcommand that means the same as `word`.
fn synonym(command: &Command, word: &str) -> Option<&'static str> {
    let mut verbs = SYNONYMS.into_iter().filter(|verbs| verbs.contains(&word)).flatten().copied();
    verbs.find(|verb| command.find_subcommand(verb).is_some())
}

/// Returns the list command for a plural such as `devices`, or else the commands that have a subcommand `word`.
/// Below the top level, a common verb suggests nothing.
fn namesakes(root: &Command, path: &str, word: &str) -> Vec<String> {
    let singular = word.strip_suffix('s').and_then(|name| root.find_subcommand(name));
    if let Some(parent) =
        singular.filter(|parent| path.is_empty() && parent.find_subcommand("list").is_some())
    {
        return vec![format!("{} list", parent.get_name())];
    }
    let parents = root.get_subcommands().filter(|parent| parent.find_subcommand(word).is_some());
    let mut found: Vec<_> = parents.map(|parent| format!("{} {word}", parent.get_name())).collect();
    found.truncate(if path.is_empty() || found.len() == 1 { NAMESAKES_MAX } else { 0 });
    found
}
