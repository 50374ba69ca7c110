//! Prints the results as a table.

use super::events::EventDeliveryStats;
use super::run::{MassConnectResults, WatchRun};
use crate::report::row;

pub(crate) fn print(runs: &[WatchRun]) {
    println!("medians of the runs [lowest – highest]");
    row("all brokers joined, s", runs, |run| run.join_s);
    print_reconnect("all connect at once", runs, |run| Some(&run.connect));
    row("replica memory per watcher, KiB: connected", runs, |run| run.memory.connected_kib);
    row("… after the events", runs, |run| run.memory.steady_kib);
    if runs[0].beside_slow.is_some() {
        row("… while the slow brokers are stalled", runs, |run| run.memory.beside_slow_kib);
    }
    row("… at the end", runs, |run| run.memory.end_kib);
    row("CPU per event without watchers, µs", runs, |run| run.cpu.event_alone_us);
    row("CPU for all watchers without events, µs/s", runs, |run| run.cpu.watchers_us);
    row("CPU per event with its fence, µs", runs, |run| run.cpu.event_us);
    row("CPU per event and watcher, µs", runs, |run| run.cpu.event_watcher_us);
    row("cores in use, replicas", runs, |run| run.cpu.replicas_cores);
    row("cores in use, brokers", runs, |run| run.cpu.brokers_cores);
    print_delivery("steady", runs, |run| Some(&run.steady));
    print_delivery("with slow brokers", runs, |run| run.beside_slow.as_ref());
    if runs[0].beside_slow.is_some() {
        row("slow brokers: catch-up time, s", runs, |run| run.slow_caught_up_s);
    }
    print_reconnect("stalled brokers reconnect", runs, |run| run.returned.as_ref());
    print_reconnect("all connections lost at once", runs, |run| Some(&run.reconnect));
    print_reconnect("leader killed", runs, |run| Some(&run.failover));
}

fn print_delivery(name: &str, runs: &[WatchRun], of: impl Fn(&WatchRun) -> Option<&EventDeliveryStats>) {
    let all: Vec<&EventDeliveryStats> = runs.iter().filter_map(of).collect();
    if all.is_empty() {
        return;
    }
    let ms = |us: f64| us / 1_000.0;
    row(&format!("{name}: request → last ack, ms, p50"), &all, |reach| ms(reach.commit_to_last_ack.p50_us));
    row(&format!("{name}: … p99"), &all, |reach| ms(reach.commit_to_last_ack.p99_us));
    row(&format!("{name}: … max"), &all, |reach| ms(reach.commit_to_last_ack.max_us));
    if all[0].commit_to_fence.count > 0 {
        row(&format!("{name}: commit → last ack at the leader, ms, p50"), &all, |reach| {
            ms(reach.commit_to_fence.p50_us)
        });
        row(&format!("{name}: … p99"), &all, |reach| ms(reach.commit_to_fence.p99_us));
        row(&format!("{name}: … max"), &all, |reach| ms(reach.commit_to_fence.max_us));
    }
    let total = |figure: fn(&EventDeliveryStats) -> u64| all.iter().map(|reach| figure(reach)).sum::<u64>();
    println!(
        "{name}: missed {}, repeated {}, snapshots {}, leases expired {}, calls failed {}",
        total(|reach| reach.missed),
        total(|reach| reach.repeated),
        total(|reach| reach.snapshots),
        total(|reach| reach.lapsed),
        total(|reach| reach.failed)
    );
}

fn print_reconnect(name: &str, runs: &[WatchRun], of: impl Fn(&WatchRun) -> Option<&MassConnectResults>) {
    let all: Vec<&MassConnectResults> = runs.iter().filter_map(of).collect();
    if all.is_empty() {
        return;
    }
    row(&format!("{name}: time until all have a lease, s"), &all, |gathering| gathering.seconds);
    for gathering in all {
        println!(
            "{name}: by revision {}, by snapshot {}, per replica {:?}, stream attempts {}, leases expired {}",
            gathering.by_revision,
            gathering.by_snapshot,
            gathering.spread,
            gathering.streams,
            gathering.lapsed
        );
    }
}
