//! Generates mosquitto installations, and runs mosquitto or `revoq-broker` on them.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};
use rcgen::{RevocationReason, SanType};
use revoq_broker::ListenerKind;
use revoq_credentials::pem;
use revoq_proto::v1;
use revoq_proto::v1::cluster_client::ClusterClient;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::{binary, run};
use revoq_tests::{InProcessTestCluster, LeafCertificate, until};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

pub(super) const USERS: [&str; 6] = ["ann", "bob", "Jörg M", "a/b", "a+b", "$s"];
/// Every client may use this topic. No generated rule matches it.
pub(super) const MARKER: &str = "$marker";
const REVOKED_SERIAL: u64 = 66;

const SERVER: &str = "certfile server.pem\nkeyfile server.key";
const CLIENTS: &str = "cafile ca.pem\ncapath cas\ncrlfile crl.pem\nrequire_certificate true";
/// The kind and the directives of each listener.
pub(super) const LISTENERS: [(ListenerKind, &[&str]); 5] = [
    (ListenerKind::Tcp, &["password_file passwd\nallow_anonymous true\nmax_qos 1"]),
    (ListenerKind::WebSocket, &["password_file passwd\nprotocol websockets\nsocket_domain ipv4"]),
    (ListenerKind::Tls, &[SERVER, "password_file passwd"]),
    (ListenerKind::Tls, &[SERVER, CLIENTS, "use_identity_as_username true"]),
    (ListenerKind::Tls, &[SERVER, CLIENTS, "password_file passwd"]),
];

/// The address of a listener. Each test process has its own loopback address, so that both brokers can use
/// the same fixed ports.
pub(super) fn address(listener: usize) -> SocketAddr {
    let ip = Ipv4Addr::from_bits(0x7f40_0000 | std::process::id());
    (ip, 21_883 + u16::try_from(listener).expect("a few")).into()
}

/// A directory with `mosquitto.conf`.
pub(super) struct Installation {
    directory: PathBuf,
    pub(super) root: ExternalAuthority,
}

impl Installation {
    pub(super) fn new(lab: &InProcessTestCluster) -> Result<Installation> {
        let directory = lab.directory().join("config");
        for name in ["conf.d", "cas"] {
            std::fs::create_dir_all(directory.join(name))?;
        }
        Ok(Installation { directory, root: ExternalAuthority::root("root")? })
    }

    pub(super) fn write(&self, name: &str, content: &str) -> Result<()> {
        Ok(std::fs::write(self.directory.join(name), content)?)
    }

    /// Writes a password file from `username:password` lines.
    pub(super) async fn write_passwords(&self, lines: &[String]) -> Result<()> {
        self.write("passwd", &(lines.join("\n") + "\n"))?;
        let done = run("mosquitto_passwd", [PathBuf::from("-U"), self.directory.join("passwd")]).await?;
        ensure!(done.code == 0, "{done:?}");
        Ok(())
    }

    /// Writes [`LISTENERS`] in the layout of Debian's package.
    pub(super) fn write_listeners(&self) -> Result<()> {
        let main = "per_listener_settings true\nuser root\nlog_type error\nset_tcp_nodelay true\n\
                    check_retain_source false\nmax_packet_size 65536\nmax_inflight_messages 200\nsys_interval 0\n\
                    max_keepalive 600\npersistent_client_expiration 2m\ninclude_dir conf.d\n";
        self.write("mosquitto.conf", main)?;
        for (n, (_, lines)) in LISTENERS.iter().enumerate() {
            let at = address(n);
            let lines = lines.join("\n");
            let text =
                format!("listener {} {}\nacl_file acl\nmax_connections 500\n{lines}\n", at.port(), at.ip());
            self.write(&format!("conf.d/{n}.conf"), &text)?;
        }
        Ok(())
    }

