//! Kills the message log's leader, without and with many persistent filters.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use revoq_mqtt::{QoS, RetainHandling, SubscribeOptions};
use tokio::time::sleep;

use super::arguments::{FleetArguments, seconds};
use super::credentials::concurrently;
use super::results::EventResults;
use crate::client::persistent;
use crate::devices::{Connector, Credential, Device, Network};
use crate::report::progress::note;
use crate::report::statistics::MedianAndRange;
use crate::servers::{ReleaseCluster, Transport};
use crate::system::clock::within;
use crate::system::usage::UsageMeter;

const SESSIONS_IN_FLIGHT: usize = 64;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Its clients are anonymous, and numbered from `first`.
pub(super) async fn measure(
    arguments: &FleetArguments,
    cluster: &mut ReleaseCluster,
    first: usize,
    results: &mut EventResults,
) -> Result<()> {
    let network = Network::local(cluster.addresses(Transport::Tcp));
    let mut devices = network.connectors(first, vec![Credential::Anonymous; 2 * arguments.failovers])?;
    let before = kill_leaders(arguments, cluster, devices.split_off(arguments.failovers)).await?;
    let started = Instant::now();
    fill(arguments, &network, first).await?;
    note(format_args!("    {} filters added in {:.1?}", arguments.filters, started.elapsed()));
    let after = kill_leaders(arguments, cluster, devices).await?;
    for (n, (name, unit)) in [("failover", "_s"), ("idle_cores", "")].into_iter().enumerate() {
        results.set(&format!("{name}_without_filters{unit}"), before[n]);
        results.set(&format!("{name}_with_filters{unit}"), after[n]);
        results.set(&format!("{name}_ratio"), after[n] / before[n]);
    }
    Ok(())
}

/// Kills one leader per device. Returns the medians of the seconds until it is online, and of the idle cores.
async fn kill_leaders(
    arguments: &FleetArguments,
    cluster: &mut ReleaseCluster,
    devices: Vec<Connector>,
) -> Result<[f64; 2]> {
    let mut samples = Vec::new();
    for connector in devices {
        sleep(seconds(arguments.settle_s)).await;
        let meter = UsageMeter::start(&cluster.processes())?;
        sleep(seconds(arguments.rest_s)).await;
        let idle = meter.read()?;
        let mut device = Device::new(connector, arguments.behavior(), Arc::default());
        let leader = cluster.message_log_leader().await?;
        let killed = Instant::now();
        cluster.kill_replica(leader).await?;
        let online = async { Ok(device.connect_quickly().await) };
        within(arguments.timeout(), "connecting a device after a failover", online).await?;
        let online_s = killed.elapsed().as_secs_f64();
        let cores = idle.cpu_us() / 1e6 / idle.seconds;
        note(format_args!(
            "    {cores:.3} cores idle; a new device is online {online_s:.2} s after the kill"
        ));
        samples.push([online_s, cores]);
        cluster.restart_replica(leader).await?;
    }
    Ok([0, 1].map(|n| MedianAndRange::of(samples.iter().map(|sample| sample[n])).median))
}

async fn fill(arguments: &FleetArguments, network: &Network, first: usize) -> Result<()> {
    let share = usize::from(arguments.filters_per_session);
    let sessions = (0..arguments.filters.div_ceil(share)).map(|session| async move {
        let connector = network.connector(first + session, Credential::Anonymous)?;
        let filters = session * share..arguments.filters.min((session + 1) * share);
        let started = Instant::now();
        loop {
            let attempt = create_session(&connector, session, filters.clone());
            match within(arguments.timeout(), "adding filters", attempt).await {
                Err(_) if started.elapsed() < arguments.timeout() => sleep(RETRY_PAUSE).await,
                outcome => return outcome,
            }
        }
    });
    concurrently("    offline sessions created", SESSIONS_IN_FLIGHT, sessions).await.map(drop)
}

async fn create_session(connector: &Connector, session: usize, filters: Range<usize>) -> Result<()> {
    let connect = persistent(&format!("offline-{session}"))?;
    let (mut client, _) = connector.open(session % connector.nodes(), connect, &mut None).await?;
    let options = SubscribeOptions {
        qos: QoS::AtLeastOnce,
        retain_handling: RetainHandling::DoNotSend,
        ..Default::default()
    };
    let filters: Vec<_> = filters.map(|n| format!("command/offline-{n}/#")).collect();
    client.subscribe_all(&filters, options).await
}
