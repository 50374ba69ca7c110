//! The contents of an archive, and the choice of the files to restore and to delete.
//!
//! An epoch's revisions are above those of all earlier epochs. A base backup, whose first line has no epoch,
//! therefore belongs to the latest epoch that began at or before its revision.

use std::collections::BTreeSet;

use revoq_proto::backup::Summary;

use crate::error::Error;
use crate::names::{ClusterId, History, SegmentName, parse_base_name};
use crate::retention::Retention;
use crate::segment::renamed;
use crate::storage::Location;

/// A base backup in an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    /// The file name.
    pub name: String,
    /// The file size.
    pub bytes: u64,
    /// The first line.
    pub summary: Summary,
}

impl Base {
    /// Returns the revision of the credential state.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.summary.header.revision
    }

    /// Returns whether the name is one that the replicas use in their continuous archive.
    #[must_use]
    pub fn is_continuous(&self) -> bool {
        matches!(parse_base_name(&self.name), Some((_, Some(_))))
    }
}

/// A segment in an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Segment {
    /// The file name.
    pub name: SegmentName,
    /// The file size.
    pub bytes: u64,
}

/// The files that restore the latest archived state of an epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The epoch's newest base backup.
    pub base: Base,
    /// The segments, in order. Without any, the digest is unknown, as in a directory that 0.3.0 wrote.
    pub segments: Vec<Segment>,
    /// The cluster of the archive's segments. Only the keyring in `base` shows whether it is of that cluster.
    pub cluster: Option<ClusterId>,
}

impl Plan {
    /// Returns the revision that the restore reaches.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.segments.last().map_or(self.base.revision(), |segment| segment.name.last)
    }

    /// Returns the total size of the files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.base.bytes + self.segments.iter().map(|segment| segment.bytes).sum::<u64>()
    }
}

/// A listing of an archive.
#[derive(Clone, Debug)]
pub struct Catalog {
    /// The base backups, ordered by revision and time.
    pub bases: Vec<Base>,
    /// The segments, ordered by name.
    pub segments: Vec<Segment>,
    pub(crate) location: Location,
    /// Files that are named like a base backup, but do not start like one.
    pub damaged: Vec<String>,
    /// Segments under a name that is not a segment's, with their original names.
    pub(crate) renamed: Vec<(String, SegmentName)>,
}

impl Catalog {
    /// Fails with [`Error::Foreign`] if any segment is from another cluster.
    pub fn check_cluster(&self, cluster: ClusterId) -> Result<(), Error> {
        match self.segments.iter().find(|segment| segment.name.history.cluster != cluster) {
            Some(segment) => Err(Error::Foreign { path: self.location.path(&segment.name) }),
            None => Ok(()),
        }
    }

    /// Forgets the files that are not needed to reach `revision`. The last segment may continue beyond it.
    /// Returns whether any file has that revision.
    pub fn truncate(&mut self, revision: u64) -> bool {
        let names = self.segments.iter().map(|segment| segment.name);
        let last =
            names.filter(|name| (name.after..=name.last).contains(&revision)).min_by_key(|name| name.last);
        self.bases.retain(|base| base.revision() <= revision);
        self.segments.retain(|segment| segment.name.last <= revision || Some(segment.name) == last);
        last.is_some() || self.bases.last().is_some_and(|base| base.revision() == revision)
    }

    /// Selects the files that restore `epoch`, by default the latest one.
    ///
    /// # Errors
    /// Fails rather than end before a state of which the archive shows any trace. Without `epoch`, also fails if
    /// an epoch continued past the revision from which a later one was recovered.
    pub fn plan(&self, epoch: Option<u64>) -> Result<Plan, Error> {
        let cluster = self.cluster()?;
        let histories = self.histories();
        if epoch.is_none() {
            self.check_linear(&histories)?;
        }
        let epoch = epoch.or(histories.last().map(|history| history.epoch));
        let is_selected = |revision| epoch_of(&histories, revision) == epoch.unwrap_or(0);
        let base = self.bases.iter().rfind(|base| is_selected(base.revision()));
        self.check_damaged(base, is_selected)?;
        let base = base.ok_or_else(|| Error::NoBase { location: self.location.to_string(), epoch })?;
        let plan = Plan { base: base.clone(), segments: self.segments_after(base)?, cluster };
        self.check_renamed(|name| is_selected(name.last) && name.last > plan.revision())?;
        Ok(plan)
    }

    /// Fails if a base backup that cannot be read is newer than `base`.
    pub(crate) fn check_damaged(
        &self,
        base: Option<&Base>,
        is_selected: impl Fn(u64) -> bool,
    ) -> Result<(), Error> {
        let is_newer = |name: &&String| {
            parse_base_name(name).is_some_and(|(time, revision)| {
                revision.is_none_or(&is_selected) && base.is_none_or(|base| time > base.summary.header.time)
            })
        };
        let Some(name) = self.damaged.iter().find(is_newer) else { return Ok(()) };
        let reason =
            "this backup is damaged, or a later release wrote it: move it away to use an earlier one";
        Err(Error::Unusable { path: self.location.path(name), reason: reason.to_owned() })
    }

