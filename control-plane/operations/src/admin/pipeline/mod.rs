//! The path of a change: plan, rehearse, check the threshold, and commit in parts while the plan holds.
//!
//! An operation builds a [`Plan`], and [`AdminOperations::execute`] does the rest. A dry run takes the same path, and counts
//! sessions instead of committing. The transport then waits for the fence of a denial.

mod affected_sessions;
mod discarded_sessions;
mod evictions;
mod lost_rights;
mod plan;
mod proposed_state;
mod rehearsal;
mod successors;
pub(super) mod threshold;

use std::time::Duration;

use async_recursion::async_recursion as boxed;
use futures_util::future::BoxFuture;
use revoq_credentials::{Feature, Outcome, Refusal, Revision};
use revoq_limits::Backoff;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_state::command::OVERTAKEN_PLAN;
use revoq_state::{Command, Operation};

use super::AdminOperations;
use super::change_rate::counted_changes;
use crate::access::AuthorizationProof;
pub(crate) use lost_rights::LISTED_MAX;
pub(crate) use plan::{Part, Plan};
pub(crate) use proposed_state::ProposedState;
pub(crate) use rehearsal::{Cuts, Rehearsal};

/// How often a change is planned, if concurrent changes overtake it.
const ATTEMPTS: u32 = 10;

/// The result of a change, or of its dry run.
#[derive(Default)]
pub(crate) struct Executed {
    /// The sums over all parts, with the last revision. That of a dry run is 0.
    pub(crate) outcome: Outcome,
    /// In a dry run, the live sessions that would be cut and the persistent sessions that would be discarded.
    pub(crate) sessions: Vec<v1::SessionCount>,
    /// The renewed certificates that the change reaches through the CAs of their predecessors.
    pub(crate) successors: u64,
    pub(crate) warnings: Vec<String>,
}

impl AdminOperations {
    /// Makes a planned change, or with `dry_run` reports what it would do. Both fail for the same reasons.
    #[boxed]
    pub(crate) async fn execute<'a>(
        &'a self,
        permit: AuthorizationProof<'a>,
        plan: Plan,
        dry_run: bool,
    ) -> Result<Executed, Error> {
        let is_limited = plan.is_permanent && self.limits_count(permit).await?;
        let is_rehearsed = dry_run || is_limited || plan.parts().any(|part| part.concerns_ca());
        let mut done = Executed::default();
        if is_rehearsed {
            let mut rehearsal = self.rehearsal(permit).await?;
            let planned = plan.clone();
            let (result, rehearsal) =
                run_blocking(move || Ok((rehearsal.perform_plan(&planned, is_limited), rehearsal))).await?;
            // The commit reports a refusal too, and has it audited.
            if let Ok((_, reach)) = &result
                && is_limited
            {
                done.warnings.extend(self.check_threshold(permit, &rehearsal, &plan, reach, dry_run)?);
            }
            done.successors = rehearsal.cuts.successors;
            done.warnings.extend(rehearsal.cuts.warning());
            if dry_run {
                done.outcome = Outcome { revision: Revision(0), ..result?.0 };
                done.sessions =
                    self.count_for_dry_run(permit, rehearsal.into_cuts(), &mut done.warnings).await;
                return Ok(done);
            }
        }
        // A denial must not wait for the end of an upgrade.
        let is_conditional = (is_limited || plan.is_confirmed) && self.state.is_in_use(Feature::Format8);
        done.outcome = self.commit(permit, &plan, is_conditional).await?;
        Ok(done)
    }

    /// Starts a rehearsal on the current state.
    pub(crate) async fn rehearsal(&self, permit: AuthorizationProof<'_>) -> Result<Rehearsal, Error> {
        let reader = self.read(permit).await?;
        Ok(Rehearsal::new(reader, permit.caller().to_string(), self.state.clock.stamp()))
    }

    /// Commits the parts one at a time, so that another tenant's denial never waits for more than one.
    async fn commit(
        &self,
        permit: AuthorizationProof<'_>,
        plan: &Plan,
        is_conditional: bool,
    ) -> Result<Outcome, Error> {
        let is_batch = |part: &Part| matches!(part.operation, Operation::Batch { .. });
        // The quota's wait must come before the turn, which other tenants need.
        let changes = plan.parts().filter(is_batch).map(|part| counted_changes(&part.operation)).sum();
        if changes > 0 {
            self.count_changes(permit, changes).await?;
        }
        let counted = self.without_change_rate();
        let mut total = Outcome::default();
        for index in 0..plan.len() {
            let part = plan.part(index);
            let turn = if is_batch(&part) { Some(self.state.group.bulk_turn().await) } else { None };
            let operations = if turn.is_some() { &counted } else { self };
            let command = Command {
                original_time: plan.original_time,
                condition: part.condition.filter(|_| is_conditional),
                ..self.command(permit, part.operation)
            };
            let result = match index + 1 == plan.len() {
                true => operations.propose_idempotently(permit, command).await,
                false => operations.propose(permit, command).await.map(|(_, outcome)| outcome),
            };
            total = plan.add(total, index, result)?;
            turn.into_iter().for_each(|turn| turn.end(total.revision.0));
        }
        Ok(total)
    }
}

/// Plans and executes a change again if a concurrent one has overtaken its plan, or has added one of its certificates.
pub(crate) async fn until_plan_holds<'a, T>(
    attempt: impl Fn() -> BoxFuture<'a, Result<T, Error>>,
) -> Result<T, Error> {
    let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));
    for _ in 1..ATTEMPTS {
        match attempt().await {
            Err(Error::Refused(Refusal::Exists { .. })) => {}
            Err(Error::Refused(Refusal::Precondition { subject, .. })) if subject == OVERTAKEN_PLAN => {}
            result => return result,
        }
        tokio::time::sleep(backoff.fail(rand::random())).await;
    }
    attempt().await
}
