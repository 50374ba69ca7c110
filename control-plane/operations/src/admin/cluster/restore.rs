//! Forced recovery of a Raft group that has permanently lost its quorum.

use std::time::Duration;

use revoq_api::AdminAction;
use revoq_consensus::StateReader;
use revoq_credentials::NodeId;
use revoq_credentials::records::node_fence::UNKNOWN_BROKERS_ADVICE;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::cluster::survey::{ClusterSurvey, RaftGroupSurvey, RaftProgressReport, SurveyedReplica};
use revoq_state::recovery::epoch;
use revoq_state::recovery::epoch::Epoch;
use revoq_state::{Operation, query};
use tokio::time::timeout;

use crate::admin::AdminOperations;

const BEFORE_STOPPING: &str = "Stop none if this cluster is a test copy, because they serve the original. Otherwise, \
    stop none before the cluster is open and the nodes have had a minute to reconnect, because they report lost denials";

/// How long to wait for a quorum before it is considered lost.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

impl AdminOperations {
    /// Makes this replica exit, and restart as the only member of both groups. Returns its name and its last
    /// revision.
    pub(crate) async fn restore(&self, _: v1::RestoreRequest) -> Result<v1::RestoreResponse, Error> {
        self.permit(AdminAction::Restore)?;
        if matches!(timeout(QUORUM_TIMEOUT, self.state.group.read_barrier()).await, Ok(Ok(_))) {
            return Err(Error::Precondition(
                "nothing changed: a majority of the replicas is reachable; remove the lost replicas with \
                 `revoqctl cluster remove`, then add new ones"
                    .to_owned(),
            ));
        }
        let status = self.state.group.status();
        if let Some(better) = more_complete(&self.cluster.survey().await?, status.node) {
            return Err(Error::Precondition(format!(
                "nothing changed: {better} has data that this replica lacks; run the command on {better}"
            )));
        }
        let row = query::node(&self.state.stale_read()?, NodeId(status.node))?;
        let name = row.map(|row| row.name.to_string());
        let name =
            name.ok_or_else(|| Error::NotFound { what: "node".into(), value: status.node.to_string() })?;
        self.state.data.request_forced_recovery()?;
        self.ended.cancel();
        Ok(v1::RestoreResponse { replica: name, revision: status.last_log })
    }

    /// Restarts the message log from its most complete copy.
    ///
    /// Every remaining replica takes part in the choice, so none can return later with a longer log or form a
    /// second quorum.
    pub(crate) async fn recover_messages(
        &self,
        request: v1::RecoverMessagesRequest,
    ) -> Result<v1::RecoverMessagesResponse, Error> {
        let v1::RecoverMessagesRequest { dry_run, others_are_lost } = request;
        let permit = self.permit(AdminAction::RecoverMessages)?;
        let rows = query::nodes(&self.read(permit).await?)?;
        let log = self.cluster.survey().await?.messages;
        let log = log.ok_or_else(|| Error::Precondition("this cluster has no message log".to_owned()))?;
        let (survivor, removed) = plan(&log, others_are_lost)
            .map_err(|why| Error::Precondition(format!("nothing changed: {why}")))?;
        let recovery = v1::RecoverMessagesResponse {
            last_index: survivor.last_log().1,
            replica: survivor.name.clone(),
            removed: removed.iter().map(|replica| replica.name.clone()).collect(),
        };
        if dry_run {
            return Ok(recovery);
        }
        let detail = match survivor.last_log().1 {
            0 => format!("no copy survives; restarted empty on replica {}", survivor.name),
            index => format!("from the copy of replica {}, which ends at index {index}", survivor.name),
        };
        self.audit(permit, "messages.recover", "messages".to_owned(), None, detail).await?;
        for replica in removed {
            self.change(permit, Operation::RemoveNode { node: NodeId(replica.node) }).await?;
        }
        let terms = log.replicas.iter().filter_map(|replica| Some(replica.report.progress()?.term));
        let term = terms.max().unwrap_or_default();
        let address = rows.into_iter().find(|row| row.id.0 == survivor.node).and_then(|row| row.address);
        self.state.peers.recover_messages(&address.unwrap_or_default(), term).await.map_err(|status| {
            Error::Precondition(format!(
                "{} did not confirm the recovery: {}; check `revoqctl cluster status`, and repeat the \
                 command if the message log has no leader",
                survivor.name,
                status.message()
            ))
        })?;
        Ok(recovery)
    }
}

