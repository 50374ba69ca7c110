//! Confirming the time: of a single replica, and after a recovery.

use revoq_api::AdminAction;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_rows::Reader;
use revoq_state::recovery::{RecoveryStep, epoch};

use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

impl AdminOperations {
    /// Sets cluster time to this replica's wall clock. Returns the time before and after.
    pub(crate) async fn accept_clock(
        &self,
        request: v1::AcceptClockRequest,
    ) -> Result<v1::AcceptClockResponse, Error> {
        let permit = self.permit(AdminAction::AcceptClock)?;
        if !self.state.is_only_voter() {
            return Err(Error::Precondition(
                "this cluster has several replicas, and the majority of their clocks decides the time; \
                 see `revoqctl cluster status` for clocks that disagree"
                    .to_owned(),
            ));
        }
        let clock = &self.state.clock;
        let before = clock.stamp();
        let after = clock.local().now();
        if !request.dry_run {
            let detail = format!("from {before} to {after}");
            self.audit(permit, "cluster.accept-clock", "cluster".to_owned(), None, detail).await?;
            clock.accept();
            clock.save(&self.state.data).await?;
            self.confirm_time(permit).await?;
        }
        Ok(v1::AcceptClockResponse { before_ms: before.0, after_ms: after.0 })
    }

    /// Confirms the time of a recovery, if there is no other replica's clock to do so.
    pub(crate) async fn confirm_time(&self, permit: AuthorizationProof<'_>) -> Result<(), Error> {
        if self.state.is_only_voter() && epoch::awaits_confirmed_time(&self.read(permit).await?)? {
            self.change(permit, RecoveryStep::ConfirmTime.into()).await?;
        }
        Ok(())
    }

    /// Warns if the time of a recovery will not be confirmed without an operator.
    pub(super) fn unconfirmed_time_warning(&self, reader: &dyn Reader) -> Result<Option<String>, Error> {
        if self.state.clock.is_confirmed() || !epoch::has_unconfirmed_time(reader)? {
            return Ok(None);
        }
        let remedy = match self.state.is_only_voter() {
            true => {
                "check this replica's clock, which `revoqctl cluster open` or `cluster accept-clock` confirms"
            }
            false => "start all replicas, and correct their clocks",
        };
        Ok(Some(format!(
            "the time of the recovery is not confirmed, so earlier denials can keep new certificates from \
             registering on first use; {remedy}"
        )))
    }
}
