//! After `cluster open --nothing-lost`, a cluster behaves like one that was never restored.

use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rcgen::RevocationReason::KeyCompromise;
use serde_json::Value;

use super::*;

const SEED: u64 = 1;
const DEVICES: [&str; 4] = ["boiler", "chiller", "dryer", "fan"];
const OPERATIONS: [&str; 9] = [
    "device suspend NAME --wait",
    "device reactivate NAME --wait",
    "device revoke NAME --yes --wait",
    "device delete NAME --yes --wait",
    "certificate suspend --label unit=NAME --wait",
    "certificate reactivate --label unit=NAME --wait",
    "certificate revoke --label unit=NAME --yes --wait",
    "certificate revoke --device NAME --yes --wait",
    "certificate revoke --authority depot --issued-before now --yes --wait",
];
/// Revisions, IDs and fields that depend on timing, unless [`mask`] covers them.
const VARIABLE_FIELDS: [&str; 9] = [
    "revision",
    "node",
    "serial",
    "first_used",
    "last_used",
    "until",
    "gate_micros",
    "confirmed_micros",
    "sessions_cut",
];

/// Removes revisions, times and IDs from a text. Also hides activation, which broker nodes report asynchronously.
fn mask(text: &str) -> String {
    let words = text.split_whitespace().filter(|word| !word.bytes().any(|byte| byte.is_ascii_digit()));
    words.collect::<Vec<_>>().join(" ").replace("inactive", "active")
}

fn normalize(value: &mut Value) {
    match value {
        Value::String(text) => *text = mask(text),
        Value::Array(items) => {
            // Only the replica that saw a broker node exit can list it in a fence.
            items.retain(|item| item["exited"] != true);
            items.iter_mut().for_each(normalize);
            items.sort_by_key(Value::to_string);
        }
        Value::Object(fields) => {
            fields.retain(|name, _| !VARIABLE_FIELDS.contains(&name.as_str()));
            fields.values_mut().for_each(normalize);
        }
        _ => {}
    }
}

fn describe(done: &ProcessOutput) -> String {
    let mut out: Value = serde_json::from_str(&done.out).unwrap_or_else(|_| done.out.as_str().into());
    normalize(&mut out);
    format!("exit code {}: {out} {}", done.code, mask(&done.err))
}

/// Runs each operation twice, in a seeded order. After each, the device presents its certificates and a new one.
async fn seeded_operations(fleet: &ProcessFleet, depot: &ExternalAuthority) -> Result<Vec<String>> {
    let mut random = SmallRng::seed_from_u64(SEED);
    let mut operations = OPERATIONS.repeat(2);
    operations.shuffle(&mut random);
    let mut results = Vec::new();
    let mut leaves = Vec::new();
    for (serial, device) in (1..).zip(DEVICES) {
        let external = depot.leaf(device, serial)?;
        session(fleet, &external).await?;
        leaves.push(vec![external, fleet.issue(device).await?.leaf]);
    }
    for (serial, operation) in (100..).zip(operations) {
        let index = random.random_range(0..DEVICES.len());
        let line = operation.replace("NAME", DEVICES[index]);
        let done = run(fleet, &format!("{line} --output json")).await?;
        results.push(format!("{line}: {}", describe(&done)));
        leaves[index].push(depot.leaf(DEVICES[index], serial)?);
        for leaf in &leaves[index] {
            results.push(format!("accepted after {line}: {}", is_accepted(fleet, leaf).await?));
        }
    }
    Ok(results)
}

/// Starts a cluster, optionally moves it to a new data directory, and returns the results of routine operations.
async fn routine_results(is_moved: bool) -> Result<Vec<String>> {
    let fleet = &ProcessFleet::start(patient(single_replica_plan())).await?;
    let plant = set_up_plant(fleet).await?;
    let depot = trust(fleet, "depot", "--label unit=${cn}").await?;
    write(fleet, "depot.crl", depot.crl(1, [(101, KeyCompromise)])?)?;
    succeed(fleet, "crl import depot depot.crl").await?;
    fleet.broker_process(0).terminate(TIMEOUT).await?;
    succeed(fleet, SAVE).await?;
    if is_moved {
        let open = restore_from(fleet, "backups").await? + " --nothing-lost";
        succeed_all(fleet, &[&open, &open]).await?;
        assert_eq!(stdout(fleet, "audit list --all --output json").await?.matches(DECLARATION).count(), 1);
    }
    fleet.start_broker(0).await?;
    fleet.wait_ready().await?;

    let Replacements { outputs, stock } = replace_devices(fleet, &plant).await?;
    for (device, leaf) in &stock {
        ensure!(is_accepted(fleet, leaf).await?, "the replacement {device} is rejected");
    }
    let mut results = Vec::from_iter(outputs.iter().map(describe));
    results.extend(seeded_operations(fleet, &depot).await?);
    for line in ["device list", "certificate list", "crl list"] {
        results.push(describe(&succeed(fleet, &format!("{line} --output json")).await?));
    }
    Ok(results)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routine_operations_have_the_same_results_as_without_a_restore() -> Result<()> {
    let (moved, original) =
        tokio::try_join!(Box::pin(routine_results(true)), Box::pin(routine_results(false)))?;
    for (step, (moved, original)) in moved.iter().zip(&original).enumerate() {
        assert_eq!(moved, original, "step {step}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_declaration_is_refused_if_the_archive_or_a_broker_node_is_ahead() -> Result<()> {
    let fleet = &ProcessFleet::start(patient(single_replica_plan())).await?;
    set_up_plant(fleet).await?;
    let revision = fleet.status(0).await?.revision;
    succeed_all(fleet, &["device create later", SAVE, "device suspend meter --wait"]).await?;
    for (location, witness) in
        [(&*format!("backups@{revision}"), "the archive"), ("backups", "a broker node")]
    {
        let open = restore_from(fleet, location).await? + " --nothing-lost";
        fails(fleet, &open, &format!("{witness} shows a change")).await?;
        ensure!(!fleet.replica_ready(0).await, "the cluster is open although {witness} is ahead");
    }
    Ok(())
}
