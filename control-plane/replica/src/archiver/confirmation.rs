//! Both sides of the `PeerArchive` service: any replica reports and confirms the leader's progress.
//!
//! A revision is confirmed only if a majority of the voters find its files. Any two majorities overlap, so all
//! confirmed revisions are in one archive, even if a directory is not shared or the configurations differ.

use std::time::{Duration, Instant};

use async_recursion::async_recursion as boxed;
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use revoq_consensus::Member;
use revoq_credentials::NodeId;
use revoq_proto::v1;
use revoq_proto::v1::find_archive_files_response::Outcome;
use revoq_proto::v1::peer_archive_client::PeerArchiveClient;
use revoq_proto::v1::peer_archive_server::PeerArchive;
use revoq_state::query;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::Archiver;
use crate::error::Error;

/// How long one call waits at the leader.
const PROGRESS_WAIT: Duration = Duration::from_secs(2);
/// The time limit of each of the two steps of a confirmation, and of a status report.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
const STATUS_TIMEOUT: Duration = Duration::from_millis(750);
/// A lag from which the status has a warning.
const LAG_WARNING_MS: u64 = 10_000;
const FILES_MAX: usize = 2;

const NO_LEADER: &str = "no leader has reported the progress of the archive";
const SAME_ARCHIVE: &str = "give every replica the same `archive`; a directory must be shared between them";

#[tonic::async_trait]
impl PeerArchive for Archiver {
    async fn progress(
        &self,
        request: Request<v1::WaitArchivedRequest>,
    ) -> Result<Response<v1::ArchiveProgress>, Status> {
        let progress = self.progress_as_leader(request.get_ref().revision).await;
        progress.map(Response::new).ok_or_else(|| Status::unavailable("this replica is not the leader"))
    }

    async fn find(
        &self,
        request: Request<v1::FindArchiveFilesRequest>,
    ) -> Result<Response<v1::FindArchiveFilesResponse>, Status> {
        let files = request.into_inner().files;
        if files.len() > FILES_MAX || files.iter().any(|name| name.contains('/')) {
            return Err(Status::invalid_argument("expected the names of a base backup and a segment"));
        }
        Ok(Response::new(v1::FindArchiveFilesResponse { outcome: self.find_locally(&files).await.into() }))
    }
}

