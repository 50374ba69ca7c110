//! The names of the files in an archive.

use std::fmt;

use revoq_credentials::Millis;

pub(crate) const BASE_SUFFIX: &str = ".backup";
pub(crate) const SEGMENT_SUFFIX: &str = ".segment";

/// Tells clusters apart, even if they have the same name and secret. A restored cluster keeps its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// One epoch of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct History {
    /// The cluster.
    pub cluster: ClusterId,
    /// The epoch's first revision, which is above all revisions of earlier epochs. The original epoch is 0.
    pub epoch: u64,
    /// The revision from which the epoch was recovered, or 0 in the original epoch.
    pub kept: u64,
}

/// Identifies the changes in a segment. `Display` gives the file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// The cluster and epoch.
    pub history: History,
    /// The revision before the first entry.
    pub after: u64,
    /// The revision of the last entry, or `after` if the segment is empty.
    pub last: u64,
}

impl SegmentName {
    /// Parses exactly the `Display` format.
    #[must_use]
    pub fn parse(text: &str) -> Option<SegmentName> {
        let mut fields = text.strip_suffix(SEGMENT_SUFFIX)?.split('-');
        let name = SegmentName::from_fields(&mut fields)?;
        (name.to_string() == text).then_some(name)
    }

    pub(crate) fn from_fields<'a>(fields: &mut impl Iterator<Item = &'a str>) -> Option<SegmentName> {
        let cluster = ClusterId(u64::from_str_radix(fields.next()?, 16).ok()?);
        let mut number = || fields.next()?.parse::<u64>().ok();
        let history = History { cluster, epoch: number()?, kept: number()? };
        let after = number()?;
        let last = number()?;
        (after <= last).then_some(SegmentName { history, after, last })
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SegmentName { history: History { cluster, epoch, kept }, after, last } = self;
        write!(f, "{cluster}-{epoch}-{kept}-{after:016}-{last:016}{SEGMENT_SUFFIX}")
    }
}

/// Returns the file name for a base backup. No two epochs share a revision, and therefore a name.
#[must_use]
pub fn base_name(time: Millis, revision: u64) -> String {
    format!("{}-{revision}{BASE_SUFFIX}", time.to_string().replace(':', "-"))
}

/// Parses a name that [`base_name`] chose, or one of `cluster backup --keep`, which has no revision.
pub(crate) fn parse_base_name(name: &str) -> Option<(Millis, Option<u64>)> {
    let (date, rest) = name.strip_suffix(BASE_SUFFIX)?.split_once('T')?;
    let (time, rest) = rest.split_once('Z')?;
    let revision = if rest.is_empty() { None } else { Some(rest.strip_prefix('-')?.parse().ok()?) };
    Some((Millis::parse(&format!("{date}T{}Z", time.replace('-', ":")))?, revision))
}
