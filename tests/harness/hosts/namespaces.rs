//! Hosts as network namespaces on one switch, which is a bridge in its own namespace.
//!
//! The network number n determines the subnet 10.77.n.0/24 and the test's interface `revoq<n>`. The
//! namespaces are named `revoq-<pid>-<n>-<host>`, where `<pid>` is the test's PID. The interface is created
//! first, so if two tests pick the same number, one test fails at that step and tries the next number.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::sync::Mutex;

use super::{LinkDirection, PacketLossMap, TOTAL_LOSS, TestClusterHost};

const PREFIX: &str = "revoq-";
const SWITCH: &str = "switch";
/// The last byte of the test's own address; hosts have 1, 2, ….
const TEST_HOST_OCTET: u8 = 254;
const HOSTS_MAX: usize = 100;
const NETWORKS_MAX: u32 = 250;

const CHAINS: &str = "table inet faults {
  chain in { type filter hook input priority filter; }
  chain out { type filter hook output priority filter; }
}
";

/// The namespaces of one test cluster, removed on drop.
pub(super) struct NetworkNamespaces {
    network: u8,
    hosts: Vec<TestClusterHost>,
    /// The rules in force on each host.
    rules: Mutex<BTreeMap<TestClusterHost, String>>,
}

impl NetworkNamespaces {
    /// Creates the namespaces. Fails if the privileges or tools are missing.
    pub(super) async fn start(hosts: &[TestClusterHost]) -> Result<NetworkNamespaces> {
        ensure!(hosts.len() <= HOSTS_MAX, "{} hosts exceed the limit of {HOSTS_MAX}", hosts.len());
        ensure!(rustix::process::geteuid().is_root(), "creating namespaces requires root");
        remove_leftovers().await?;
        let namespaces = NetworkNamespaces {
            network: reserve_network_number().await?,
            hosts: hosts.to_owned(),
            rules: Mutex::default(),
        };
        namespaces.build().await?;
        Ok(namespaces)
    }

    async fn build(&self) -> Result<()> {
        let own = interface(self.network);
        let switch = self.name(SWITCH);
        let mut add = format!("netns add {switch}\n");
        for host in &self.hosts {
            writeln!(add, "netns add {}", self.name(host))?;
        }
        writeln!(add, "link set {own}p netns {switch} name uplink")?;
        writeln!(add, "addr add {}/24 dev {own}\nlink set {own} up", self.address(TestClusterHost::Test))?;
        run_with_input("ip", &["-batch", "-"], &add).await?;
        let mut ports = String::from("link add name br0 type bridge\nlink set br0 up\n");
        ports.push_str("link set uplink master br0 up\n");
        for (n, host) in self.hosts.iter().enumerate() {
            writeln!(ports, "link add name port{n} type veth peer name eth0 netns {}", self.name(host))?;
            writeln!(ports, "link set port{n} master br0 up")?;
        }
        run_with_input("ip", &["-n", &switch, "-batch", "-"], &ports).await?;
        for host in &self.hosts {
            let name = self.name(host);
            let up =
                format!("addr add {}/24 dev eth0\nlink set eth0 up\nlink set lo up\n", self.address(*host));
            run_with_input("ip", &["-n", &name, "-batch", "-"], &up).await?;
            run_with_input("ip", &["netns", "exec", &name, "nft", "-f", "-"], CHAINS).await?;
        }
        Ok(())
    }

    fn name(&self, of: impl std::fmt::Display) -> String {
        format!("{PREFIX}{}-{}-{of}", std::process::id(), self.network)
    }

    pub(super) fn address(&self, host: TestClusterHost) -> Ipv4Addr {
        let place = self.hosts.iter().position(|other| *other == host);
        let last = place.and_then(|place| u8::try_from(place + 1).ok()).unwrap_or(TEST_HOST_OCTET);
        Ipv4Addr::new(10, 77, self.network, last)
    }