impl Archiver {
    /// Waits a few seconds for a committed revision of this cluster's history. Returns `None` if it is archived,
    /// and otherwise the obstacle, in words that a tenant may see.
    #[boxed]
    pub async fn confirm(&self, revision: u64) -> Result<Option<&'static str>, Error> {
        if self.state.is_drill() {
            let text = "this cluster is a drill, which writes no archive; leave out `--archived`";
            return Err(Error::Precondition(text.to_owned()));
        }
        let Some(progress) = self.leader_progress(revision, CONFIRM_TIMEOUT).await else {
            return Ok(Some(NO_LEADER));
        };
        let status = progress.status.unwrap_or_default();
        if status.location.is_empty() {
            let text = "the cluster's leader has no archive; set `archive` on every replica";
            return Err(Error::Precondition(text.to_owned()));
        }
        if status.revision < revision {
            return Ok(Some(match status.error.is_empty() {
                _ if !self.state.is_open() => "a restored cluster archives nothing until it is opened",
                true => "the archive is behind",
                false => "archiving fails",
            }));
        }
        let mut searches = self.search(&progress.files, CONFIRM_TIMEOUT);
        let voters = searches.len();
        let mut found = 0;
        while let Some((_, outcome)) = searches.next().await {
            found += usize::from(outcome == Outcome::Found);
            if found > voters / 2 {
                return Ok(None);
            }
        }
        Ok(Some("no majority of the replicas can read the leader's archive"))
    }

    /// Returns the leader's status.
    #[boxed]
    pub async fn status(&self) -> v1::ArchiveStatus {
        if let Some(progress) = self.leader_progress(0, STATUS_TIMEOUT).await {
            return progress.status.unwrap_or_default();
        }
        let error = self.settings().map_or("", |_| NO_LEADER).to_owned();
        v1::ArchiveStatus { error, ..self.local_status() }
    }

    /// Returns the warnings for the cluster's status. They can contain the location.
    #[boxed]
    pub async fn warnings(&self) -> Result<Vec<String>, Error> {
        let Some(v1::ArchiveProgress { status, files }) = self.leader_progress(0, STATUS_TIMEOUT).await
        else {
            return Ok(self.settings().iter().map(|_| NO_LEADER.to_owned()).collect());
        };
        let status = status.unwrap_or_default();
        let mut warnings = Vec::new();
        if !status.error.is_empty() {
            warnings.push(format!("archiving fails: {}", status.error));
        } else if status.lag_ms >= LAG_WARNING_MS {
            let seconds = status.lag_ms / 1_000;
            let location = &status.location;
            warnings.push(format!("the archive is {seconds} s behind: if this lasts, check {location}"));
        }
        let mut outcomes: Vec<_> = self.search(&files, STATUS_TIMEOUT).collect().await;
        outcomes.sort_unstable();
        let is_in_use =
            !status.location.is_empty() || outcomes.iter().any(|(_, found)| *found == Outcome::Found);
        let reader = self.state.stale_read()?;
        for (node, outcome) in outcomes {
            let problem = match outcome {
                Outcome::NoArchive if is_in_use => "has no archive",
                Outcome::Missing => "does not find the leader's files in its archive",
                Outcome::Unreadable if status.error.is_empty() => "cannot read its archive",
                _ => continue,
            };
            let row = query::node(&reader, NodeId(node))?;
            warnings.extend(row.map(|row| format!("replica {} {problem}: {SAME_ARCHIVE}", row.name)));
        }
        Ok(warnings)
    }

    async fn leader_progress(&self, revision: u64, limit: Duration) -> Option<v1::ArchiveProgress> {
        if let Some(progress) = self.progress_as_leader(revision).await {
            return Some(progress);
        }
        let leadership = self.state.group.leadership().borrow().clone();
        let mut leader = PeerArchiveClient::new(self.state.peers.channel(&leadership.leader_address?).ok()?);
        let response = tokio::select! {
            response = timeout(limit, leader.progress(v1::WaitArchivedRequest { revision })) => response.ok()?,
            () = self.state.group.until_succeeded(leadership.term) => return None,
        };
        Some(response.ok()?.into_inner())
    }

    async fn progress_as_leader(&self, revision: u64) -> Option<v1::ArchiveProgress> {
        let is_leader = self.state.group.leadership().borrow().is_leader;
        if is_leader && self.settings().is_some() {
            // The progress shows whether the wait succeeded.
            let _ = timeout(PROGRESS_WAIT, self.written(revision)).await;
        }
        is_leader.then(|| self.local_progress())
    }

    /// Queries every voter. Each result has the voter's node number.
    fn search<'a>(
        &'a self,
        files: &'a [String],
        limit: Duration,
    ) -> FuturesUnordered<impl Future<Output = (u64, Outcome)> + Send + 'a> {
        let revoq_consensus::Status { node: own, members, .. } = self.state.group.status();
        let query = move |Member { node, address, .. }: Member| async move {
            let outcome = match node == own {
                true => timeout(limit, self.find_locally(files)).await.ok(),
                false => timeout(limit, self.find_at(&address, files)).await.ok().flatten(),
            };
            (node, outcome.unwrap_or(Outcome::Unspecified))
        };
        members.into_iter().filter(|member| member.voter).map(query).collect()
    }

    async fn find_at(&self, address: &str, files: &[String]) -> Option<Outcome> {
        let mut peer = PeerArchiveClient::new(self.state.peers.channel(address).ok()?);
        Some(peer.find(v1::FindArchiveFilesRequest { files: files.to_vec() }).await.ok()?.get_ref().outcome())
    }

    async fn find_locally(&self, files: &[String]) -> Outcome {
        let Some(settings) = self.settings() else { return Outcome::NoArchive };
        let lookups: Vec<_> = files.iter().map(|name| settings.archive.contains(name)).collect();
        match try_join_all(lookups).await {
            Ok(found) if !found.contains(&false) => Outcome::Found,
            result => {
                self.request(|schedule| schedule.handle_missing_file(Instant::now()));
                if result.is_ok() { Outcome::Missing } else { Outcome::Unreadable }
            }
        }
    }
}
