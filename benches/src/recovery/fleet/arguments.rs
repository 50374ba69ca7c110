//! The command line of `fleet`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::builder::RangedU64ValueParser;
use clap::{Args, ValueEnum, value_parser};
use serde::Serialize;

use crate::devices::Behavior;
use crate::remote::OutputArguments;
use crate::system::machine::raise_file_limit;

const DEVICES_PER_NODE: usize = 12_000;
/// Keeps the source addresses of all clients within 127.0.0.0/8.
const COUNT_MAX: u64 = 5_000_000;
/// The default quota of retained messages.
const SESSIONS_MAX: u64 = 1_000_000;

/// Options of `revoq-bench fleet`.
#[derive(Args, Serialize)]
pub(crate) struct FleetArguments {
    /// The size of the fleet.
    #[arg(long, value_parser = count(1))]
    pub(super) devices: usize,
    /// How the devices authenticate.
    #[arg(long, value_enum, default_value = "issued")]
    pub(super) credentials: CredentialKind,
    /// Connect over QUIC instead of TLS.
    #[arg(long, conflicts_with = "context")]
    pub(super) quic: bool,
    /// The events, in order. Begin with `first` or `steady` [default: all that are possible, except failover and ceiling].
    #[arg(long, value_enum, value_delimiter = ',')]
    events: Vec<Event>,
    /// Make every attempt on time and with a new TLS handshake, instead of sparing the CPU for the servers.
    #[arg(long)]
    pub(super) fresh_handshakes: bool,
    /// The sizes of the simulated fleet in the event `ceiling`, in ascending order.
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 100_000, 1_000_000])]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=SESSIONS_MAX))]
    pub(super) sessions: Vec<usize>,
    /// The most devices that the event `ceiling` reconnects at each size [default: all].
    #[arg(long, value_parser = count(1))]
    pub(super) reconnects: Option<usize>,
    /// Enable presence events.
    #[arg(long)]
    pub(super) presence: bool,
    /// Additional devices that are revoked, and retry forever.
    #[arg(long, default_value_t = 0, value_parser = count(0))]
    pub(super) revoked: usize,
    /// Broker nodes [default: one per 12,000 devices, and at least 2].
    #[arg(long, value_parser = count(1))]
    brokers: Option<usize>,
    /// Concurrent connects in the event `steady`.
    #[arg(long, default_value_t = 512, value_parser = count(1))]
    pub(super) in_flight: usize,
    /// The hash iterations of the passwords. The default is the lowest that a cluster permits.
    #[arg(long, default_value_t = 4_096, value_parser = value_parser!(u32).range(4_096..=1_000_000))]
    pub(super) iterations: u32,
    /// The persistent filters that the event `failover` adds.
    #[arg(long, default_value_t = 3_000_000, value_parser = count(1))]
    pub(super) filters: usize,
    /// How many of those filters each offline session has.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(1..=10_000))]
    pub(super) filters_per_session: u16,
    /// How often the event `failover` kills the leader, both before and after adding the filters.
    #[arg(long, default_value_t = 3, value_parser = count(1))]
    pub(super) failovers: usize,
    /// Seconds between the messages of a device.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u16).range(1..))]
    pub(super) period_s: u16,
    /// The longest time that a device waits after a failure or an outage, in milliseconds.
    #[arg(long, default_value_t = 5_000, value_parser = value_parser!(u64).range(5..=3_600_000))]
    pub(super) backoff_ms: u64,
    /// Milliseconds between the changes whose fences are timed.
    #[arg(long, default_value_t = 250, value_parser = value_parser!(u32).range(1..))]
    pub(super) fence_every_ms: u32,
    /// The length of the event `rest`, and of each idle measurement of `failover`, in seconds.
    #[arg(long, default_value_t = 15, value_parser = value_parser!(u32).range(1..))]
    pub(super) rest_s: u32,
    /// Seconds for the cluster to settle after each event, before it is verified.
    #[arg(long, default_value_t = 2)]
    pub(super) settle_s: u32,
    /// Fail if no further device gets online for this many seconds.
    #[arg(long, default_value_t = 20)]
    pub(super) stall_s: u32,
    /// The time limit of an event, in seconds. A cluster that exceeds it skips its remaining events.
    #[arg(long, default_value_t = 300, value_parser = value_parser!(u32).range(1..))]
    pub(super) timeout_s: u32,
    /// Repetitions, each on a new cluster or in a new tenant.
    #[arg(long, default_value_t = 1, value_parser = count(1))]
    pub(super) runs: usize,
    /// The directory with `revoq-control` and `revoq-broker` [default: that of this binary].
    #[arg(long, value_name = "DIR")]
    pub(super) binaries: Option<PathBuf>,
    /// Also run the release in this directory, and print ratios. Its failures do not affect the exit code.
    #[arg(long, value_name = "DIR")]
    pub(super) beside: Option<PathBuf>,
    /// Keep the servers' logs in this directory.
    #[arg(long, value_name = "DIR")]
    pub(super) logs: Option<PathBuf>,
    /// Plot the devices online over time in this self-contained HTML file.
    #[arg(long, value_name = "FILE")]
    pub(super) html: Option<PathBuf>,
    /// Use an existing cluster: the revoqctl context or bundle file of a cluster administrator.
    #[arg(long, value_name = "NAME|FILE", requires = "listeners")]
    #[arg(conflicts_with_all = ["presence", "brokers", "binaries", "beside", "logs"])]
    pub(super) context: Option<String>,
    /// A replica's address, to use instead of those in the context. Can be repeated.
    #[arg(long = "endpoint", value_name = "HOST:PORT", value_delimiter = ',', requires = "context")]
    pub(super) endpoints: Vec<String>,
    /// The TLS listener of a broker node or load balancer of the existing cluster. Can be repeated.
    #[arg(long = "broker", value_name = "HOST:PORT", value_delimiter = ',', requires = "context")]
    pub(super) listeners: Vec<String>,
    /// The CA certificates that verify those listeners [default: the cluster's root].
    #[arg(long, value_name = "FILE", requires = "context")]
    pub(super) ca: Option<PathBuf>,
    /// The name in their certificates [default: the host of each --broker].
    #[arg(long, value_name = "NAME", requires = "context")]
    pub(super) server_name: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum CredentialKind {
    /// No credential, over TCP. All other kinds use TLS.
    Anonymous,
    /// Certificates that the cluster issued.
    Issued,
    /// Certificates of an external CA, imported beforehand.
    Imported,
    /// Certificates of an external CA, registered on first use.
    FirstUse,
    /// A username and a password.
    Password,
    /// ES256 JWTs, which create their devices.
    Jwt,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Event {
    /// All devices connect at once, for the first time.
    First,
    /// All lose their connections, if any, and connect with bounded concurrency.
    Steady,
    /// The devices only publish.
    Rest,
    /// All lose their connections, and return within --backoff-ms.
    Outage,
    /// One change denies all devices, and another admits them again.
    Suspension,
    /// All replicas and broker nodes are killed and restarted.
    Restart,
    /// The message log's leader is killed, without and with many persistent filters.
    Failover,
    /// Broker nodes without sockets take --sessions further devices through an outage.
    Ceiling,
}

impl Event {
    pub(super) fn is_storm(self) -> bool {
        matches!(self, Event::First | Event::Outage | Event::Suspension | Event::Restart)
    }
}

impl std::fmt::Display for Event {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(&format!("{self:?}").to_lowercase())
    }
}