    pub(super) fn command(&self, host: TestClusterHost, program: &OsStr) -> Command {
        if host == TestClusterHost::Test {
            return Command::new(program);
        }
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name(host)]).arg(program);
        command
    }

    /// Replaces the active faults with `faults`.
    pub(super) async fn apply(&self, faults: &PacketLossMap) -> Result<()> {
        let mut rules = self.rules.lock().await;
        for host in &self.hosts {
            let wanted = self.rules(*host, faults);
            let known = rules.get(host).map_or("", String::as_str);
            if known != wanted {
                let text = format!("flush chain inet faults in\nflush chain inet faults out\n{wanted}");
                let name = self.name(host);
                run_with_input("ip", &["netns", "exec", &name, "nft", "-f", "-"], &text).await?;
                rules.insert(*host, wanted);
            }
        }
        Ok(())
    }

    /// Packets are dropped at the receiver. The test's host has no rules, so packets to it are dropped at the
    /// sender.
    fn rules(&self, host: TestClusterHost, faults: &PacketLossMap) -> String {
        let mut rules = String::new();
        for (LinkDirection { from, to }, percent) in faults {
            let way = match (*from, *to) {
                (from, to) if to == host => format!("in ip saddr {}", self.address(from)),
                (from, TestClusterHost::Test) if from == host => {
                    format!("out ip daddr {}", self.address(TestClusterHost::Test))
                }
                _ => continue,
            };
            // nft rejects a comparison that is always true.
            let share = match *percent {
                TOTAL_LOSS => String::new(),
                percent => format!("numgen random mod {TOTAL_LOSS} < {percent} "),
            };
            rules.push_str(&format!("add rule inet faults {way} {share}drop\n"));
        }
        rules
    }
}

impl Drop for NetworkNamespaces {
    fn drop(&mut self) {
        // Delete the interface first. Deleting the switch also frees its name, which another test may take.
        run_and_forget(&["link", "del", &interface(self.network)]);
        let mut names = vec![self.name(SWITCH)];
        names.extend(self.hosts.iter().map(|host| self.name(host)));
        for name in names {
            run_and_forget(&["netns", "del", &name]);
        }
    }
}

fn interface(network: u8) -> String {
    format!("revoq{network}")
}

/// Reserves the first free network number by creating its interface.
async fn reserve_network_number() -> Result<u8> {
    let start = std::process::id();
    for offset in 0..NETWORKS_MAX {
        let network = u8::try_from((start + offset) % NETWORKS_MAX + 1).expect("at most 250");
        let own = interface(network);
        let peer = format!("{own}p");
        let add = ["link", "add", "name", &own, "type", "veth", "peer", "name", &peer];
        match run_with_input("ip", &add, "").await {
            Ok(_) => return Ok(network),
            Err(error) if format!("{error:#}").contains("File exists") => {}
            Err(error) => return Err(error),
        }
    }
    bail!("all {NETWORKS_MAX} network numbers are in use: see `ip link`")
}

/// Removes the namespaces of killed tests, and any processes still running in them.
async fn remove_leftovers() -> Result<()> {
    let list = run_with_input("ip", &["netns", "list"], "").await?;
    for name in list.lines().filter_map(|line| line.split(' ').next()) {
        let Some(pid) = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next()) else { continue };
        if pid.parse::<u32>().is_err() || Path::new("/proc").join(pid).exists() {
            continue;
        }
        // Another test may be cleaning up concurrently, so ignore anything that is already gone.
        let inside = run_with_input("ip", &["netns", "pids", name], "").await.unwrap_or_default();
        for pid in inside.lines().filter_map(|pid| rustix::process::Pid::from_raw(pid.parse().ok()?)) {
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
        run_and_forget(&["netns", "del", name]);
    }
    Ok(())
}

/// Runs a program with `input` and returns its standard output. An error includes its standard error.
async fn run_with_input(program: &str, arguments: &[&str], input: &str) -> Result<String> {
    let shown = || format!("{program} {}", arguments.join(" "));
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn().with_context(shown)?;
    let mut stdin = child.stdin.take().context("standard input is not piped")?;
    // A program that exits without reading its input reports the reason on standard error.
    let _ = stdin.write_all(input.as_bytes()).await;
    drop(stdin);
    let output = child.wait_with_output().await.with_context(shown)?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        bail!("{}: {}: {}\n{input}", shown(), output.status, error.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs `ip` and ignores failure, because the object may already be gone.
fn run_and_forget(arguments: &[&str]) {
    let mut command = std::process::Command::new("ip");
    let _ = command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
}
