//! Receives the denials that broker nodes know from a lost history.

use async_recursion::async_recursion as boxed;
use revoq_api::AuthenticatedCaller;
use revoq_credentials::{Change, Revision};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::query;
use revoq_state::recovery::{epoch, reports, restore_options};

use super::NodeOperations;

impl NodeOperations {
    /// Repeats the denials that a recovery lost. Only a node that joined before it can know any.
    #[boxed]
    pub async fn report_denials(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ReportDenialsRequest,
    ) -> Result<v1::ReportDenialsResponse, Error> {
        let mut response = v1::ReportDenialsResponse::default();
        let AuthenticatedCaller::Broker { node, .. } = caller else { return Ok(response) };
        let state = self.operations.state.read().await?;
        let joined = query::node(&state, *node)?.and_then(|node| node.revision).unwrap_or_default();
        let lost = epoch::lost_by(&state, Revision(request.revision))?;
        if lost.is_some() {
            self.operations.cluster.fencing.links.reports.record_lost_view();
        }
        let lost = lost.filter(|epoch| epoch.has_unknown_tail() && joined < epoch.first);
        let lost = match lost {
            Some(epoch) if restore_options::dropped_denials(&state, epoch.first)?.is_some() => None,
            lost => lost,
        };
        // Only a node whose join was lost reports to a closed cluster. The time for the others begins later.
        if query::restored(&state)?.is_none() {
            self.operations.cluster.fencing.record_return(*node, lost.is_some());
        }
        let Some(epoch) = lost else { return Ok(response) };
        response.wants_denials = true;
        if request.denials.is_empty() {
            response.tenants = reports::kept_tenants(&state)?.iter().map(ToString::to_string).collect();
        }
        let denials = request.denials.into_iter().map(Change::try_from).collect::<Result<_, _>>()?;
        self.operations.cluster.repeat_denials(&caller.to_string(), epoch.first, denials).await?;
        Ok(response)
    }
}