    /// Returns the epoch of a revision.
    #[must_use]
    pub fn epoch_at(&self, revision: u64) -> u64 {
        epoch_of(&self.histories(), revision)
    }

    /// Selects the segments that lead from `base` to the end of its epoch.
    pub fn segments_after(&self, base: &Base) -> Result<Vec<Segment>, Error> {
        self.cluster()?;
        let history = self.histories().into_iter().rfind(|history| history.epoch <= base.revision());
        history.map_or(Ok(Vec::new()), |history| self.chain(history, base.revision()))
    }

    /// Selects the fewest segments that lead from the revision `after` to the end of `history`.
    ///
    /// If it ends exactly at `after`, one segment supplies the digest. If it ends earlier, there are none.
    pub fn chain(&self, history: History, after: u64) -> Result<Vec<Segment>, Error> {
        let is_relevant = |segment: &&Segment| segment.name.history == history && segment.name.last >= after;
        let mut rest = self.segments.iter().filter(is_relevant).peekable();
        let mut chain = Vec::new();
        let mut reached = after;
        let mut gap = None;
        while let Some(next) = rest.peek().map(|segment| segment.name.after) {
            let joining = std::iter::from_fn(|| rest.next_if(|segment| segment.name.after <= reached));
            let Some(furthest) = joining.max_by_key(|segment| segment.name.last) else {
                gap = Some(SegmentName { history, after: reached, last: next });
                break;
            };
            if furthest.name.last > reached || chain.is_empty() {
                reached = furthest.name.last;
                chain.push(*furthest);
            }
        }
        self.check_renamed(|name| name.history == history && name.last > reached)?;
        match gap {
            Some(gap) => {
                Err(Error::Missing { path: self.location.path(&gap), first: reached + 1, last: gap.last })
            }
            None => Ok(chain),
        }
    }

    /// Returns the base backups and the segments that the writer of `history` deletes.
    pub(crate) fn expired(
        &self,
        history: History,
        retention: Retention,
    ) -> Result<(Vec<&Base>, Vec<SegmentName>), Error> {
        self.check_cluster(history.cluster)?;
        let mut histories = self.histories();
        histories.insert(history);
        // A later epoch, or either side of a fork, may belong to a cluster that is still running.
        let oldest = if self.check_linear(&histories).is_ok() { 0 } else { history.epoch };
        let epochs = oldest..=history.epoch;
        let bases = self.bases.iter().filter(|base| epochs.contains(&epoch_of(&histories, base.revision())));
        let names = self.segments.iter().map(|segment| segment.name);
        let names = names.filter(|name| epochs.contains(&name.history.epoch));
        // A base beyond all segments is unfinished or foreign, and must not displace a usable one.
        let end = names.clone().map(|name| name.last).max().unwrap_or(0);
        let (mut expired, mut kept): (Vec<&Base>, Vec<&Base>) =
            bases.filter(|base| base.revision() <= end).partition(|base| base.is_continuous());
        let times: Vec<_> = expired.iter().map(|base| base.summary.header.time).collect();
        kept.extend(expired.split_off(retention.expired(&times)));
        let needed = kept.into_iter().map(Base::revision).min().unwrap_or(0);
        Ok((expired, names.filter(|name| name.last < needed).collect()))
    }

    /// Returns the cluster of the segments. If there are several, the error blames one with fewer segments.
    pub fn cluster(&self) -> Result<Option<ClusterId>, Error> {
        let clusters = self.segments.chunk_by(|a, b| a.name.history.cluster == b.name.history.cluster);
        let Some(largest) = clusters.max_by_key(|segments| segments.len()) else { return Ok(None) };
        let cluster = largest[0].name.history.cluster;
        self.check_cluster(cluster).map(|()| Some(cluster))
    }

    fn histories(&self) -> BTreeSet<History> {
        let histories = self.segments.chunk_by(|a, b| a.name.history == b.name.history);
        histories.map(|segments| segments[0].name.history).collect()
    }

    /// Fails if the archive has a revision that a recovery left out.
    fn check_linear(&self, histories: &BTreeSet<History>) -> Result<(), Error> {
        for &History { epoch: newer, kept, .. } in histories.iter().rev() {
            let revisions = self.segments.iter().map(|segment| segment.name.last);
            let revisions = revisions.chain(self.bases.iter().map(Base::revision));
            if let Some(reached) = revisions.filter(|revision| kept < *revision && *revision < newer).max() {
                let location = self.location.to_string();
                let older = epoch_of(histories, reached);
                return Err(Error::Forked { location, older, reached, newer, kept });
            }
        }
        Ok(())
    }

    fn check_renamed(&self, is_needed: impl Fn(SegmentName) -> bool) -> Result<(), Error> {
        match self.renamed.iter().find(|(_, original)| is_needed(*original)) {
            Some((name, original)) => {
                Err(Error::Unusable { path: self.location.path(name), reason: renamed(*original) })
            }
            None => Ok(()),
        }
    }
}

fn epoch_of(histories: &BTreeSet<History>, revision: u64) -> u64 {
    histories.iter().map(|history| history.epoch).rfind(|epoch| *epoch <= revision).unwrap_or(0)
}