    /// Writes the TLS files, and returns client certificates with their common names.
    pub(super) async fn write_certificates(&self) -> Result<Vec<(&'static str, LeafCertificate)>> {
        let root = &self.root;
        let name = SanType::DnsName("localhost".try_into()?);
        let server = root.leaf_with("server", |params| params.subject_alt_names.push(name))?;
        self.write("server.pem", &pem::encode_certificates(&server.chain))?;
        self.write("server.key", &pem::encode(pem::PRIVATE_KEY, server.key.secret_der()))?;
        let [hashed, unhashed, no_crl, expired] =
            ["hashed", "unhashed", "no CRL", "expired"].map(ExternalAuthority::root);
        let hashed = hashed?;
        let unhashed = unhashed?;
        let no_crl = no_crl?;
        let expired = expired?;
        let listed = root.intermediate("listed")?;
        let unlisted = root.intermediate("unlisted")?;
        self.write("ca.pem", &[&listed, root, &no_crl, &expired].map(ExternalAuthority::pem).concat())?;
        self.write("cas/hashed.pem", &hashed.pem())?;
        ensure!(run("openssl", [PathBuf::from("rehash"), self.directory.join("cas")]).await?.code == 0);
        self.write("cas/unhashed.pem", &unhashed.pem())?;
        let crls = [
            root.crl(1, [(REVOKED_SERIAL, RevocationReason::KeyCompromise)])?,
            hashed.crl(1, [])?,
            listed.crl(1, [])?,
            expired.crl_with(1, [], |params| params.next_update = rcgen::date_time_ymd(2021, 1, 1))?,
        ];
        self.write("crl.pem", &crls.map(|der| pem::encode("X509 CRL", &der)).concat())?;
        let leaves = [
            ("ann", root, 1),
            ("ann", &hashed, 1),
            ("bob", root, REVOKED_SERIAL),
            ("pump", &listed, 1),
            ("valve", root, 2),
            ("unhashed", &unhashed, 1),
            ("no-crl", &no_crl, 1),
            ("expired-crl", &expired, 1),
            ("unlisted", &unlisted, 1),
        ];
        let issue = |(name, by, serial): (&'static str, &ExternalAuthority, u64)| {
            let mut leaf = by.leaf(name, serial)?;
            leaf.chain.extend_from_slice(&by.chain[..by.chain.len() - 1]);
            Ok((name, leaf))
        };
        leaves.into_iter().map(issue).collect()
    }

    /// Writes the password and ACL files of a seed, and returns the ACL.
    pub(super) async fn write_access(&self, seed: u64) -> Result<String> {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut logins = vec!["ann:one".to_owned()];
        for user in &USERS[1..] {
            let password = pick(&mut random, &["one", "two"]);
            logins.extend(random.random_bool(0.85).then(|| format!("{user}:{password}")));
        }
        self.write_passwords(&logins).await?;
        let mut lines = Vec::new();
        for _ in 0..random.random_range(3..10) {
            lines.extend((0..random.random_range(1..6)).map(|_| rule(&mut random)));
            lines.push(format!("\nuser {}", pick(&mut random, &[&USERS[..], &["pump", "nobody"]].concat())));
        }
        let acl = format!("{}\npattern {MARKER}\nuser a+b\ntopic {MARKER}\n", lines.join("\n"));
        self.write("acl", &acl)?;
        Ok(acl)
    }

    pub(super) async fn start_mosquitto(&self, listeners: usize) -> Result<Child> {
        start(
            Command::new("mosquitto").args(["-c", "mosquitto.conf"]).current_dir(&self.directory),
            listeners,
        )
        .await
    }
}

fn pick(random: &mut ChaCha8Rng, options: &[&'static str]) -> &'static str {
    options[random.random_range(0..options.len())]
}

fn rule(random: &mut ChaCha8Rng) -> String {
    let kind = pick(random, &["topic", "topic", "pattern"]);
    let access = pick(random, &["read ", "write ", "readwrite  ", "", "", "deny "]);
    let filter = if random.random_bool(0.1) {
        "#".to_owned()
    } else {
        let first = pick(random, &["a", "a", "+", "+", "$s", "%u", "ann"]);
        format!(
            "{first}{}",
            pick(random, &["", "/#", "/#", "/+", "/b", "/%u", "/%u/#", "/%c", "/ann", "/x-%u", "/"])
        )
    };
    format!("{kind} {access}{filter}")
}

/// Starts a broker node with the file that the import wrote.
pub(super) async fn start_revoq(lab: &InProcessTestCluster, listeners: usize) -> Result<Child> {
    let request = v1::CreateJoinTokenRequest { kind: v1::NodeKind::Broker.into(), uses: 1, ttl_ms: 600_000 };
    let token = ClusterClient::new(lab.channel(0)?).create_join_token(request).await?.into_inner().token;
    let mut command = Command::new(binary("revoq-broker")?);
    command.args(["--config", "broker.toml", "--control-plane", &lab.replica(0).to_string()]);
    command.args(["--name", "imported", "--http-listen", "off", "--mesh-listen", "127.0.0.1:0"]);
    command.env("REVOQ_BROKER_JOIN_TOKEN", token).env("REVOQ_BROKER_LOG", "error");
    start(command.current_dir(lab.directory()), listeners).await
}

async fn start(command: &mut Command, listeners: usize) -> Result<Child> {
    let child = command.kill_on_drop(true).spawn()?;
    for n in 0..listeners {
        let connect = || async move { Ok(TcpStream::connect(address(n)).await.ok()) };
        until("the broker listens", Duration::from_secs(60), connect).await?;
    }
    Ok(child)
}
