//! `revoqctl completion`: shell completion scripts.
use clap::{Args, Command, ValueEnum};
use clap_complete::Shell as Generator;

use crate::app::CommandContext;
use crate::error::Error;

/// Print a shell completion script: source <(revoqctl completion bash)
#[derive(Debug, Args)]
pub struct CompletionArgs {
    /// The shell to generate the script for
    #[arg(value_enum)]
    pub shell: CompletionShell,
}

/// The supported shells.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub enum CompletionShell {
    Bash,
    Zsh,
    Fish,
}

impl From<CompletionShell> for Generator {
    fn from(shell: CompletionShell) -> Generator {
        match shell {
            CompletionShell::Bash => Generator::Bash,
            CompletionShell::Zsh => Generator::Zsh,
            CompletionShell::Fish => Generator::Fish,
        }
    }
}

/// Runs the command, without contacting the cluster.
///
/// # Errors
/// [`Error::Output`].
pub fn run(app: &mut CommandContext<'_>, arguments: &CompletionArgs, mut cli: Command) -> Result<(), Error> {
    let mut script = Vec::new();
    clap_complete::generate(Generator::from(arguments.shell), &mut cli, "revoqctl", &mut script);
    app.output.text(&String::from_utf8_lossy(&script))
}
