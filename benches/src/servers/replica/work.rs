//! The replica process.

use std::time::Duration;

use anyhow::{Context, Result};
use revoq_control::{Config, Join, NodeKind};

use super::{ReplicaParameters, ReplicaRequest, ReplicaResponse};
use crate::system::process::{ParentRequestReader, respond};

/// Much longer than any run.
const TOKEN_TTL: Duration = Duration::from_secs(6 * 3_600);

/// Starts a replica and handles requests until it is stopped.
pub(crate) async fn worker() -> Result<()> {
    let mut requests = ParentRequestReader::new();
    let job: ReplicaParameters = requests.next().await?.context("no job on standard input")?;
    let replica = match Box::pin(revoq_control::Replica::start(config(job))).await {
        Ok(replica) => replica,
        Err(error) => return respond(&ReplicaResponse::Failed(error.to_string())).await,
    };
    respond(&ReplicaResponse::Started { address: replica.address().to_string() }).await?;
    while let Some(request) = requests.next().await? {
        if matches!(request, ReplicaRequest::Stop) {
            break;
        }
        let done = Box::pin(execute(&replica, request)).await;
        respond(&done.unwrap_or_else(|error| ReplicaResponse::Failed(format!("{error:#}")))).await?;
    }
    Box::pin(replica.shutdown()).await;
    Ok(())
}

fn config(job: ReplicaParameters) -> Config {
    let mut config = Config::new(job.name, job.data);
    config.listen = job.listen;
    config.web_listen = Some(([127, 0, 0, 1], 0).into());
    config.join = job.join.map(|(token, endpoint)| Join { token, endpoints: vec![endpoint] });
    config.limits.changes_kept = job.changes_kept;
    config.limits.changes_in_memory = job.changes_in_memory;
    config
}

async fn execute(replica: &revoq_control::Replica, request: ReplicaRequest) -> Result<ReplicaResponse> {
    let nanoseconds = |time: Duration| u64::try_from(time.as_nanos()).expect("less than 500 years of uptime");
    Ok(match request {
        ReplicaRequest::ReplicaToken => {
            ReplicaResponse::Token(replica.create_join_token(NodeKind::Replica, Some(1), TOKEN_TTL).await?)
        }
        ReplicaRequest::BrokerToken => {
            ReplicaResponse::Token(replica.create_join_token(NodeKind::Broker, None, TOKEN_TTL).await?)
        }
        ReplicaRequest::Leads => ReplicaResponse::Leads(replica.is_leader()),
        ReplicaRequest::AppliedAt(revisions) => {
            let moment = |revision| replica.applied_at(revision).map(nanoseconds);
            ReplicaResponse::AppliedAt(revisions.into_iter().map(moment).collect())
        }
        ReplicaRequest::Stop => unreachable!("the request loop handles Stop"),
    })
}
