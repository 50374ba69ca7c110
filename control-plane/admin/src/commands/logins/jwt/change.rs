//! Confirms, sends and reports a change that concerns an issuer.

use clap::Args;
use revoq_credentials::JwtIssuerName;
use revoq_proto::v1;

use crate::app::CommandContext;
use crate::commands::revocation::transition::{confirm_irreversible, is_interactive};
use crate::error::Error;
use crate::fence::{WaitArgs, require_effective};
use crate::output::rows;
use crate::view::JwtChange;

/// The issuer, and the options that all its changes share.
#[derive(Debug, Args)]
pub struct IssuerChangeArgs {
    /// The name of the issuer in Revoq
    pub(super) name: JwtIssuerName,
    /// Count the affected sessions, and change nothing
    #[arg(long, conflicts_with_all = crate::fence::WAITING)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) wait: WaitArgs,
}

impl IssuerChangeArgs {
    /// Makes the change with `send`, whose argument selects a dry run. With `confirms`, an interactive user
    /// first sees the result of a dry run.
    pub(super) async fn run(
        &self,
        app: &mut CommandContext<'_>,
        verb: &str,
        confirms: bool,
        send: impl AsyncFn(bool) -> Result<v1::JwtChangeResponse, Error>,
    ) -> Result<(), Error> {
        let action = format!("{verb} JWT issuer {}", self.name);
        if confirms && !self.dry_run && is_interactive() {
            let preview = JwtChange::new(true, send(true).await?);
            app.warn(&preview.warnings);
            confirm_irreversible(app, preview.summary(&action).trim_end())?;
        }
        let response = send(self.dry_run).await?;
        app.warn(&response.warnings);
        // The change is committed even if waiting fails.
        let waited = self.wait.run(&app.api()?, response.revision).await;
        let mut result = JwtChange::new(self.dry_run, response);
        let failed = waited.map(|fence| result.fence = fence).err();
        app.output.document_or_text(&result, || {
            result.summary(&action) + &result.fence.as_ref().map_or(String::new(), |fence| rows(&fence.nodes))
        })?;
        failed.map_or_else(|| require_effective(result.fence.as_ref()), Err)
    }
}
