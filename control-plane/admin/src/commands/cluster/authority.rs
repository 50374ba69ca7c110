//! `revoqctl cluster authority`.

use clap::Subcommand;
use revoq_proto::v1;
use revoq_proto::v1::cluster_authority_client::ClusterAuthorityClient;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::revocation::transition::{confirm_irreversible, require_interactive};
use crate::error::Error;
use crate::output::details;
use crate::view::ClusterAuthority;

const NEXT_STEPS: &str = "Both authorities work until the overlap ends. Nodes move by themselves. Next:
  1. Take a backup.
  2. Give devices the new root: revoqctl cluster root
  3. Reissue each administrator: revoqctl administrator reissue NAME --out FILE
  4. Replace the join tokens in the configuration of broker nodes.
  5. End the overlap: revoqctl cluster authority retire";
const RETIREMENT: &str =
    "Devices that trust only the previous root, and join tokens from before the renewal, will stop working.";

/// The subcommands of `cluster authority`.
#[derive(Clone, Copy, Debug, Subcommand)]
pub enum ClusterAuthorityCommand {
    /// Show the authority, and the nodes and administrators that still need the previous one
    Show,
    /// Create an authority with new keys; the previous one works until it is retired or expires
    Renew,
    /// Stop trusting the previous authority
    Retire {
        /// Lock out the broker nodes and administrators that still need it, instead of failing
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

pub(super) async fn run(app: &mut CommandContext<'_>, command: ClusterAuthorityCommand) -> Result<(), Error> {
    let api = app.api()?;
    let current = api.read(v1::ShowClusterAuthorityRequest {}, rpc!(ClusterAuthorityClient::show)).await?;
    let (status, note) = match command {
        ClusterAuthorityCommand::Show => (current, ""),
        ClusterAuthorityCommand::Renew => {
            let call = rpc!(ClusterAuthorityClient::renew);
            let status = api.long_change(v1::RenewClusterAuthorityRequest {}, call).await?;
            if !status.changed {
                app.note("The authority was already renewed.");
            }
            (status, NEXT_STEPS)
        }
        ClusterAuthorityCommand::Retire { .. } if current.previous_root.is_empty() => {
            (current, "There is no previous authority to retire.")
        }
        ClusterAuthorityCommand::Retire { force, yes } => {
            if !yes {
                require_interactive(app, RETIREMENT)?;
                confirm_irreversible(app, RETIREMENT)?;
            }
            let call = rpc!(ClusterAuthorityClient::retire);
            let status = api.long_change(v1::RetireClusterAuthorityRequest { force }, call).await?;
            (status, "Only this authority is trusted.")
        }
    };
    let authority = ClusterAuthority::from(status);
    app.output.document_or_text(&authority, || details(&authority))?;
    app.note(note);
    Ok(())
}
