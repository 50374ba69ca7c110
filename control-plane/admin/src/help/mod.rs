//! The parts of the help that clap does not derive: groups of commands, examples, and tips for wrong guesses.
mod examples;
pub mod guesses;

use clap::Command;

/// The first top-level command of each group, and the group's task.
const GROUPS: [(&str, &str); 8] = [
    ("device", "manage devices and their credentials"),
    ("authority", "manage certificate authorities"),
    ("policy", "authorize and isolate clients"),
    ("session", "inspect clients, messages and changes"),
    ("webhook", "connect other systems"),
    ("cluster", "operate the cluster"),
    ("administrator", "manage administrative access"),
    ("context", "set up revoqctl"),
];

/// Adds the groups and the examples to the tree of commands.
pub(crate) fn complete(root: Command) -> Command {
    let header = root.get_styles().get_header();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}{}\n\n{header}Global options:{header:#}\n{{options}}{{after-help}}",
        grouped_commands(&root)
    );
    examples::add(root.help_template(template), "")
}

/// Lists the top-level commands under their headings. clap has no such headings, so they are inserted into its list.
fn grouped_commands(root: &Command) -> String {
    let mut list = root.clone().help_template("{subcommands}");
    let mut text = format!("\n  {}", list.render_help().ansi().to_string().trim());
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    for (first, task) in GROUPS {
        let row = format!("\n  {literal}{first}{literal:#} ");
        text = text.replacen(&row, &format!("\n\n{header}Commands to {task}:{header:#}{row}"), 1);
    }
    text
}
