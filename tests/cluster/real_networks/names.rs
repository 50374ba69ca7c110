//! Every kind of outbound connection, to host names that are slow to look up and have dead addresses.
//!
//! The test runs itself again in its own mount and network namespaces, where only loopback exists. The first
//! name server there is silent. The second gives every name a silent, a refusing and a working address.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use revoq_proto::context::Bundle;
use revoq_tests::access::{AUTHORITY, BrokerAddresses};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::fleet::{BROKER_SECRET, SECRET};
use revoq_tests::process::binary;
use revoq_tests::{ClusterAccess, until};
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, UdpSocket, lookup_host};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::outbound_allow::serve;
use crate::revoqctl::succeed;

const TEST: &str =
    "real_networks::names::connections_survive_a_dead_name_server_and_dead_addresses_with_namespaces";
/// Set inside the namespaces.
const IS_INSIDE: &str = "REVOQ_TEST_NAMES";
const TIMEOUT: Duration = Duration::from_secs(90);
/// Silent, refusing and working.
const ADDRESSES: [[u8; 4]; 3] = [[127, 0, 0, 2], [127, 0, 0, 3], [127, 0, 0, 1]];
/// The resolver keeps the order of the addresses only if each is its own source address.
const SETUP: &str = r"
ip link set lo up
ip address add 127.0.0.2/32 dev lo
ip address add 127.0.0.3/32 dev lo
nft 'add table ip names; add chain ip names input { type filter hook input priority 0; }'
nft 'add rule ip names input ip daddr { 127.0.0.2, 127.0.0.53 } drop'
printf 'nameserver 127.0.0.53\nnameserver 127.0.0.54\n' >resolv.conf
echo '127.0.0.1 localhost' >hosts
echo 'hosts: files dns' >nsswitch.conf
for file in resolv.conf hosts nsswitch.conf; do [ ! -e /etc/$file ] || mount --bind $file /etc/$file; done
[ ! -d /run/nscd ] || mount -t tmpfs none /run/nscd
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_survive_a_dead_name_server_and_dead_addresses_with_namespaces() -> Result<()> {
    let directory = TempDir::new()?;
    if std::env::var_os(IS_INSIDE).is_none() {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--net", "sh", "-ec", &format!("{SETUP} exec \"$@\""), "sh"]);
        command.arg(std::env::current_exe()?).args(["--exact", TEST, "--nocapture"]);
        let done = command.env(IS_INSIDE, "1").current_dir(&directory).kill_on_drop(true).output().await?;
        eprintln!("{}", String::from_utf8_lossy(&done.stderr));
        ensure!(String::from_utf8_lossy(&done.stdout).contains(" 1 passed"), "{}", done.status);
        return Ok(());
    }
    tokio::spawn(serve_names(UdpSocket::bind("127.0.0.54:53").await?));
    let storage = TcpListener::bind(loopback(9000)).await?;
    let _nodes = start_nodes(directory.path())?;
    let resolved: Vec<_> = lookup_host("any.revoq.test:1").await?.collect();
    ensure!(resolved == ADDRESSES.map(|address| SocketAddr::from((address, 1))), "{resolved:?}");
    let cluster = access(directory.path()).await?;
    let is_linked = || async { Ok(cluster.wait_linked().await.ok()) };
    until("the broker nodes are linked", TIMEOUT, is_linked).await?;
    cluster.create_authority(AUTHORITY).await?;
    cluster.open_tenant("default").await?;
    for (key, value) in
        [("sessions", "replicated"), ("message_access", "allow"), ("outbound_allow", "127.0.0.0/8")]
    {
        cluster.set(key, value).await?;
    }
    let endpoints = (1..=3).map(|n| format!(" --endpoint {}", replica_address(n))).collect::<String>();
    let status = format!("cluster status{endpoints}");
    tokio::try_join!(succeed(&cluster, &status), download(&cluster), forward(&cluster))?;
    timeout(TIMEOUT, first_byte(&storage)).await.context("no request reached S3")?.map(drop)
}

/// Answers each query for IPv4 addresses with [`ADDRESSES`], and any other with no record.
async fn serve_names(socket: UdpSocket) -> Result<()> {
    let mut query = [0; 512];
    loop {
        let (length, client) = socket.recv_from(&mut query).await?;
        let name_end = 12 + query[12..length].iter().position(|byte| *byte == 0).context("no name")?;
        let records = if query[name_end + 1..name_end + 3] == [0, 1] { &ADDRESSES[..] } else { &[] };
        let counts = [0, 1, 0, u8::try_from(records.len())?, 0, 0, 0, 0];
        let mut response = [&query[..2], &[0x81, 0x80], &counts, &query[12..name_end + 5]].concat();
        for address in records {
            // The name of the question, type A, class IN, a TTL of 0, and the length.
            response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4].iter().chain(address));
        }
        socket.send_to(&response, client).await?;
    }
}

