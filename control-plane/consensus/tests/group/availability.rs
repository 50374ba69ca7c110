//! A group works whenever a quorum of its replicas can reach each other.
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use revoq_consensus::{Config, Dial as _};
use revoq_proto::v1::RaftCall;
use revoq_proto::v1::raft_call::Kind;
use revoq_proto::v1::raft_client::RaftClient;
use serde::de::IgnoredAny;
use tokio::time::timeout;

use crate::common::links::Links;
use crate::common::{
    PlaintextDialer, TIMEOUT, TestReplica, cluster, cluster_with, config, eventually, kill_all, leader,
    propose, wait_for_convergence, without_timeouts,
};

/// Longer than a leader waits for a quorum before it yields.
const OUTAGE: Duration = Duration::from_millis(3_200);

async fn is_proven(leader: &TestReplica) -> bool {
    leader.run(|group| async move { group.prove_leadership().await }).await.is_ok()
}

#[tokio::test]
async fn a_leader_resumes_as_soon_as_its_quorum_returns() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster(root.path(), 3).await?;
    let at = leader(&replicas).await?;
    let last = replicas.remove(at);
    let mut dead = kill_all(replicas).await;
    // With this entry, no other replica can be elected.
    let _outcome = last.run(|group| async move { group.submit("k=1".into()).await }).await?;
    eventually("the leader has yielded", async || Ok(last.group.is_cut_off(OUTAGE))).await?;
    let returned = dead.remove(0).start().await?;
    // Each attempt lasts an election timeout.
    let mut failed = 0;
    eventually("the quorum confirms the leader", async || {
        let is_proven = is_proven(&last).await;
        failed += u32::from(!is_proven);
        Ok(is_proven || !last.is_leader())
    })
    .await?;
    let replicas = vec![last, returned];
    propose(&replicas[0], "after=1").await?;
    wait_for_convergence(&replicas).await?;
    kill_all(replicas).await;
    ensure!(failed <= 3, "{failed} proofs failed although a quorum was running");
    Ok(())
}

#[tokio::test]
async fn a_leader_without_a_quorum_lets_the_follower_that_it_reaches_vote() -> Result<()> {
    let root = tempfile::tempdir()?;
    let links = Links::default();
    let mut replicas = links.cluster(root.path(), 5, config).await?;
    let at = leader(&replicas).await?;
    let old = replicas.remove(at);
    let frozen = replicas.remove(3);
    links.freeze(frozen.node);
    // Every quorum now includes the first follower.
    links.freeze_between(old.node, replicas[1..].iter().map(|replica| replica.node));
    old.propose_later("pending=1".to_owned());
    leader(&replicas).await?;
    propose(&replicas[1], "k=1").await?;
    eventually("the old leader steps down", async || Ok(!old.is_leader())).await?;
    links.thaw();
    replicas.extend([old, frozen]);
    wait_for_convergence(&replicas).await?;
    kill_all(replicas).await;
    Ok(())
}

#[tokio::test]
async fn no_commit_or_proof_waits_for_a_frozen_follower() -> Result<()> {
    let root = tempfile::tempdir()?;
    let links = Links::default();
    let config = |node| Config { replication_delay: Duration::from_millis(50), ..without_timeouts(node) };
    let replicas = links.cluster(root.path(), 3, config).await?;
    for frozen in [2, 3] {
        links.freeze(frozen);
        for round in 0..30 {
            propose(&replicas[0], &format!("k={round}")).await?;
            ensure!(timeout(TIMEOUT, is_proven(&replicas[0])).await?);
        }
        links.thaw();
        wait_for_convergence(&replicas).await?;
    }
    kill_all(replicas).await;
    Ok(())
}

#[tokio::test]
async fn a_frozen_leader_is_replaced_in_one_election() -> Result<()> {
    let root = tempfile::tempdir()?;
    let links = Links::default();
    let config = |node| Config {
        election_min: Duration::from_secs(1),
        election_max: Duration::from_secs(2),
        ..config(node)
    };
    let mut replicas = links.cluster(root.path(), 3, config).await?;
    let at = leader(&replicas).await?;
    let old = replicas.remove(at);
    let term = old.group.status().term;
    for round in 0..100 {
        old.propose_later(format!("k={round}"));
    }
    propose(&old, "k=last").await?;
    old.propose_later("pending=1".to_owned());
    links.freeze(old.node);
    let at = leader(&replicas).await?;
    let elected_in = replicas[at].group.status().term;
    propose(&replicas[at], "after=1").await?;
    links.thaw();
    replicas.push(old);
    wait_for_convergence(&replicas).await?;
    kill_all(replicas).await;
    ensure!(elected_in == term + 1, "term {term} was followed by {elected_in}");
    Ok(())
}

#[tokio::test]
async fn leadership_is_not_transferred_to_a_frozen_follower() -> Result<()> {
    for frozen in [2, 3] {
        let root = tempfile::tempdir()?;
        let links = Links::default();
        let mut replicas = links.cluster(root.path(), 3, without_timeouts).await?;
        wait_for_convergence(&replicas).await?;
        eventually("both followers are equally good successors", async || {
            let status = replicas[0].group.status();
            Ok(status.members.iter().all(|member| member.matched == Some(status.last_log)))
        })
        .await?;
        links.freeze(frozen);
        timeout(TIMEOUT, replicas.remove(0).stop()).await.context("the leader did not hand over")?;
        ensure!(replicas.iter().all(|replica| replica.is_leader() == (replica.node != frozen)));
        kill_all(replicas).await;
    }
    Ok(())
}

/// Requests a vote in `term` for a successor with the longest possible log, and returns whether it is granted.
async fn grants_transfer_vote(voter: &TestReplica, term: u64) -> Result<bool> {
    let vote = ((term, 3), false);
    let payload = rmp_serde::to_vec(&(vote, (term - 1, u32::MAX), true))?.into();
    let call =
        RaftCall { group: voter.config.group, kind: Kind::Vote.into(), payload, ..RaftCall::default() };
    let reply = RaftClient::new(PlaintextDialer.channel(&voter.address)?).call(call).await?;
    Ok(rmp_serde::from_slice::<(IgnoredAny, bool, IgnoredAny)>(&reply.into_inner().payload)?.1)
}

#[tokio::test]
async fn only_the_current_leader_can_authorize_its_replacement() -> Result<()> {
    let root = tempfile::tempdir()?;
    let replicas = cluster_with(root.path(), 3, without_timeouts).await?;
    wait_for_convergence(&replicas).await?;
    let term = replicas[0].group.status().term;
    for voter in &replicas[..2] {
        for other in [term, term + 2] {
            ensure!(!grants_transfer_vote(voter, other).await?, "replica {} voted in {other}", voter.node);
        }
    }
    ensure!(grants_transfer_vote(&replicas[1], term + 1).await?);
    kill_all(replicas).await;
    Ok(())
}
