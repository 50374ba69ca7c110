//! `haproxy` and `nginx`, with the configurations of the manual.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use revoq_tests::mqtt::MqttTestClient;
use revoq_tests::process::{OutputFollower, run_with};
use revoq_tests::scram::set_password;
use revoq_tests::{InProcessTestCluster, until};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::Command;

use super::{ConfiguredBroker, TIMEOUT, node_script, private_address};

const MANUAL: &str = include_str!("../../../docs/operations/proxies.md");

/// Returns the code block of the manual that contains `text`.
fn block(text: &str) -> Result<&'static str> {
    let block = MANUAL.split("```").skip(1).step_by(2).find(|block| block.contains(text));
    Ok(block.and_then(|block| block.split_once('\n')).with_context(|| format!("no block has {text:?}"))?.1)
}

async fn documented_broker(client_certificate: &str) -> Result<ConfiguredBroker> {
    ConfiguredBroker::start(client_certificate, &block("[[listener]]")?.replace("10.0.0.5", "127.0.0.1"))
        .await
}

/// Both broker nodes of the manual become `broker`.
fn with_broker(config: &str, broker: &ConfiguredBroker) -> String {
    let node = broker.address.to_string();
    config.replace("10.0.0.11", &node).replace("10.0.0.12", &node)
}

/// A proxy process, which is killed on drop.
struct Proxy {
    _process: OutputFollower,
    address: Ipv4Addr,
}

impl Proxy {
    async fn haproxy(broker: &ConfiguredBroker, config: &str) -> Result<Proxy> {
        let config = with_broker(config, broker);
        Proxy::start(&broker.files, Command::new("haproxy").args(["-db", "-f"]), &config, 8883).await
    }

    async fn nginx(broker: &ConfiguredBroker, config: &str, port: u16) -> Result<Proxy> {
        Proxy::nginx_in(&broker.files, &with_broker(config, broker), port).await
    }

    /// Runs nginx as one process that writes only to the test's directory.
    async fn nginx_in(directory: &Path, config: &str, port: u16) -> Result<Proxy> {
        let files = directory.display();
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|name| format!("{name}_temp_path {files};"));
        let config = config.replace("http {", &format!("http {{ access_log off; {}", paths.join(" ")));
        let module = revoq_tests::process::system_library("nginx/modules/ngx_stream_module.so")?;
        let config = format!(
            "load_module {module:?}; daemon off; master_process off; pid {files}/nginx.pid; \
             events {{}} {}",
            config
                .replace("/etc/nginx/server.pem", &format!("{files}/chain.pem"))
                .replace("/etc/nginx/server.key", &format!("{files}/key.pem"))
        );
        Proxy::start(directory, Command::new("nginx").args(["-e", "stderr", "-c"]), &config, port).await
    }

    async fn start(directory: &Path, command: &mut Command, config: &str, port: u16) -> Result<Proxy> {
        let address = private_address();
        let file = directory.join(format!("proxy-{address}.conf"));
        std::fs::write(&file, config.replace("0.0.0.0", &address.to_string()))?;
        let proxy = Proxy { _process: OutputFollower::start(command.arg(file))?, address };
        until("the proxy listens", TIMEOUT, || async { Ok(TcpStream::connect(proxy.at(port)).await.ok()) })
            .await?;
        Ok(proxy)
    }

    fn at(&self, port: u16) -> SocketAddr {
        (self.address, port).into()
    }
}

