//! The gaps that recoveries leave in a cluster's history, and the certificates that may have been issued in them.

use minicbor::{Decode, Encode};

use super::BACKDATED_MS;
use crate::ids::{Millis, Revision};

/// How long before its commit a certificate may have been signed, by the clock of another replica.
const SIGNING_MARGIN_MS: u64 = 5 * 60 * 1_000;
/// The largest prime of 24 bits.
const EPOCH_MODULUS: u64 = 16_777_213;

/// A period whose changes a recovery may have lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct HistoryGap {
    /// The revision of the recovery.
    #[n(0)]
    pub revision: Revision,
    /// The time of the last change that survived.
    #[n(1)]
    pub from: Millis,
    /// The time of the recovery, by the clock of the one replica that performed it.
    #[n(2)]
    pub until: Millis,
    /// The cluster time at which a restored cluster was opened.
    #[n(3)]
    pub opened: Option<Millis>,
    /// A later cluster time that several replicas' clocks, or an administrator, confirmed.
    #[n(4)]
    pub confirmed: Option<Millis>,
    /// The number of the last audit entry that survived.
    #[n(5)]
    pub last_entry: u64,
    /// Whether the surviving data was in format 3 or earlier, so that a lost certificate may lack a [`HistoryPosition`].
    #[n(6)]
    pub precedes_upgrade: bool,
}

impl HistoryGap {
    /// A gap that has no end yet.
    pub fn new(
        revision: Revision,
        last_entry: u64,
        from: Millis,
        until: Millis,
        precedes_upgrade: bool,
    ) -> HistoryGap {
        HistoryGap { revision, from, until, opened: None, confirmed: None, last_entry, precedes_upgrade }
    }

    /// The earliest notBefore of a lost certificate, unless cluster time was set back.
    pub fn start(&self) -> Millis {
        self.from.min(self.until).minus(BACKDATED_MS + SIGNING_MARGIN_MS)
    }

    /// The latest time of a lost change. Only a confirmed time limits it, because a single clock may be behind.
    pub fn end(&self) -> Millis {
        self.from.max(self.until).max(self.confirmed.unwrap_or(Millis(u64::MAX)))
    }

    /// The earliest time of a change after the recovery, even if the restoring replica's clock was ahead.
    pub fn resumed(&self) -> Millis {
        self.opened.map_or(self.until, |opened| opened.min(self.until))
    }

    /// Identifies the epoch that follows the gap. The original epoch is 0.
    fn epoch(&self) -> u64 {
        self.revision.0.wrapping_add(self.until.0) % EPOCH_MODULUS + 1
    }
}

/// Where in the cluster's history a certificate was signed. Unlike its validity period, this is right even if cluster
/// time was wrong.
///
/// 24 bits identify the epoch, and 32 are the low bits of the number of the last audit entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct HistoryPosition(pub(super) [u8; 7]);

impl HistoryPosition {
    /// The end of a history with these gaps.
    pub fn new(gaps: &[HistoryGap], last_entry: u64) -> HistoryPosition {
        let epoch = gaps.last().map_or(0, HistoryGap::epoch);
        let [_, bytes @ ..] = ((epoch << 32) | (last_entry & u64::from(u32::MAX))).to_be_bytes();
        HistoryPosition(bytes)
    }

    /// The gaps after this position. `None` if its whole epoch is lost.
    pub fn later_gaps(self, gaps: &[HistoryGap]) -> Option<&[HistoryGap]> {
        match self.epoch() {
            0 => Some(gaps),
            epoch => gaps.iter().position(|gap| gap.epoch() == epoch).map(|index| &gaps[index + 1..]),
        }
    }

    /// Whether `other` is later in the same epoch.
    pub fn precedes(self, other: HistoryPosition) -> bool {
        self.epoch() == other.epoch() && !self.has_reached(other.bits())
    }

    /// Compares the low 32 bits, as in RFC 1982.
    fn has_reached(self, entry: u64) -> bool {
        self.bits().wrapping_sub(entry) & (1 << 31) == 0
    }

    fn epoch(self) -> u64 {
        self.bits() >> 32
    }

    fn bits(self) -> u64 {
        self.0.into_iter().fold(0, |bits, byte| (bits << 8) | u64::from(byte))
    }
}

/// The gap in which a certificate may have been issued. Those of release 0.3.0 and earlier have no `position`.
pub fn gap_of_issue(
    gaps: &[HistoryGap],
    position: Option<HistoryPosition>,
    not_before: Millis,
) -> Option<HistoryGap> {
    let has_begun = |gap: &HistoryGap| gap.start() <= not_before;
    if let Some(position) = position
        && let Some(later) = position.later_gaps(gaps)
    {
        // A certificate that was signed just before the last surviving entry may have been committed after it.
        return later.first().copied().filter(|gap| position.has_reached(gap.last_entry) || has_begun(gap));
    }
    // The time only selects among the gaps, because the lost cluster's may have been wrong.
    let possible =
        gaps.iter().copied().filter(|gap| position.is_some() || gap.precedes_upgrade || has_begun(gap));
    possible.min_by_key(|gap| !(gap.start()..=gap.end()).contains(&not_before))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    fn gap(day: u64, last_entry: u64) -> HistoryGap {
        let from = Millis(day * DAY);
        let until = Millis((day + 1) * DAY);
        HistoryGap {
            confirmed: Some(until),
            ..HistoryGap::new(Revision(day), last_entry, from, until, false)
        }
    }

    #[test]
    fn the_position_selects_the_gap_at_any_time() {
        let gaps = [gap(10, 100), gap(20, 200)];
        for time in (0..30).map(|day| Millis(day * DAY)) {
            let found =
                |earlier, entry| gap_of_issue(&gaps, Some(HistoryPosition::new(earlier, entry)), time);
            assert_eq!(found(&gaps[..0], 100), Some(gaps[0]));
            assert_eq!(found(&gaps[..1], 200), Some(gaps[1]));
            assert_eq!(found(&gaps[..2], 201), None);
            let of_lost_epoch = HistoryPosition::new(&[gap(15, 50)], 51);
            assert!(gap_of_issue(&gaps, Some(of_lost_epoch), time).is_some());
        }
    }

    #[test]
    fn entry_numbers_wrap_around() {
        for last in [1, 1 << 31, (1 << 32) - 1, 1 << 32] {
            let [before, at, after] =
                [last - 1, last, last + 1].map(|entry| HistoryPosition::new(&[], entry));
            let is_lost = |position| gap_of_issue(&[gap(10, last)], Some(position), Millis(0)).is_some();
            assert_eq!([before, at, after].map(is_lost), [false, true, true]);
            assert!(before.precedes(at) && at.precedes(after) && !at.precedes(at) && !after.precedes(at));
        }
    }

    #[test]
    fn without_a_position_only_an_upgraded_cluster_rules_out_early_certificates() {
        let gaps = [gap(10, 100), gap(20, 200)];
        let found = [9, 10, 15, 20, 25].map(|day| gap_of_issue(&gaps, None, Millis(day * DAY)));
        assert_eq!(found, [None, Some(gaps[0]), Some(gaps[0]), Some(gaps[1]), Some(gaps[0])]);
        let older = HistoryGap { precedes_upgrade: true, ..gaps[0] };
        assert_eq!(gap_of_issue(&[older], None, Millis(0)), Some(older));
    }
}