/// Returns the steps that remain after a recovery.
pub(crate) fn status_warning(reader: &StateReader) -> Result<Vec<String>, Error> {
    let warnings =
        [lost_changes_warning(reader)?, lost_tail_warning(reader)?, unknown_brokers_warning(reader)?];
    Ok(warnings.into_iter().flatten().collect())
}

pub(super) fn unknown_brokers_warning(reader: &StateReader) -> Result<Option<String>, Error> {
    Ok(epoch::awaits_unknown_brokers(reader)?.then(|| format!("{UNKNOWN_BROKERS_ADVICE}. {BEFORE_STOPPING}")))
}

/// Warns that the archive lacked denials, until the operator has accounted for all broker nodes.
fn lost_tail_warning(reader: &StateReader) -> Result<Option<String>, Error> {
    let Some(Epoch { last_entry, repeated, failed, archive: Some(_), .. }) = epoch::current(reader)? else {
        return Ok(None);
    };
    Ok((repeated + failed > 0 && epoch::awaits_unknown_brokers(reader)?).then(|| {
        format!(
            "broker nodes reported denials that the archive lacked: {repeated} in force again, {failed} failed. \
             Review `revoqctl audit list --after {last_entry}`"
        )
    }))
}

/// Warns of a forced recovery, until an administrator has confirmed it.
fn lost_changes_warning(reader: &StateReader) -> Result<Option<String>, Error> {
    let Some(Epoch { time, last_entry, repeated, failed, lost_log: Some(lost), .. }) =
        epoch::current(reader)?
    else {
        return Ok(None);
    };
    let reported = match repeated + failed {
        0 => String::new(),
        _ => format!(" Lost denials that broker nodes reported: {repeated} in force again, {failed} failed."),
    };
    let paused =
        if epoch::pauses_first_use(reader)? { ". Registration on first use waits until then" } else { "" };
    Ok(Some(format!(
        "the forced recovery at {time} may have lost revocations and other changes after revision {}.{reported} \
         Review `revoqctl audit list --after {last_entry}`, pass any saved audit log to `revoqctl audit replay`, \
         repeat the other lost changes, and then run `revoqctl cluster open`{paused}",
        lost.revision
    )))
}

/// Chooses the survivor and the replicas to remove, or returns why the log must not be recovered now.
fn plan(
    log: &RaftGroupSurvey,
    others_are_lost: bool,
) -> Result<(SurveyedReplica, Vec<SurveyedReplica>), String> {
    if log.has_quorum() {
        return Err("the message log has a quorum, so it needs no recovery".to_owned());
    }
    for SurveyedReplica { name, report, .. } in &log.replicas {
        let problem = match report {
            RaftProgressReport::Unreachable if !others_are_lost => {
                "is unreachable and may have the most complete copy; start it or, if its data is lost, add --others-are-lost"
            }
            RaftProgressReport::Starting => "is opening the message log; try again",
            RaftProgressReport::Unreachable | RaftProgressReport::Progress(_) => continue,
        };
        return Err(format!("{name} {problem}"));
    }
    let survivor = log.most_complete().ok_or("no replica responded; try again")?.clone();
    let removed = log.replicas.iter().filter(|replica| !replica.is_reachable()).cloned().collect();
    Ok((survivor, removed))
}

/// Returns the name of a replica that is ahead of `node` in at least one group, and not behind `node` in
/// either group.
fn more_complete(survey: &ClusterSurvey, node: u64) -> Option<String> {
    let logs = |node| {
        let last_log =
            |group: &RaftGroupSurvey| group.replica(node).map_or_default(SurveyedReplica::last_log);
        survey.groups().map(last_log).collect::<Vec<_>>()
    };
    let own = logs(node);
    let is_better = |replica: &&SurveyedReplica| {
        let other = logs(replica.node);
        other != own && other.iter().zip(&own).all(|(other, own)| other >= own)
    };
    survey.credentials.replicas.iter().find(is_better).map(|replica| replica.name.clone())
}
