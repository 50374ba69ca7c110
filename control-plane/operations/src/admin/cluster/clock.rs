//! Confirming the clock of a single replica.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::cluster::epoch::{self, RecoveryStep};

use crate::admin::AdminOperations;

impl AdminOperations {
    /// Sets cluster time to this replica's wall clock. Returns the time before and after.
    pub(crate) async fn accept_clock(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::AcceptClockRequest,
    ) -> Result<v1::AcceptClockResponse, Error> {
        let permit = self.access.permit(caller, AdminAction::AcceptClock)?;
        if !self.state.is_only_voter() {
            return Err(Error::Precondition(
                "this cluster has several replicas, and the majority of their clocks decides the time; \
                 correct the clocks that `revoqctl cluster status` reports"
                    .to_owned(),
            ));
        }
        let clock = &self.state.clock;
        let (before, after) = (clock.stamp(), clock.local().now());
        if !request.dry_run {
            let detail = format!("from {before} to {after}");
            self.audit(permit, "cluster.accept-clock", "cluster".to_owned(), detail).await?;
            clock.accept();
            clock.save(&self.state.data).await?;
            if epoch::awaits_confirmed_time(&self.state.stale_read()?)? {
                self.change(permit, RecoveryStep::ConfirmTime.into()).await?;
            }
        }
        Ok(v1::AcceptClockResponse { before_ms: before.0, after_ms: after.0 })
    }
}