async fn expect_session_from(broker: &ConfiguredBroker, address: &str) -> Result<()> {
    until(&format!("a session from {address}"), TIMEOUT, || async {
        let sessions = broker.lab.revoqctl_ok(&["session", "list", "--output", "json"]).await?;
        Ok(sessions.contains(&format!("\"{address}:")).then_some(()))
    })
    .await
    .with_context(|| broker.log())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tcp_proxies_pass_on_the_certificate_and_the_address() -> Result<()> {
    let broker = documented_broker("required").await?;
    let haproxy = Proxy::haproxy(&broker, block("frontend")?).await?;
    let nginx = Proxy::nginx(&broker, block("stream {\n    upstream brokers")?, 8883).await?;
    for (proxy, source) in [(haproxy, "127.0.0.7"), (nginx, "127.0.0.8")] {
        let mut client = broker.mosquitto("mosquitto_sub", proxy.at(8883));
        let _client = OutputFollower::start(client.args(["-t", "t", "-A", source]))?;
        expect_session_from(&broker, source).await?;
    }
    broker.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nginx_passes_on_an_ipv6_client_to_an_ipv4_listener() -> Result<()> {
    let broker = documented_broker("optional").await?;
    let chained = "listen 0.0.0.0:8883 proxy_protocol; set_real_ip_from 127.0.0.0/8;";
    let config = block("stream {\n    upstream brokers")?.replace("listen 0.0.0.0:8883;", chained);
    let nginx = Proxy::nginx(&broker, &config, 8883).await?;
    let mut balancer = TcpStream::connect(nginx.at(8883)).await?;
    balancer.write_all(b"PROXY TCP6 ::1 ::1 4711 8883\r\n").await?;
    let tls = tokio_rustls::TlsConnector::from(broker.lab.tls(Some(&broker.lab.issue("far").await?.leaf))?);
    let connect = revoq_mqtt::Connect::new(revoq_mqtt::Version::V5, "far".parse()?);
    let client =
        MqttTestClient::connect_over(tls.connect(ServerName::try_from("localhost")?, balancer), connect)
            .await?;
    ensure!(client.is_ok(), "{}", broker.log());
    expect_session_from(&broker, "[::1]").await?;
    broker.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_passwords_behind_nginx_do_not_lock_out_another_client() -> Result<()> {
    let broker = documented_broker("optional").await?;
    set_password(&broker.lab, "site", "site", "pencil").await?;
    let nginx = Proxy::nginx(&broker, block("http {")?, 8084).await?;
    let log_in = async |source: &str, passwords: Vec<String>| {
        let mut command = node_script("login.js")?;
        command.args([&format!("wss://{}/mqtt", nginx.at(8084)), "--version", "5", source, "site"]);
        anyhow::Ok(run_with(command.args(passwords)).await?.out)
    };
    let guesses = log_in("127.0.0.7", (0..20).map(|guess| format!("guess-{guess}")).collect()).await?;
    ensure!(guesses.starts_with("134\n") && guesses.contains("151\n"), "{guesses}\n{}", broker.log());
    // A repeated refusal has only the latest address.
    let refused = broker.refused().await?;
    ensure!(refused.contains("127.0.0.7") && !refused.contains("192.0.2.66"), "{refused}");
    ensure!(log_in("127.0.0.8", vec!["wrong".into(), "pencil".into()]).await? == "134\n0\n");
    let refused = broker.refused().await?;
    ensure!(refused.contains("127.0.0.8") && !refused.contains("192.0.2.66"), "{refused}");

    // Without the proxy, the headers are the client's own.
    let mut direct = node_script("login.js")?;
    run_with(direct.args([&format!("ws://{}/mqtt", broker.at(8083)), "127.0.0.9", "site", "wrong"])).await?;
    let refused = broker.refused().await?;
    ensure!(refused.contains("127.0.0.9") && !refused.contains("192.0.2.66"), "{refused}");
    broker.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disagreement_about_the_proxy_protocol_is_named() -> Result<()> {
    let documented = block("frontend")?;
    let broker = documented_broker("required").await?;
    let proxy = Proxy::haproxy(&broker, &documented.replace(" send-proxy-v2", "")).await?;
    run_with(broker.mosquitto("mosquitto_pub", proxy.at(8883)).args(["-t", "t", "-n"])).await?;
    broker.expect_refused("no PROXY header").await?;
    for (listener, version) in [("tls", "send-proxy-v2"), ("tcp", "send-proxy"), ("ws", "send-proxy-v2")] {
        let config =
            format!("tls_listen = 'off'\n[[listener]]\nkind = '{listener}'\nlisten = '0.0.0.0:8883'");
        let broker = ConfiguredBroker::start("required", &config).await?;
        let proxy = Proxy::haproxy(&broker, &documented.replace("send-proxy-v2", version)).await?;
        run_with(broker.mosquitto("mosquitto_pub", proxy.at(8883)).args(["-t", "t", "-n"])).await?;
        broker.expect_refused("unexpected PROXY header").await?;
        broker.stop().await?;
    }
    broker.stop().await
}

/// `inter` is also the timeout of a check, so it is long, and each check runs once at the start.
const HEALTH_CHECKS: &str = "
global
    max-spread-checks 1ms
backend checks
    default-server check inter 1h
    server tcp 10.0.0.11:8884
    server proxied 10.0.0.11:8883 check-send-proxy
    server unproxied 10.0.0.11:8883
    server tls 10.0.0.11:8884 check-ssl verify none
    server proxied-tls 10.0.0.11:8883 send-proxy-v2 check-ssl verify none
    server plain 10.0.0.11:1883
backend hello
    option ssl-hello-chk
    server hello 10.0.0.11:8884 check inter 1h
backend http
    option httpchk GET /
    server http 10.0.0.11:8083 check inter 1h
";
const TLS_12_CHECK: &str = "
backend old
    server old 10.0.0.11:8884 check inter 1h check-ssl verify none ssl-max-ver TLSv1.2
";

/// Counts the servers of `backends` that have responded to a check, according to the proxy's statistics.
async fn completed_checks(socket: &Path, backends: &str) -> Result<usize> {
    let Ok(mut stream) = tokio::net::UnixStream::connect(socket).await else { return Ok(0) };
    let mut table = String::new();
    stream.write_all(b"show stat\n").await?;
    stream.read_to_string(&mut table).await?;
    let is_complete = |row: &&str| {
        let mut fields = row.split(',');
        fields.next().is_some_and(|name| backends.contains(&format!("backend {name}\n")))
            && fields.any(|status| ["L4OK", "L6OK", "L7OK", "L7STS"].contains(&status))
    };
    Ok(table.lines().filter(is_complete).count())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_checks_are_not_reported() -> Result<()> {
    let config = block("[[listener]]")?
        .replace("tls_listen = \"off\"", "tls_listen = '0.0.0.0:8884'\ntcp_listen = '0.0.0.0:1883'");
    for client_certificate in ["required", "optional", "off"] {
        let broker = ConfiguredBroker::start(client_certificate, &config).await?;
        let old = if client_certificate == "required" { "" } else { TLS_12_CHECK };
        let backends = format!("{HEALTH_CHECKS}{old}");
        let directory = tempfile::tempdir()?;
        let socket = directory.path().join("stats");
        let stats = format!("global\n    stats socket {}\n", socket.display());
        let _proxy = Proxy::haproxy(&broker, &format!("{}{backends}{stats}", block("frontend")?)).await?;
        until("every check completes", TIMEOUT, || async {
            Ok((completed_checks(&socket, &backends).await? == backends.matches(" server ").count())
                .then_some(()))
        })
        .await?;
        let count = |metrics: &str, result: &str| {
            let series = format!("revoq_broker_handshakes_total{{result=\"{result}\"}} ");
            metrics.lines().find_map(|line| line.strip_prefix(&series)?.parse::<u64>().ok())
        };
        let metrics = until("the broker counts the checks", TIMEOUT, || async {
            let (_, metrics) = broker.page("/metrics").await?;
            Ok(["no_websocket", "health_check"]
                .iter()
                .all(|result| count(&metrics, result) > Some(0))
                .then_some(metrics))
        })
        .await?;
        for result in ["failed", "timed_out", "no_proxy_header"] {
            ensure!(count(&metrics, result) == Some(0), "{result}: {}", broker.log());
        }
        ensure!(!broker.refused().await?.contains("127."), "{}", broker.log());
        broker.stop().await?;
    }
    Ok(())
}

const CONSOLE: &str = "https://revoq.example.com";

/// The console behind nginx, with curl as a signed-in browser.
struct ProxiedConsole {
    lab: InProcessTestCluster,
    nginx: Proxy,
}

impl ProxiedConsole {
    async fn start() -> Result<ProxiedConsole> {
        let hosts = block("console_hosts")?.lines().find(|line| line.starts_with("console_hosts"));
        let lab =
            InProcessTestCluster::open_with_control(tempfile::tempdir()?, 1, 1, hosts.context("no hosts")?)
                .await?;
        lab.create_authority("factory").await?;
        let files = lab.write_pem(&lab.issue("pump").await?)?;
        let server = block("listen 0.0.0.0:443")?.replace(":443", ":8443");
        let server = server.replace("127.0.0.1:9442", &lab.rest(0)?.to_string());
        let nginx = Proxy::nginx_in(&files, &format!("http {{ {server} }}"), 8443).await?;
        let link = lab.revoqctl_ok(&["console"]).await?;
        let secret =
            link.trim().strip_prefix(&format!("{CONSOLE}:443/sign-in#")).with_context(|| link.clone())?;
        let console = ProxiedConsole { lab, nginx };
        let status = console.post("/sign-in", &format!("link={secret}"), CONSOLE, "same-origin").await?;
        ensure!(status == "303", "signing in: {status}");
        Ok(console)
    }

    /// Connects to nginx, whatever the host name resolves to.
    fn curl(&self, path: &str) -> Command {
        let mut curl = Command::new("curl");
        let jar = self.lab.directory().join("cookies");
        curl.args([
            "-sSN",
            "--insecure",
            "--noproxy",
            "*",
            "--connect-to",
            &format!("::{}", self.nginx.at(8443)),
        ]);
        curl.arg("-b").arg(&jar).arg("-c").arg(&jar).arg(format!("{CONSOLE}{path}"));
        curl
    }

    /// Returns the status. curl omits a header whose value is empty.
    async fn post(&self, path: &str, form: &str, origin: &str, site: &str) -> Result<String> {
        let mut curl = self.curl(path);
        curl.args(["-H", &format!("origin:{origin}"), "-H", &format!("sec-fetch-site:{site}")]);
        curl.args(["--data-urlencode", form, "-w", "%{http_code}", "-o"])
            .arg(self.lab.directory().join("page"));
        Ok(run_with(&mut curl).await?.out)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_console_behind_nginx_accepts_only_its_own_forms() -> Result<()> {
    let console = ProxiedConsole::start().await?;
    for (origin, site, expected) in [
        (CONSOLE, "same-origin", "303"),
        (CONSOLE, "", "303"),
        ("https://localhost:8443", "same-origin", "303"),
        ("https://localhost:8443", "same-site", "403"),
        ("https://localhost:8443", "", "403"),
        ("https://revoq.example.com:8443", "same-site", "403"),
        ("https://revoq.example.com:8443", "", "403"),
        ("http://revoq.example.com", "", "403"),
        ("https://other.example.com", "same-origin", "403"),
        ("https://other.example.com", "", "403"),
        (CONSOLE, "cross-site", "403"),
        ("null", "same-origin", "403"),
        ("", "", "403"),
    ] {
        let path = "/change?transition=suspend&kind=device&tenant=default&name=pump";
        let status = console.post(path, "comment=test", origin, site).await?;
        ensure!(status == expected, "from {origin:?} and {site:?}: {status}");
    }
    console.lab.cluster.shutdown().await;
    Ok(())
}

/// The heartbeats and the REST API's events are too small to fill a buffer of nginx within the timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn event_streams_pass_nginx_with_default_buffering() -> Result<()> {
    let console = ProxiedConsole::start().await?;
    let lab = &console.lab;
    lab.set("message_access", "allow").await?;
    let token = lab.revoqctl_ok(&["api-token", "create", "ci", "--role", "auditor"]).await?;
    let mut rest = console.curl("/api/v1/events");
    let mut events = OutputFollower::start(rest.args(["--include", "--oauth2-bearer", token.trim()]))?;
    let mut chart = OutputFollower::start(&mut console.curl("/live/values/default/pump"))?;
    let mut page = OutputFollower::start(&mut console.curl("/live/devices/default/pump"))?;
    events.wait_for_line("text/event-stream", TIMEOUT).await?;
    page.wait_for_line("event: part", TIMEOUT).await?;
    page.wait_for_line("event: heartbeat", TIMEOUT).await?;
    chart.wait_for_line("event: heartbeat", TIMEOUT).await?;
    lab.revoqctl_ok(&["device", "suspend", "pump"]).await?;
    page.wait_for_line("the device is suspended", TIMEOUT).await?;
    events.wait_for_line("event: change", TIMEOUT).await?;
    drop((events, chart, page));
    console.lab.cluster.shutdown().await;
    Ok(())
}
