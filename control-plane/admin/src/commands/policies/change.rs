//! Makes or previews a change of policies.
use clap::Args;
use revoq_proto::v1;
use revoq_proto::v1::policies_client::PoliciesClient;
use revoq_proto::v1::rehearse_policy_request::Change;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::{changed, sessions};
use crate::error::Error;
use crate::fence::{WAITING, WaitArgs};

/// The options of a change of policies.
#[derive(Debug, Args)]
pub struct PolicyChangeArgs {
    /// List the sessions that would be cut and the subscriptions that would be lost, and change nothing
    #[arg(long, conflicts_with_all = WAITING)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

impl PolicyChangeArgs {
    /// After the change, prints `done` with the revision, and then the lines of `advice`.
    pub(super) async fn make(
        &self,
        app: &mut CommandContext<'_>,
        change: Change,
        done: &str,
        advice: &str,
    ) -> Result<(), Error> {
        let api = app.api()?;
        let response = match change {
            change if self.dry_run => {
                api.check_version().await?;
                let request = v1::RehearsePolicyRequest { change: Some(change) };
                return sessions::show_cuts(app, api.read(request, rpc!(PoliciesClient::rehearse)).await?);
            }
            Change::Apply(request) => api.change(request, rpc!(PoliciesClient::apply)).await?,
            Change::Attach(request) => api.change(request, rpc!(PoliciesClient::attach)).await?,
            Change::Delete(request) => api.change(request, rpc!(PoliciesClient::delete)).await?,
        };
        let text = format!("{done}; revision {}\n{advice}", response.revision);
        changed::show(app, &api, response.into(), self.wait, text).await
    }
}