fn replica_address(n: u16) -> String {
    format!("replica-{n}.revoq.test:{}", 7400 + n)
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Starts three replicas and two broker nodes, which know each other only by name.
fn start_nodes(directory: &Path) -> Result<Vec<Child>> {
    let start = |program: &str, arguments: String, variables: &[(&str, &str)]| -> Result<Child> {
        let mut command = Command::new(binary(program)?);
        command.args(arguments.split_whitespace()).envs(variables.iter().copied()).current_dir(directory);
        Ok(command.stdout(std::io::stderr()).kill_on_drop(true).spawn()?)
    };
    let roster = [1, 2, 3].map(|n| format!("replica-{n}={}", replica_address(n))).join(",");
    let replicas = (1..=3).map(|n| {
        let grpc = loopback(7400 + n);
        let http = loopback(7440 + n);
        let advertise = replica_address(n);
        let arguments =
            format!("--name replica-{n} --data replica-{n} --listen {grpc} --http-listen {http} --advertise {advertise}");
        let variables = [
            ("REVOQ_CONTROL_REPLICAS", &*roster),
            ("REVOQ_CONTROL_SECRET", SECRET),
            ("REVOQ_CONTROL_BROKER_SECRET", BROKER_SECRET),
            ("REVOQ_CONTROL_ARCHIVE", "s3://bucket/archive"),
            ("AWS_ENDPOINT", "http://s3.revoq.test:9000"),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_ACCESS_KEY_ID", "test"),
            ("AWS_SECRET_ACCESS_KEY", "test"),
        ];
        start("revoq-control", arguments, &variables)
    });
    let control_plane = [1, 2, 3].map(replica_address).join(",");
    let brokers = (1..=2).map(|n| {
        let tls = loopback(8880 + n);
        let http = loopback(7480 + n);
        let mesh = loopback(7490 + n);
        let arguments = format!(
            "--name broker-{n} --control-plane {control_plane} --tls-listen {tls} --http-listen {http} \
             --mesh-listen {mesh} --advertise broker-{n}.revoq.test --tls-names localhost"
        );
        start("revoq-broker", arguments, &[("REVOQ_BROKER_JOIN_SECRET", BROKER_SECRET)])
    });
    replicas.chain(brokers).collect()
}

/// Waits until all replicas are members, and returns an access that needs no lookups.
async fn access(directory: &Path) -> Result<ClusterAccess> {
    let is_member = |n| directory.join(format!("replica-{n}/node.toml")).exists();
    until("every replica is a member", TIMEOUT, || async { Ok((1..=3).all(is_member).then_some(())) })
        .await?;
    let mut bundle = Bundle::open(
        &fs::read_to_string(directory.join("replica-1/administrator.toml"))?,
        revoq_proto::secret::Secret::parse(SECRET).ok().as_slice(),
    )?;
    let replicas: Vec<_> = (1..=3).map(|n| loopback(7400 + n)).collect();
    bundle.endpoints = replicas.iter().map(ToString::to_string).collect();
    let path = directory.join("administrator.toml");
    fs::write(&path, bundle.to_toml())?;
    let broker = |n: u16| BrokerAddresses {
        tls: loopback(8880 + n),
        other_listeners: Vec::new(),
        http: loopback(7480 + n),
    };
    ClusterAccess::new(path, replicas, (1..=2).map(broker).collect(), directory)
}

/// Makes the replicas download a JWKS and a CRL. The commands fail if they cannot.
async fn download(cluster: &ClusterAccess) -> Result<()> {
    let root = ExternalAuthority::root("Plant")?;
    fs::write(cluster.directory().join("plant.pem"), root.pem())?;
    succeed(cluster, "authority trust plant --certificate plant.pem").await?;
    let url = serve(root.crl(1, [])?).await?.replace("127.0.0.1", "web.revoq.test");
    let lines = [
        format!("jwt trust idp --issuer {url} --audience mqtt --jwks-url {url}/jwks --timeout 3m"),
        format!("crl follow plant {url}/crl --timeout 3m"),
    ];
    try_join_all(lines.iter().map(|line| succeed(cluster, line))).await.map(drop)
}

/// Sends a message to a webhook and through a bridge.
async fn forward(cluster: &ClusterAccess) -> Result<()> {
    let receiver = TcpListener::bind(loopback(8080)).await?;
    let peer = TcpListener::bind(loopback(1883)).await?;
    tokio::try_join!(
        succeed(cluster, "webhook create hook --filter up --url http://web.revoq.test:8080 --timeout 3m"),
        succeed(cluster, "bridge create site --url mqtt://peer.revoq.test:1883 --out up --timeout 3m"),
    )?;
    let mut client = cluster.connect(0, &cluster.issue("pump").await?, "pump").await?;
    client.publish_acknowledged("up", "reading").await?;
    let both = async { tokio::try_join!(first_byte(&receiver), first_byte(&peer)) };
    // The starts of POST and CONNECT.
    ensure!(timeout(TIMEOUT, both).await?? == (b'P', 0x10));
    Ok(())
}

/// Skips connections that are closed without data.
async fn first_byte(listener: &TcpListener) -> Result<u8> {
    loop {
        if let Ok(byte) = listener.accept().await?.0.read_u8().await {
            return Ok(byte);
        }
    }
}
