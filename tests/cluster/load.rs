//! Runs the benchmarks, and checks counts that do not depend on the machine's speed. `benches/run` checks the
//! thresholds on time.

use anyhow::{Context, Result, ensure};
use revoq_tests::is_long;
use revoq_tests::process::{binary, run};
use serde_json::Value;

/// Runs `revoq-bench`, and returns the `runs` array from its last line of output.
async fn bench(command: &str, arguments: &[&str]) -> Result<Vec<Value>> {
    let done = run(binary("revoq-bench")?, [&[command, "--runs", "1"], arguments].concat()).await?;
    ensure!(done.code == 0, "{done:?}");
    let line = done.out.lines().last().context("a line of JSON")?;
    let line: Value = serde_json::from_str(line)?;
    Ok(line["runs"].as_array().context("runs are a list")?.clone())
}

#[tokio::test]
async fn consecutive_suspensions_cut_exactly_their_own_sessions() -> Result<()> {
    let (sessions, certificates) = if is_long() { ("2000", "1000") } else { ("30", "10") };
    let arguments = ["--sessions", sessions, "--certificates", certificates, "--suspensions", certificates];
    for run in bench("revoke", &arguments).await? {
        let all = sessions.parse::<u64>()?;
        let expected = serde_json::json!({"cut": all, "told_why": all, "wrongly_cut": 0, "wrongly_left": 0});
        ensure!(run["verdict"] == expected, "{run:#}");
    }
    Ok(())
}

#[tokio::test]
async fn a_message_flood_does_not_block_a_suspension() -> Result<()> {
    let runs = bench(
        "revoke",
        &words("--scenario flood --brokers 2 --sessions 20 --certificates 10 --traffic-ms 200"),
    )
    .await?;
    let verdict = &runs[0]["verdict"];
    let counts = &runs[0]["flood"]["counts"];
    ensure!(verdict["cut"] == 20 && verdict["wrongly_cut"] == 0, "{runs:?}");
    ensure!(counts["delivered"].as_u64() > Some(0) && counts["lost"] == 0, "{runs:?}");
    Ok(())
}

#[tokio::test]
async fn the_tenants_benchmark_measures_every_phase() -> Result<()> {
    let line = "--workloads quota --tenants 4 --fan-out 5 --quota 1000 --seconds 1 --stall-s 120";
    let runs = bench("tenants", &words(line)).await?;
    for phase in ["quiet", "quota", "unlimited"] {
        ensure!(runs[0][format!("{phase}.samples")].as_f64() > Some(0.0), "{runs:?}");
    }
    ensure!(runs[0]["quiet.flood_deliveries_per_s"] == 0.0, "{runs:?}");
    Ok(())
}

#[tokio::test]
async fn a_quiet_tenant_is_served_beside_every_workload_of_a_busy_one() -> Result<()> {
    let runs = bench("tenants", &words("--scale 0.01 --fan-out 5 --seconds 0.1 --stall-s 120")).await?;
    let run = &runs[0];
    let in_message_log =
        words("repeated-filters retained-scans offline-groups offline-groups-empty large-messages");
    let with_subscribers = words("shared-groups overlapping-filters flood");
    let others = words(
        "policy-filters policy-tests expanding-policy many-statements topic-aliases unfinished-packets",
    );
    for workload in [&in_message_log, &with_subscribers, &others].into_iter().flatten() {
        let figure = |name: &str| run[format!("{workload}.{name}")].as_f64();
        let mut positive = words("sent message_samples connect_samples suspension_samples busy_fence_ms");
        if in_message_log.contains(workload) {
            positive.extend(["accepted", "puback_samples", "resume_samples", "retained_samples"]);
        }
        if with_subscribers.contains(workload) {
            positive.extend(["setup_accepted", "deliveries"]);
        }
        ensure!(figure("failures") == Some(0.0), "{workload}: {run:#}");
        ensure!(positive.into_iter().all(|name| figure(name) > Some(0.0)), "{workload}: {run:#}");
        ensure!(figure("idle_after_ms").and(figure("memory_growth_mib")).is_some(), "{workload}: {run:#}");
    }
    Ok(())
}

#[tokio::test]
async fn the_partition_benchmark_receives_every_buffered_message() -> Result<()> {
    let runs = bench("partition", &words("--messages 20 --outage-ms 100")).await?;
    ensure!(runs[0]["delivered"] == 20, "{runs:?}");
    Ok(())
}

