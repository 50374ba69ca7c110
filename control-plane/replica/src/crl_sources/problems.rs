//! The conditions of a source that need attention, as the API and the metrics name them.

use revoq_credentials::Millis;
use revoq_state::revocation::crl::CrlSource;

type Condition = fn(&CrlSource, Millis) -> bool;

/// Ordered by severity.
pub(super) const PROBLEMS: [(&str, Condition); 5] = [
    ("awaiting_reload", |source, _| source.awaited.is_some()),
    ("locked_out", |source, _| source.is_locked_out),
    ("failing", |source, _| source.failure.is_some()),
    ("stale", CrlSource::is_stale),
    ("incomplete", |source, _| {
        source.full.is_none() || source.pending.is_some() || source.rematch().is_some()
    }),
];

/// The problem of a source with a [coverage gap](revoq_state::plan::coverage_gaps).
pub(super) const PARTIAL: &str = "partial";

/// Returns the problems of a source, the most severe first.
pub fn problems(source: &CrlSource, has_gap: bool, now: Millis) -> Vec<String> {
    let own = PROBLEMS.iter().filter(|(_, applies)| applies(source, now)).map(|(name, _)| *name);
    own.chain(has_gap.then_some(PARTIAL)).map(str::to_owned).collect()
}
