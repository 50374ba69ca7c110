//! The I/O of each [`Job`].

use std::sync::Arc;

use revoq_archive::{
    Catalog, ChainEnd, ClusterId, History, Plan, Retention, Segment, SegmentHeader, SegmentName, base_name,
    open_backup,
};
use revoq_consensus::JournalPage;
use revoq_pki::Keyring;
use revoq_rows::Entry;
use revoq_state::cluster::key_rotation::SealingKeys;
use revoq_state::query;
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use zeroize::Zeroizing;

use super::schedule::{Chain, Job, JobOutcome};
use super::{ArchiveCounters, ArchiveSettings};
use crate::blocking::run_blocking;
use crate::cluster::backup::pages::{SEGMENT_BYTES, WrittenRows, segment_header};
use crate::cluster::backup::{BackupContents, cluster_id, take};
use crate::error::Error;
use crate::state::CredentialState;

/// Writes one epoch to an archive.
pub(super) struct ArchiveWriter<'a> {
    pub(super) state: &'a CredentialState,
    pub(super) keyring: &'a Arc<Keyring>,
    pub(super) settings: &'a ArchiveSettings,
    pub(super) counters: &'a ArchiveCounters,
    pub(super) history: History,
}

impl ArchiveWriter<'_> {
    pub(super) async fn run(&self, job: Job, chain: Option<Chain>) -> (Job, JobOutcome) {
        let outcome = match job {
            Job::Survey => self.survey(chain).await,
            Job::Prune => self.prune().await,
            Job::Base => self.write_base().await,
            Job::Segment => self.write_segment(chain.expect("a segment is due only with a chain")).await,
        };
        let outcome = outcome.unwrap_or_else(|error| JobOutcome::Failed(error.to_string()));
        if let JobOutcome::Failed(error) | JobOutcome::Refused(error) = &outcome {
            self.counters.errors.inc();
            warn!(%error, "cannot archive; retrying");
        }
        (job, outcome)
    }

    async fn prune(&self) -> Result<JobOutcome, Error> {
        let retention = Retention { keep: self.settings.keep, every: self.settings.every };
        self.settings.archive.prune(self.history, retention).await?;
        Ok(JobOutcome::Pruned)
    }

    async fn survey(&self, known: Option<Chain>) -> Result<JobOutcome, Error> {
        let history = self.history;
        let catalog = self.settings.archive.catalog().await?;
        if let Some(error) = self.foreign_files(&catalog).await? {
            return Ok(JobOutcome::Refused(error));
        }
        let epochs = catalog.segments.iter().map(|segment| segment.name.history.epoch);
        let later_epoch = epochs.max().filter(|epoch| *epoch > history.epoch);
        let newest_base = catalog.bases.last().map(revoq_archive::Base::revision);
        let fork = match catalog.plan(None) {
            Err(error @ revoq_archive::Error::Forked { .. }) => Some(format!(
                "{error}. A restore then needs `@REVISION`: move the files of the abandoned epoch away, or set \
                 `archive` to an empty location"
            )),
            _ => None,
        };
        let chain = match known {
            Some(known) => self.is_intact(&known, catalog).then_some(known),
            None => match self.resume(&catalog).await? {
                Resumption::Continue(chain) => Some(chain),
                Resumption::Restart if !self.settings.archive.contains(&self.marker()).await? => None,
                Resumption::Restart | Resumption::Diverged => return self.refuse().await,
            },
        };
        // A copy that stopped before its first segment has left only a base backup, which a restore would select.
        let applied = self.state.stale_read()?.applied();
        let later_base = newest_base.filter(|revision| *revision > applied);
        Ok(JobOutcome::Surveyed { chain, later_epoch: later_epoch.or(later_base), fork })
    }

    /// Returns the error to report if another cluster has written to the archive.
    async fn foreign_files(&self, catalog: &Catalog) -> Result<Option<String>, Error> {
        let archive = &self.settings.archive;
        let own = self.history.cluster;
        if catalog.segments.iter().any(|segment| segment.name.history.cluster == own) {
            return Ok(catalog.check_cluster(own).err().map(|error| error.to_string()));
        }
        let is_foreign = match catalog.bases.last() {
            _ if !catalog.segments.is_empty() => true,
            // A restored cluster is exempt, because its backup may need an earlier secret.
            Some(base) if self.history.epoch == 0 => {
                archive.start(&base.name).await?.is_some_and(|start| self.cluster_of(&start) != Some(own))
            }
            _ => false,
        };
        let location = archive.location();
        Ok(is_foreign.then(|| {
            format!(
                "{location} is from another cluster, and may be its only backup. If these replicas have lost their \
                 data, restore it: stop them, empty their data directories, and start them with `--restore \
                 {location}`. If this is meant to be a separate cluster, set `archive` to an empty location"
            )
        }))
    }

    /// Identifies a cluster by the start of its base backup, if the current secret opens that.
    fn cluster_of(&self, start: &[u8]) -> Option<ClusterId> {
        let (_, mut chunks) = open_backup(std::slice::from_ref(&self.settings.secret), start).ok()?;
        let keyring = Zeroizing::new(chunks.next_chunk().ok()??);
        Some(cluster_id(&Keyring::decode(&keyring).ok()?))
    }

    fn is_intact(&self, chain: &Chain, mut catalog: Catalog) -> bool {
        // The listing has an arbitrary subset of the segments that were written meanwhile.
        let SegmentName { history, last, .. } = chain.last();
        catalog.segments.retain(|segment| segment.name.history != history || segment.name.last <= last);
        let is_listed = |segment: &Segment| {
            let found = catalog.segments.binary_search_by_key(&segment.name, |listed| listed.name);
            found.is_ok_and(|at| catalog.segments[at] == *segment)
        };
        let is_intact = catalog.plan(Some(history.epoch)).is_ok()
            && catalog.bases.iter().any(|base| base.name == chain.base && base.bytes == chain.base_bytes)
            && chain.segments.iter().all(is_listed);
        if !is_intact {
            self.count_gap("some of its files have disappeared or changed");
        }
        is_intact
    }

    async fn resume(&self, catalog: &Catalog) -> Result<Resumption, Error> {
        let own = catalog.segments.iter().filter(|segment| segment.name.history == self.history);
        let archived = own.map(|segment| segment.name.last).max().unwrap_or(0);
        if archived > self.state.read().await?.applied() {
            return Ok(Resumption::Diverged);
        }
        let Ok(plan) = catalog.plan(Some(self.history.epoch)) else { return Ok(Resumption::Restart) };
        let Some(chain) = self.open_chain(plan).await? else { return Ok(Resumption::Restart) };
        Ok(match self.read_journal(chain.last().last, 0).await? {
            Some(page) if page.before == chain.end.header.digest => Resumption::Continue(chain),
            Some(_) => Resumption::Diverged,
            None => Resumption::Restart,
        })
    }

    /// Returns `None` unless the current secret opens the base backup, and all segments are intact.
    async fn open_chain(&self, plan: Plan) -> Result<Option<Chain>, Error> {
        let ArchiveSettings { archive, secret, .. } = self.settings;
        if !archive.can_open(&plan.base.name, secret).await? {
            return Ok(None);
        }
        let mut changes =
            archive.changes(&plan.segments, plan.base.revision(), None, std::slice::from_ref(secret));
        let abandoned = CancellationToken::new();
        let _guard = abandoned.clone().drop_guard();
        let end = run_blocking(move || {
            if changes.any(|write| write.is_err() || abandoned.is_cancelled()) {
                return Ok(None);
            }
            Ok(changes.end().map(|end| ChainEnd { header: end.header, keyring: end.keyring.clone() }))
        });
        Ok(end.await?.map(|end| Chain {
            base: plan.base.name.clone(),
            base_time: plan.base.summary.header.time,
            base_bytes: plan.base.bytes,
            segments: Arc::new(plan.segments),
            end: Arc::new(end),
        }))
    }

    async fn write_base(&self) -> Result<JobOutcome, Error> {
        let credentials = self.state.stale_read()?;
        let time = self.state.clock.now();
        let revision = credentials.applied();
        let digest = credentials.digest();
        let keyring = self.keyring.export(query::sealing_keys(&credentials)?)?;
        let base = base_name(time, revision);
        let contents = BackupContents { credentials, messages: None };
        let mut parts = take(contents, self.keyring.clone(), self.settings.secret.clone(), time);
        let mut upload = self.settings.archive.upload(&base);
        let mut is_complete = false;
        while !is_complete {
            let part = parts.next().await.and_then(Result::ok).ok_or_else(|| {
                Error::Unavailable("cannot read the state for a base backup; see the leader's log".to_owned())
            })?;
            upload.write(&part.data).await?;
            is_complete = part.is_last;
        }
        let base_bytes = upload.finish().await?;
        // The format of a backup has no digest, so an empty segment records it.
        let name = SegmentName { history: self.history, after: revision, last: revision };
        let end = ChainEnd {
            header: SegmentHeader { name, time, digest_before: digest, digest, audit: None },
            keyring,
        };
        let segments = Arc::new(vec![Segment { name, bytes: self.put(&end, &[]).await? }]);
        self.counters.bases.inc();
        self.counters.bytes.inc_by(base_bytes);
        info!(revision, bytes = base_bytes, "archived a base backup");
        let end = Arc::new(end);
        Ok(JobOutcome::BaseWritten(Chain { base, base_time: time, base_bytes, segments, end }))
    }

    async fn write_segment(&self, chain: Chain) -> Result<JobOutcome, Error> {
        let archive = &self.settings.archive;
        let previous = chain.last().to_string();
        let after = chain.last().last;
        if !archive.contains(&previous).await? {
            return Ok(JobOutcome::Failed(format!("{} has disappeared", archive.location().path(&previous))));
        }
        let Some(page) = self.read_journal(after, SEGMENT_BYTES).await? else {
            return Ok(JobOutcome::Gap(after));
        };
        if page.before != chain.end.header.digest {
            return self.refuse().await;
        }
        // The current state may already need other keys than the state at the end of this page.
        let keyring = match query::sealing_keys(&WrittenRows(&page.entries))? {
            unchanged if unchanged == SealingKeys::default() => Some(chain.end.keyring.clone()),
            keys => self.keyring.export(keys).ok(),
        };
        let Some(keyring) = keyring else {
            self.count_gap("the next changes need a key-encryption key that is gone");
            return Ok(JobOutcome::Gap(after));
        };
        let header = segment_header(self.history, after, &page, self.state.clock.now())?;
        let end = ChainEnd { header, keyring };
        let bytes = self.put(&end, &page.entries).await?;
        Ok(JobOutcome::SegmentWritten(Arc::new(end), bytes))
    }

    async fn put(&self, end: &ChainEnd, entries: &[Entry]) -> Result<u64, Error> {
        let ArchiveSettings { archive, secret, .. } = self.settings;
        let bytes = archive.put_segment(secret, &end.header, &end.keyring, entries).await?;
        self.counters.segments.inc();
        self.counters.bytes.inc_by(bytes);
        Ok(bytes)
    }

    /// Returns `None` at a gap.
    async fn read_journal(&self, after: u64, bytes_max: usize) -> Result<Option<JournalPage>, Error> {
        let group = self.state.group.clone();
        match run_blocking(move || Ok(group.journal(after, bytes_max)?)).await {
            Err(Error::Consensus(revoq_consensus::Error::Compacted { .. })) => {
                self.count_gap("the journal no longer has the next changes");
                Ok(None)
            }
            page => page.map(Some),
        }
    }

    fn count_gap(&self, cause: &str) {
        self.counters.gaps.inc();
        warn!("the archive needs a new base backup, because {cause}");
    }

    /// Records a divergence in the archive, because a later leader may be unable to compare the digests. Its base
    /// backups would then displace the only copy of the other changes.
    async fn refuse(&self) -> Result<JobOutcome, Error> {
        let archive = &self.settings.archive;
        let marker = self.marker();
        let error = format!(
            "{} has changes that this cluster never had, as after a rollback of the replicas' disks (recorded in \
             {marker}): restore from the archive, or set `archive` to an empty location",
            archive.location()
        );
        if !archive.contains(&marker).await? {
            let mut upload = archive.upload(&marker);
            upload.write(error.as_bytes()).await?;
            upload.finish().await?;
        }
        Ok(JobOutcome::Refused(error))
    }

    fn marker(&self) -> String {
        format!("{}-{}.diverged", self.history.cluster, self.history.epoch)
    }
}

/// The relation of an earlier leader's chain to this replica's state.
enum Resumption {
    Continue(Chain),
    /// The chain is absent or unusable, or the journal does not reach it.
    Restart,
    Diverged,
}
