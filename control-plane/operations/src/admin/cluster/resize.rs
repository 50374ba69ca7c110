//! Changing the set of replicas.

use std::time::Duration;

use revoq_api::AdminAction;
use revoq_credentials::{Node, NodeKind};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::{Operation, Seat, query};
use tokio::time::{Instant, sleep};

use crate::admin::{AdminOperations, changed};

/// How long removed replicas may take to leave the groups.
const REMOVAL_COMPLETION_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a removal waits for an election or a lagging replica before it is refused.
const REMOVAL_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl AdminOperations {
    pub(crate) async fn resize(&self, request: v1::ResizeRequest) -> Result<v1::ChangeResponse, Error> {
        let seat = |seat: v1::Seat| Ok(Seat { name: parse("name", &seat.name)?, address: seat.address });
        let replicas = request.replicas.into_iter().map(seat).collect::<Result<_, Error>>()?;
        self.set_replicas(replicas).await
    }

    /// Removes the replicas that are not listed, and lets listed ones join with the replicas' secret. When
    /// this returns, the removed replicas can be stopped and their data deleted.
    pub(super) async fn set_replicas(&self, replicas: Vec<Seat>) -> Result<v1::ChangeResponse, Error> {
        let permit = self.permit(AdminAction::Resize)?;
        let mut rows = query::nodes(&self.state.stale_read()?)?;
        rows.retain(|row| row.kind == NodeKind::Replica);
        let is_removed = |row: &&Node| replicas.iter().all(|seat| seat.name != row.name);
        let removed: Vec<_> = rows.iter().filter(is_removed).map(|row| row.id.0).collect();
        // `apply` refuses a list without any current replica.
        if (1..rows.len()).contains(&removed.len()) {
            self.check_removal(&removed).await?;
        }
        let outcome = self.change(permit, Operation::Resize { replicas }).await?;
        self.wait_for_removal().await?;
        Ok(changed(outcome))
    }

    /// Checks that both groups keep their quorum and their data without these replicas.
    pub(super) async fn check_removal(&self, removed: &[u64]) -> Result<(), Error> {
        let deadline = Instant::now() + REMOVAL_WAIT;
        loop {
            let survey = self.cluster.survey().await?;
            let Some(risk) = survey.groups().find_map(|group| group.risk_of_removing(removed)) else {
                return Ok(());
            };
            if Instant::now() > deadline {
                return Err(Error::Precondition(format!("nothing changed: {risk}")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the rows of the removed replicas are gone.
    async fn wait_for_removal(&self) -> Result<(), Error> {
        let end = Instant::now() + REMOVAL_COMPLETION_TIMEOUT;
        loop {
            let reader = self.state.stale_read()?;
            let nodes = query::nodes(&reader)?;
            let seats = query::desired_replicas(&reader)?;
            let is_wanted = |node: &Node| seats.iter().any(|seat| seat.name == node.name);
            if nodes.iter().all(|node| node.kind == NodeKind::Broker || is_wanted(node)) {
                return Ok(());
            }
            if Instant::now() > end {
                return Err(Error::Unavailable(
                    "the new set of replicas is recorded, but the replicas being removed are still voters: \
                     keep them running and try again"
                        .to_owned(),
                ));
            }
            drop(reader);
            sleep(POLL_INTERVAL).await;
        }
    }
}