#[tokio::test]
async fn denying_an_authority_cuts_all_its_sessions_and_loses_no_other_message() -> Result<()> {
    let (sessions, size) =
        if is_long() { ("9000", "--certificates 1000") } else { ("30", "--certificates 5 --traffic-ms 200") };
    let arguments = format!("--scenario authority --sessions {sessions} --flows 5 {size}");
    for run in bench("revoke", &words(&arguments)).await? {
        ensure!(run["verdict"]["cut"] == sessions.parse::<u64>()?, "{run:#}");
        ensure!(run["verdict"]["wrongly_cut"] == 0 && run["verdict"]["wrongly_left"] == 0, "{run:#}");
        ensure!(run["lost"] == 0 && run["acknowledged"].as_u64() > Some(0), "{run:#}");
    }
    Ok(())
}

#[tokio::test]
async fn the_bridge_benchmark_delivers_in_both_directions() -> Result<()> {
    let runs = bench("bridge", &words("--publishers 2 --messages 20 --replicas 1")).await?;
    for figure in ["in.revoq_over_mosquitto", "out.revoq_over_mosquitto"] {
        ensure!(runs[0][figure].as_f64() > Some(0.0), "{runs:?}");
    }
    Ok(())
}

#[tokio::test]
async fn the_bulk_benchmark_imports_and_revokes_every_certificate() -> Result<()> {
    let runs = bench("issue", &words("--certificates 5 --replicas 1")).await?;
    ensure!(runs.iter().all(|run| run.to_string().contains("sealed.per_second")) && !runs.is_empty());
    let runs = bench("bulk", &words("--certificates 20 --brokers 1 --replicas 1")).await?;
    ensure!(runs[0]["import.suspensions"].as_f64() >= Some(1.0), "{runs:?}");
    Ok(())
}

#[tokio::test]
async fn the_crl_benchmark_writes_only_the_difference() -> Result<()> {
    let runs = bench("crl", &words("--entries 100 --certificates 20 --brokers 1 --replicas 1")).await?;
    ensure!(runs[0]["one_more.entries_written"].as_f64().is_some_and(|count| count <= 1.0), "{runs:?}");
    Ok(())
}

#[tokio::test]
async fn the_archive_benchmark_measures_fences_and_restores_every_change() -> Result<()> {
    let runs = bench("archive", &words("--scenario fence --replicas 1 --seconds 1")).await?;
    ensure!(runs[0]["ratio.p50"].as_f64() > Some(0.0), "{runs:?}");
    bench("archive", &words("--scenario restore --certificates 200 --changes 40")).await.map(drop)
}

#[tokio::test]
async fn the_archive_benchmark_measures_the_lag_of_every_change_with_s3() -> Result<()> {
    let runs = bench("archive", &words("--storage s3 --replicas 1 --seconds 1 --rate 20")).await?;
    ensure!(runs[0]["lag.samples"] == 20.0, "{runs:?}");
    Ok(())
}

/// Whether no watcher missed or repeated an event, failed or needed a snapshot.
fn is_complete(reach: &Value) -> bool {
    ["missed", "repeated", "failed", "snapshots"].into_iter().all(|figure| reach[figure] == 0)
}

