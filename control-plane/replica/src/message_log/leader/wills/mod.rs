//! Driver: authorizes the wills that are pending in the message log.
//!
//! The credential state is read behind a read barrier, after the wills have fired. It therefore contains
//! every change that was committed by then, which includes every change whose fence has completed.

mod authorizer;

use std::sync::Arc;
use std::time::Duration;

use revoq_message_log::query::PendingWill;
use revoq_message_log::{Position, WillDecision, query};
use tokio::sync::{Notify, mpsc};
use tokio::time::sleep;
use tracing::debug;

use super::{LeaderCommand, LeaderContext};
use crate::blocking::run_blocking;
use crate::error::Error;
use authorizer::WillAuthorizer;

/// The pause after the credential state was unavailable. Wills stay pending meanwhile.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Decides each pending will, starting with those that earlier leaders left. `fired` is notified when there
/// is a new one.
///
/// # Errors
/// The message log cannot be read. Otherwise the task runs until the driver stops.
pub(super) async fn authorize(
    context: Arc<LeaderContext>,
    fired: Arc<Notify>,
    commands: mpsc::Sender<LeaderCommand>,
) -> Result<(), Error> {
    let mut after = Position::START;
    // Reserve channel capacity first, so that a decision does not go stale while it waits to be sent.
    while let Ok(room) = commands.reserve().await {
        let group = context.group.clone();
        let wills = run_blocking(move || Ok(query::pending_wills(&group.reader()?, after)?)).await?;
        let Some(last) = wills.last().map(|will| will.position) else {
            drop(room);
            fired.notified().await;
            continue;
        };
        match decide(&context, wills).await {
            Ok(decisions) => {
                room.send(LeaderCommand::DecideWills(decisions));
                after = last;
            }
            Err(error) => {
                debug!(%error, "wills cannot be authorized yet");
                sleep(RETRY_DELAY).await;
            }
        }
    }
    Ok(())
}

async fn decide(context: &LeaderContext, wills: Vec<PendingWill>) -> Result<Vec<WillDecision>, Error> {
    let state = context.cluster.state.read().await?;
    let now = context.cluster.state.clock.now();
    if revoq_state::query::restored(&state)?.is_some() {
        // The author of a will may have been revoked after the backup.
        return Err(Error::Unavailable(crate::cluster::backup::AWAITS_REPLAY.to_owned()));
    }
    let metrics = context.cluster.state.counts.messages.clone();
    run_blocking(move || {
        let mut authorizer = WillAuthorizer::new(&state, now)?;
        let verdicts = wills.iter().map(|will| authorizer.authorize(will)).collect::<Result<Vec<_>, _>>()?;
        let mut decisions = Vec::with_capacity(wills.len());
        for (will, verdict) in wills.iter().zip(verdicts) {
            if let Err(denial) = verdict {
                debug!(tenant = will.tenant, cause = denial.name(), "dropping an unauthorized will");
                metrics.dropped_wills(denial).inc();
            }
            let presented = authorizer.presented(will)?;
            decisions.push(WillDecision { will: will.position, is_authorized: verdict.is_ok(), presented });
        }
        Ok(decisions)
    })
    .await
}
