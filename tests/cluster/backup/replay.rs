//! `audit replay` opens a restored cluster only when that is safe or explicitly requested.

use super::*;

pub(super) async fn export(fleet: &ProcessFleet, name: &str) -> Result<serde_json::Value> {
    let text = succeed(fleet, "audit list --all --output json").await?.out;
    std::fs::write(fleet.directory().join(name), &text)?;
    Ok(serde_json::from_str(&text)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finish_fails_while_the_cluster_stays_closed() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 0, ..single_replica_plan() }).await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    // The audit log does not hold an authority's key.
    fleet.create_authority("later").await?;
    export(&fleet, "audit.json").await?;
    destroy_all_replicas(&fleet).await?;
    let context = restore(&fleet, &fleet.directory().join("state.backup")).await?;

    let first = run(&fleet, &format!("{context} audit replay audit.json --finish")).await?;
    ensure!(
        first.code == 4 && first.out.contains("later") && first.err.contains("stays closed"),
        "{first:?}"
    );
    let retry = run(&fleet, &format!("{context} audit replay audit.json --finish")).await?;
    ensure!(retry.code == 4 && retry.err.contains("an earlier run"), "{retry:?}");
    ensure!(!fleet.replica_ready(0).await, "a retry must not open the cluster");
    succeed(&fleet, &format!("{context} audit replay audit.json")).await?;

    let opened = succeed(&fleet, &format!("{context} audit replay --finish")).await?;
    ensure!(!opened.err.contains("failed"), "{opened:?}");
    fleet.wait_ready().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finish_without_files_warns_of_a_failed_replay() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 0, ..single_replica_plan() }).await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    export(&fleet, "early.json").await?;
    fleet.issue("stolen").await?;
    succeed(&fleet, "device revoke stolen --yes").await?;
    let mut log = export(&fleet, "audit.json").await?;
    let entries = log["items"].as_array_mut().context("a list")?;
    let last = entries.last().context("entries")?["number"].clone();
    entries.remove(entries.len() - 2);
    std::fs::write(fleet.directory().join("gap.json"), log.to_string())?;
    destroy_all_replicas(&fleet).await?;
    let context = restore(&fleet, &fleet.directory().join("state.backup")).await?;

    let failed = run(&fleet, &format!("{context} audit replay gap.json --finish")).await?;
    ensure!(failed.code == 4 && failed.err.contains("--skip-missing"), "{failed:?}");
    let partial = run(&fleet, &format!("{context} audit replay early.json --finish")).await?;
    ensure!(partial.code == 4 && partial.err.contains("an earlier replay failed"), "{partial:?}");

    let opened = succeed(&fleet, &format!("{context} audit replay --finish")).await?;
    ensure!(opened.err.contains("Warning: an earlier replay failed"), "{opened:?}");
    ensure!(
        opened.err.contains(&format!(" to {last}, nor any later one\n"))
            && opened.err.contains("valid again"),
        "{opened:?}"
    );
    fleet.wait_ready().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skipped_entries_are_not_taken_for_replayed() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 0, ..single_replica_plan() }).await?;
    for command in ["cluster backup state.backup", "device create first", "device create second"] {
        succeed(&fleet, command).await?;
    }
    export(&fleet, "audit.json").await?;
    let newest = succeed(&fleet, "audit list --limit 1 --output json").await?.out;
    std::fs::write(fleet.directory().join("gap.json"), newest)?;
    destroy_all_replicas(&fleet).await?;
    let context = restore(&fleet, &fleet.directory().join("state.backup")).await?;

    let skipped = succeed(&fleet, &format!("{context} audit replay gap.json --skip-missing")).await?;
    ensure!(skipped.out.contains("restore the backup again"), "{skipped:?}");
    let late = succeed(&fleet, &format!("{context} audit replay audit.json")).await?;
    ensure!(
        late.err.contains("restore the backup again") && late.out.contains("missing entries"),
        "{late:?}"
    );
    let opened = succeed(&fleet, &format!("{context} audit replay --finish")).await?;
    ensure!(opened.err.contains("missing entries"), "{opened:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replay_awaits_the_entries_that_were_saved_beside_the_segments() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 0, ..single_replica_plan() }).await?;
    let keep = "cluster backup --keep 1 --every 1h kept";
    let directory = fleet.directory().join("kept");
    for command in [keep, "device create first", keep] {
        succeed(&fleet, command).await?;
    }
    export(&fleet, "early.json").await?;
    for command in ["device revoke first --yes", keep] {
        succeed(&fleet, command).await?;
    }
    let files = std::fs::read_dir(&directory)?.flatten().map(|file| file.path());
    let segments = files.filter(|path| path.extension() == Some("segment".as_ref()));
    std::fs::remove_file(segments.max().context("no segment")?)?;
    destroy_all_replicas(&fleet).await?;
    let context = restore(&fleet, &directory).await?;

    let early = run(&fleet, &format!("{context} audit replay early.json --finish")).await?;
    ensure!(early.code == 4 && early.err.contains("has not replayed entries"), "{early:?}");
    succeed(&fleet, &format!("{context} audit replay kept --finish")).await?;
    fleet.wait_ready().await
}
