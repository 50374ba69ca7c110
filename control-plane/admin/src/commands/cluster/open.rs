//! `revoqctl cluster open`: shows how far a recovery reached, and opens the cluster.

use clap::Args;
use revoq_proto::v1;
use revoq_proto::v1::restores_client::RestoresClient;
use serde::Serialize;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::revocation::transition::{confirm_irreversible, require_interactive};
use crate::error::Error;
use crate::view::Timestamp;

/// The arguments of `cluster open`.
#[derive(Clone, Copy, Debug, Args)]
pub struct OpenClusterArgs {
    /// Show the revision, time and digest that were restored, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

#[derive(Serialize)]
struct OpenClusterResult {
    dry_run: bool,
    revision: u64,
    time: Option<Timestamp>,
    digest: Option<String>,
    was_pending: bool,
    warnings: Vec<String>,
}

impl OpenClusterResult {
    fn summary(&self) -> String {
        let time = self.time.as_ref().map(|time| format!(" of {time}")).unwrap_or_default();
        let digest = self.digest.as_ref().map(|digest| format!(", digest {digest}")).unwrap_or_default();
        let outcome = match (self.was_pending, self.dry_run) {
            (false, _) => "the cluster is already open",
            (true, true) => {
                "any later change is lost, so a credential that was denied later may be valid again"
            }
            (true, false) => "the cluster is open, and devices can connect",
        };
        format!("recovered up to revision {}{time}{digest}\n{outcome}\n", self.revision)
    }
}

pub(super) async fn run(app: &mut CommandContext<'_>, arguments: OpenClusterArgs) -> Result<(), Error> {
    let OpenClusterArgs { dry_run, yes } = arguments;
    let api = app.api()?;
    let request = async |dry_run| {
        let v1::OpenClusterResponse { revision, time_ms, digest, was_pending, warnings } =
            api.change(v1::OpenClusterRequest { dry_run }, rpc!(RestoresClient::open)).await?;
        let (time, digest) = (time_ms.map(Timestamp::from), (!digest.is_empty()).then_some(digest));
        Ok::<_, Error>(OpenClusterResult { dry_run, revision, time, digest, was_pending, warnings })
    };
    let mut result = request(dry_run || !yes).await?;
    app.warn(&result.warnings);
    if !dry_run && !yes && result.was_pending {
        require_interactive(app, &result.summary())?;
        confirm_irreversible(app, result.summary().trim_end())?;
        result = request(false).await?;
    }
    app.output.document_or_text(&result, || result.summary())
}