impl FleetArguments {
    /// Rejects a run that cannot succeed, before it starts or changes a cluster.
    pub(super) fn check(&self) -> Result<()> {
        let events = self.events();
        ensure!(
            matches!(events[0], Event::First | Event::Steady) && !events[1..].contains(&Event::First),
            "--events must begin with first or steady, and cannot have first later"
        );
        ensure!(
            events.iter().filter(|event| **event == Event::Failover).count() <= 1,
            "--events can have failover only once; repeat it with --failovers"
        );
        if let Some(at) = events.iter().position(|event| *event == Event::Ceiling) {
            ensure!(
                at + 1 == events.len() && events[at - 1] == Event::Outage,
                "--events must end with outage,ceiling, because ceiling checks its commands against that outage"
            );
        }
        ensure!(self.sessions.is_sorted_by(|a, b| a < b), "--sessions must be in ascending order");
        OutputArguments { json: None, html: self.html.clone() }.check(self.ca.as_slice())?;
        if self.quic {
            ensure!(
                self.credentials != CredentialKind::Anonymous,
                "--quic needs other --credentials than anonymous"
            );
            return Ok(());
        }
        if self.context.is_none() {
            return raise_file_limit(self.devices.div_ceil(self.nodes()), "--devices, or raise --brokers");
        }
        ensure!(
            !events.iter().any(|event| matches!(event, Event::Restart | Event::Failover | Event::Ceiling)),
            "the events restart, failover and ceiling kill or add servers, so they cannot run with --context"
        );
        ensure!(self.credentials == CredentialKind::Issued, "with --context, --credentials must be issued");
        Ok(())
    }

    pub(super) fn events(&self) -> Vec<Event> {
        if !self.events.is_empty() {
            return self.events.clone();
        }
        let anywhere = [Event::First, Event::Steady, Event::Rest, Event::Outage, Event::Suspension];
        anywhere.into_iter().chain(self.context.is_none().then_some(Event::Restart)).collect()
    }

    pub(super) fn behavior(&self) -> Behavior {
        Behavior::Fleet { period_s: self.period_s, backoff_ms: self.backoff_ms }
    }

    pub(super) fn nodes(&self) -> usize {
        self.brokers.unwrap_or(self.devices.div_ceil(DEVICES_PER_NODE).max(2))
    }

    pub(super) fn timeout(&self) -> Duration {
        seconds(self.timeout_s)
    }
}

pub(super) fn seconds(count: u32) -> Duration {
    Duration::from_secs(count.into())
}

fn count(least: u64) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(least..=COUNT_MAX)
}