#[tokio::test]
async fn each_watcher_sees_each_revision_once_despite_slow_watchers_and_resumes_by_revision() -> Result<()> {
    let (watchers, slow, events): (u64, u64, u64) = if is_long() { (1_000, 100, 1_000) } else { (60, 6, 20) };
    let quick = "--slow-s 1 --processes 1 --burst 0 --settle-ms 100 --changes-in-memory 200";
    let pace = if is_long() { "--slow-s 2" } else { quick };
    let arguments = format!("--watchers {watchers} --slow {slow} --events {events} {pace}");
    for run in bench("watch", &words(&arguments)).await? {
        ensure!(is_complete(&run["steady"]) && is_complete(&run["beside_slow"]), "{run:#}");
        ensure!(run["steady"]["commit_to_fence"]["count"] == events, "{run:#}");
        ensure!(run["connect"]["by_snapshot"] == watchers, "new watchers need a snapshot: {run:#}");
        let reconnect = &run["reconnect"];
        ensure!(reconnect["by_revision"] == watchers && reconnect["by_snapshot"] == 0, "{run:#}");
        // Watchers spread evenly across the replicas, also when they reconnect.
        for gathering in ["connect", "reconnect"] {
            let spread = run[gathering]["spread"].as_array().context("a list")?;
            let shares: Vec<u64> = spread.iter().filter_map(Value::as_u64).collect();
            ensure!(shares.iter().all(|share| share.abs_diff(watchers / 3) <= 2), "{run:#}");
        }
        let failover = &run["failover"];
        ensure!(failover["by_snapshot"] == 0 && failover["by_revision"].as_u64() > Some(0), "{run:#}");
        // A watcher takes about 160 KiB, including its idle connections to the other two replicas. With few watchers,
        // allocator overhead dominates.
        let kib_max = if is_long() { 224.0 } else { 512.0 };
        for moment in ["connected_kib", "steady_kib", "beside_slow_kib", "end_kib"] {
            ensure!(run["memory"][moment].as_f64() < Some(kib_max), "{run:#}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_broker_that_starts_loads_only_the_denied_certificates() -> Result<()> {
    let (certificates, denied, replicas) =
        if is_long() { ("1000000", "10000", "3") } else { ("500", "50", "1") };
    let arguments = ["--certificates", certificates, "--denied", denied, "--replicas", replicas];
    for run in bench("start", &[&arguments[..], &["--suspensions", "10"]].concat()).await? {
        ensure!(run["denied"] == denied.parse::<f64>()?, "{run:#}");
        ensure!(run["commit_to_ack"]["count"] == 20, "{run:#}");
    }
    Ok(())
}

#[tokio::test]
async fn messages_of_every_shape_and_qos_arrive_once_and_in_order() -> Result<()> {
    let arguments: &[&str] = if is_long() {
        &["--qos", "0,1,2", "--seconds", "3"]
    } else {
        &["--servers", "revoq", "--qos", "0,1,2", "--clients", "3", "--warm-ms", "5", "--seconds", "0.02"]
    };
    let runs = bench("messages", arguments).await?;
    let ours: Vec<&Value> = runs.iter().filter(|run| run["server"] == "revoq").collect();
    ensure!(ours.len() == 2 * 2 * 3 * 3, "pressures, transports, shapes, QoS: {}", ours.len());
    arrived_once_and_in_order(&ours)
}

#[tokio::test]
async fn messages_of_every_shape_and_qos_arrive_on_another_node_too() -> Result<()> {
    let size = if is_long() { "--seconds 3" } else { "--clients 3 --warm-ms 5 --seconds 0.02" };
    let runs = bench("mesh", &[&["--qos", "0,1,2"], &words(size)[..]].concat()).await?;
    ensure!(runs.len() == 2 * 2 * 2 * 3 * 3, "places, pressures, transports, shapes, QoS: {}", runs.len());
    arrived_once_and_in_order(&runs.iter().collect::<Vec<_>>())
}

#[tokio::test]
async fn messages_handshakes_and_a_fleet_are_measured_over_quic() -> Result<()> {
    // The payload exceeds the window of a stream.
    let size = "--clients 3 --payload 300000 --window 2 --warm-ms 5 --seconds 1 --pressures saturation";
    let runs = bench("messages", &words(&format!("--transports quic {size}"))).await?;
    ensure!(runs.len() == 3 * 2, "shapes and QoS, only for Revoq: {}", runs.len());
    arrived_once_and_in_order(&runs.iter().collect::<Vec<_>>())?;
    let runs = bench("connections", &words("--transport quic --connections 500 --handshakes 32")).await?;
    ensure!(runs.len() == 1 && runs[0]["full_us"].is_f64() && runs[0]["idle_kib"].is_f64(), "{runs:?}");
    small_fleet("first,outage,suspension", "--quic").await.map(drop)
}

#[tokio::test]
async fn the_devices_of_a_node_are_addressed_suspended_and_drained_beside_bystanders() -> Result<()> {
    let runs = bench("node", &words("--devices 300")).await?;
    for step in ["connect", "list", "broadcast_qos_0", "broadcast_qos_1", "suspend", "reconnect", "drain"] {
        ensure!(runs[0][format!("{step}.slowest_ping_ms")].as_f64() > Some(0.0), "{runs:?}");
    }
    Ok(())
}

fn arrived_once_and_in_order(runs: &[&Value]) -> Result<()> {
    for run in runs {
        let counts = &run["delivered"]["counts"];
        let expected = counts["expected"].as_u64();
        ensure!(expected > Some(0) && counts["delivered"].as_u64() == expected, "{run:#}");
        for fault in ["lost", "duplicated", "reordered", "unacknowledged"] {
            ensure!(counts[fault] == 0, "{fault}: {run:#}");
        }
    }
    // On a busy machine, a short measurement may contain no delivery.
    let is_measured = |run: &&Value| {
        run["delivered"]["deliveries"].as_u64() > Some(0) && run["cpu_us"].as_f64() > Some(0.0)
    };
    ensure!(runs.iter().any(is_measured), "no run measured a delivery: {runs:?}");
    Ok(())
}

#[tokio::test]
async fn handshakes_are_resumed_and_idle_connections_are_small() -> Result<()> {
    let (connections, handshakes) = if is_long() { ("10000", "5000") } else { ("500", "32") };
    let arguments = ["--servers", "revoq", "--connections", connections, "--handshakes", handshakes];
    for run in bench("connections", &arguments).await? {
        // The benchmark reports `resumed_us` only if every handshake was resumed.
        ensure!(run["full_us"].is_f64() && run["resumed_us"].is_f64(), "{run:#}");
        let kib = run["idle_kib"].as_f64();
        ensure!(kib > Some(0.0) && kib < Some(64.0), "{run:#}");
    }
    Ok(())
}

#[tokio::test]
async fn every_compared_server_delivers_all_retained_messages() -> Result<()> {
    let broker = binary("revoq-broker")?;
    let broker = broker.to_str().context("the path is UTF-8")?;
    let arguments = ["--scenario", "retained", "--retained", "1500", "--replicas", "1", "--beside", broker];
    let runs = bench("sessions", &arguments).await?;
    let servers: Vec<_> = runs.iter().map(|run| &run["server"]).collect();
    ensure!(servers == ["revoq", "beside", "mosquitto-persistent"], "{runs:?}");
    Ok(())
}

fn words(text: &str) -> Vec<&str> {
    text.split(' ').collect()
}

#[tokio::test]
async fn every_persistent_workload_is_delivered_and_attributed_to_roles() -> Result<()> {
    let runs = bench("persistent", &words("--servers revoq --window 2 --warm-ms 0 --seconds 0.05")).await?;
    ensure!(runs.len() == 9 && runs[0]["workload"] == "idle", "{runs:?}");
    ensure!(runs[1]["baseline"]["count"] == 100, "{:#}", runs[1]);
    for role in ["brokers", "leader", "followers"] {
        ensure!(runs[4]["cpu_us_by_role"][role].as_f64() > Some(0.0), "{:#}", runs[4]);
    }
    arrived_once_and_in_order(&runs[1..].iter().collect::<Vec<_>>())
}

#[tokio::test]
async fn every_probe_of_a_failover_succeeds_in_the_end() -> Result<()> {
    let faults = ["follower-killed", "log-leader-frozen", "quorum-returns"];
    let list = faults.join(",");
    let arguments = ["failover", "--scenarios", "roles", "--rounds", "1", "--faults", &list];
    let done = run(binary("revoq-bench")?, arguments).await?;
    ensure!(done.code == 0 || done.err.contains("these thresholds were missed"), "{done:?}");
    let line: Value = serde_json::from_str(done.out.lines().last().context("a line of JSON")?)?;
    for (n, fault) in faults.into_iter().enumerate() {
        let run = &line["faults"][n];
        ensure!(run["fault"] == fault && run["watch_streams"].as_f64() >= Some(1.0), "{line}");
        ensure!(run["cut_s"].as_f64() > Some(0.0) && run["fence_s"].as_f64() > Some(0.0), "{line}");
    }
    Ok(())
}

#[tokio::test]
async fn a_server_that_fails_is_reported_and_the_next_is_measured() -> Result<()> {
    let broken = tempfile::tempdir()?;
    for name in ["revoq-broker", "revoq-control"] {
        std::os::unix::fs::symlink("/bin/false", broken.path().join(name))?;
    }
    let mut arguments = words("persistent --servers mosquitto --workloads single --runs 1 --warm-ms 0");
    arguments.extend(["--seconds", "0.05", "--beside", broken.path().to_str().context("the path is UTF-8")?]);
    let done = run(binary("revoq-bench")?, arguments).await?;
    ensure!(done.code == 1 && done.out.contains("FAILED: beside"), "{done:?}");
    let line: Value = serde_json::from_str(done.out.lines().last().context("a line of JSON")?)?;
    arrived_once_and_in_order(&[&line["runs"][0]])
}

#[tokio::test]
async fn deliveries_and_connects_are_measured_for_each_number_of_nodes() -> Result<()> {
    let arguments = words("--brokers 1,3 --replicas 1 --pairs 9 --connects 9 --warm-ms 0 --seconds 0.05");
    let runs = bench("scale", &arguments).await?;
    let of = |unit: &str| runs.iter().filter(|run| run["unit"] == unit).collect::<Vec<_>>();
    ensure!(of("delivery").len() == 2 * 4 && of("connect").len() == 2 * 2, "{runs:?}");
    ensure!(of("connect").iter().all(|run| run["cpu_us"].as_f64() > Some(0.0)), "{runs:?}");
    arrived_once_and_in_order(&of("delivery"))
}

#[tokio::test]
async fn a_reconnect_storm_resumes_every_session_and_delivers_every_will() -> Result<()> {
    let runs = bench("storm", &words("--sessions 40 --suspensions 3 --replicas 1")).await?;
    let run = runs.first().context("one run")?;
    ensure!(run["all_served_s"].is_f64() && run["resumed"] == 40 && run["wills"] == 40, "{run:#}");
    ensure!(run["suspensions"]["cut"]["count"].as_u64() > Some(0), "{run:#}");
    Ok(())
}

#[tokio::test]
async fn a_storm_beyond_the_open_file_limit_is_refused() -> Result<()> {
    let done = run(binary("revoq-bench")?, words("storm --sessions 4000000000")).await?;
    ensure!(done.code == 1 && done.err.contains("raise the limit, or lower --sessions"), "{done:?}");
    Ok(())
}

/// Runs `revoq-bench fleet` with 30 devices, and checks that each event was verified.
async fn small_fleet(events: &str, flags: &str) -> Result<Value> {
    let pace = "--period-s 1 --backoff-ms 500 --settle-s 1 --rest-s 1 --stall-s 300";
    let line = format!("--devices 30 {pace} --events {events} {flags}");
    let runs = bench("fleet", &words(&line)).await?;
    let results = &runs.first().context("one run")?["events"];
    for (n, event) in events.split(',').enumerate() {
        let figures = &results[n]["figures"];
        ensure!(results[n]["event"] == event, "{results:#}");
        ensure!(figures["statuses_not_online"] == 0.0 && figures["messages_lost"] == 0.0, "{results:#}");
    }
    Ok(results.clone())
}

#[tokio::test]
async fn a_small_fleet_comes_back_after_every_event() -> Result<()> {
    let flags = "--revoked 3 --presence --filters 250 --failovers 1";
    let results = small_fleet("first,steady,rest,outage,suspension,restart,failover", flags).await?;
    for storm in 3..=5 {
        ensure!(results[storm]["figures"]["sessions_resumed"] == 30.0, "{results:#}");
    }
    ensure!(results[6]["figures"]["messages_acknowledged"].as_f64() > Some(0.0), "{results:#}");
    Ok(())
}

#[tokio::test]
async fn a_small_fleet_is_reactivated_with_every_kind_of_credential() -> Result<()> {
    for kind in ["anonymous", "imported", "first-use", "password", "jwt"] {
        small_fleet("first,suspension", &format!("--credentials {kind} --revoked 2 --fresh-handshakes"))
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn simulated_nodes_reconnect_a_fleet_with_the_commands_of_real_nodes() -> Result<()> {
    let line = "--devices 500 --credentials anonymous --events first,outage,ceiling --sessions 300,2000 \
                --period-s 60000 --backoff-ms 2000 --settle-s 0 --stall-s 300";
    let runs = bench("fleet", &words(line)).await?;
    let figures = &runs.first().context("one run")?["events"][2]["figures"];
    ensure!(figures["simulated_statuses_not_online"] == 0.0, "{figures:#}");
    ensure!(figures["elections"].as_f64() >= Some(0.0), "{figures:#}");
    ensure!(figures["serial_us_at_2000"].as_f64() > Some(0.0), "{figures:#}");
    Ok(())
}

#[tokio::test]
async fn a_small_fleet_that_stalls_fails_the_benchmark() -> Result<()> {
    let arguments = words("fleet --devices 5 --events first --settle-s 0 --stall-s 0");
    let done = run(binary("revoq-bench")?, arguments).await?;
    ensure!(done.code == 1 && done.err.contains("first: no progress"), "{done:?}");
    Ok(())
}
