//! The driver's reads of the state. They can be slow, so they run on the blocking thread pool.

use revoq_consensus::Group;
use revoq_credentials::limits::SKEW_TOLERANCE_MS;
use revoq_message_log::query::{SharedSubscription, SweepFinder, TenantUsage, UnconfirmedWill};
use revoq_message_log::{Position, Process, query};
use tokio::sync::{Notify, mpsc};

use super::{LeaderCommand, LeaderContext};
use crate::error::Error;

/// The bytes of filters that are handed over at a time: about one frame, because one frame is sent per part.
const FILTER_BYTES: usize = 32 * 1024;
/// The number of claims that are handed over at a time.
const CLAIMS_PER_PART: usize = 10_000;

/// How long a broker node may take to report that it has published a will, in milliseconds. Longer than an
/// election.
const WILL_CONFIRMATION_TIMEOUT_MS: u64 = 5_000;

/// The result of the check that runs every second.
pub(super) struct PeriodicCheckResult {
    /// Processes that hold connections.
    pub(super) holders: Vec<Process>,
    /// A deadline has passed, so a tick is needed.
    pub(super) is_due: bool,
    /// Wills that no node has reported as published.
    pub(super) unconfirmed_wills: Vec<UnconfirmedWill>,
    /// The position up to which `unconfirmed_wills` is complete.
    pub(super) unconfirmed_until: Position,
    /// Wills that were published before this log time should have been confirmed.
    pub(super) overdue_before: u64,
}

pub(super) fn periodic_check(context: &LeaderContext) -> Result<PeriodicCheckResult, Error> {
    let reader = context.group.reader()?;
    let now = context.cluster.state.clock.stamp().0;
    let is_due = query::is_due(&reader, now)?;
    let overdue_before = now.saturating_sub(WILL_CONFIRMATION_TIMEOUT_MS);
    let mut unconfirmed_wills = query::overdue_wills(&reader, overdue_before)?;
    // A will with a future timestamp from a wrong clock must not be delayed until that time.
    for will in unconfirmed_wills.iter_mut().filter(|will| will.since > now + 2 * SKEW_TOLERANCE_MS) {
        will.since = 0;
    }
    let last = unconfirmed_wills.last().map(|will| will.position);
    let unconfirmed_until = last.unwrap_or(Position::end_of(reader.applied()));
    Ok(PeriodicCheckResult {
        holders: query::processes(&reader)?,
        is_due,
        unconfirmed_wills,
        unconfirmed_until,
        overdue_before,
    })
}

/// The initial state for a broker node's stream, as of an index: the subscriptions of persistent sessions by
/// tenant, and the node's connections.
#[derive(Default)]
pub(super) struct InitialStreamStatePart {
    pub(super) index: u64,
    pub(super) filters: Vec<(String, String)>,
    pub(super) shared: Vec<(String, SharedSubscription)>,
    pub(super) claims: Vec<Position>,
    pub(super) is_last: bool,
}

/// Sends the claims of a process and, unless its stream was resumed, all filters. They are sent in parts, as
/// fast as they are consumed, and `ready` is notified after each part.
pub(super) fn filters(
    group: &Group,
    process: &Process,
    is_resumed: bool,
    parts: &mpsc::Sender<InitialStreamStatePart>,
    ready: &Notify,
) -> Result<(), Error> {
    let reader = group.reader()?;
    let index = reader.applied();
    let hand_over = |part: InitialStreamStatePart| {
        let is_taken = parts.blocking_send(InitialStreamStatePart { index, ..part }).is_ok();
        ready.notify_one();
        is_taken
    };
    let mut claims = Vec::new();
    query::claims(&reader, process, |claim| {
        claims.push(claim);
        claims.len() < CLAIMS_PER_PART
            || hand_over(InitialStreamStatePart {
                claims: std::mem::take(&mut claims),
                ..InitialStreamStatePart::default()
            })
    })?;
    let mut filters = Vec::new();
    let mut shared = Vec::new();
    let mut sizes = (0, 0);
    let is_full = |size: &mut usize, more: usize| {
        *size = if *size + more < FILTER_BYTES { *size + more } else { 0 };
        *size == 0
    };
    let tenants = if is_resumed { Vec::new() } else { query::tenants(&reader)? };
    for tenant in tenants {
        query::filters(&reader, &tenant, |filter| {
            filters.push((tenant.clone(), filter.to_string()));
            !is_full(&mut sizes.0, tenant.len() + filter.as_bytes().len())
                || hand_over(InitialStreamStatePart {
                    filters: std::mem::take(&mut filters),
                    ..InitialStreamStatePart::default()
                })
        })?;
        query::shared_subscriptions(&reader, &tenant, |subscription| {
            let bytes = tenant.len() + subscription.filter.len();
            shared.push((tenant.clone(), subscription));
            !is_full(&mut sizes.1, bytes)
                || hand_over(InitialStreamStatePart {
                    shared: std::mem::take(&mut shared),
                    ..InitialStreamStatePart::default()
                })
        })?;
        if parts.is_closed() {
            return Ok(());
        }
    }
    hand_over(InitialStreamStatePart { index, filters, shared, claims, is_last: true });
    Ok(())
}

/// Returns the totals of each tenant, and schedules the deletion of messages that no session needs.
pub(super) fn sweep(
    context: &LeaderContext,
    finder: &mut SweepFinder,
    commands: &mpsc::Sender<LeaderCommand>,
) -> Result<Vec<TenantUsage>, Error> {
    let reader = context.group.reader()?;
    let mut sums = Vec::new();
    let sweeps = finder.find(&reader)?;
    for tenant in query::tenants(&reader)? {
        sums.push(query::tenant_usage(&reader, &tenant)?);
    }
    // Do not pin the state while the sweeps run.
    drop(reader);
    for batch in context.batches(&sweeps)? {
        if commands.blocking_send(LeaderCommand::Sweep(batch)).is_err() {
            break;
        }
    }
    Ok(sums)
}
