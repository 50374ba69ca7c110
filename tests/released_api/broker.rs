//! Configures, starts and stops a broker node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use revoq_broker::{
    Broker, CommandLine, Config, Drain, Error, ExtendedConfig, IdentityFiles, Limits, Listener, ListenerKind,
    LoginMode, NotReady, Passphrase, TopicToken, TrustedProxies,
};
use revoq_proto::secret::Secret;

pub(crate) async fn run(address: SocketAddr) -> Result<(), Error> {
    Config::from_command_line(["revoq-broker"])?.check()?;
    let CommandLine { config: loaded, check, .. } = CommandLine::load(std::env::args_os())?;
    if check {
        return Broker::check(&loaded);
    }
    let broker = Broker::start(config(address)).await?;
    let _: Result<(), NotReady> = broker.wait_ready(Duration::ZERO).await;
    let _: (&[(ListenerKind, SocketAddr)], u64) = (broker.addresses(), broker.node_id());
    broker.leave().await;
    broker.shutdown().await;
    Ok(())
}

pub(crate) async fn run_extended(address: SocketAddr) -> Result<Broker, Error> {
    let CommandLine { extended: loaded, .. } = CommandLine::load(std::env::args_os())?;
    let _: [&Config; 3] = [&loaded, &loaded.base, &ExtendedConfig::default()];
    let mut config = ExtendedConfig::from(config(address));
    config.read("broker.toml".as_ref())?;
    config.name = String::new();
    config.listener_record_sizes = BTreeMap::<usize, Option<usize>>::new();
    Broker::check_extended(&config)?;
    Broker::start_extended(config).await
}

fn config(address: SocketAddr) -> Config {
    let listener = Listener {
        kind: ListenerKind::Tls,
        address,
        path: None::<String>,
        origins: None::<Vec<String>>,
        proxy_protocol: None::<bool>,
        multi_stream: None::<bool>,
        topic_token: None::<TopicToken>,
        topic_token_required: false,
        request_certificate: None::<bool>,
        trusted_proxies: None::<TrustedProxies>,
        tenant: "default".parse().ok(),
        require_certificate: false,
        login: LoginMode::Optional,
    };
    let identity = IdentityFiles { node: 1, certificate: "".into(), key: "".into(), authority: "".into() };
    Config {
        name: String::new(),
        control_plane: Vec::<String>::new(),
        join_token: None::<String>,
        join_secret: None::<Secret>,
        identity: Some(identity),
        runtime_directory: None::<PathBuf>,
        tls_listen: Vec::<SocketAddr>::new(),
        tcp_listen: Vec::<SocketAddr>::new(),
        ws_listen: Vec::<SocketAddr>::new(),
        wss_listen: Vec::<SocketAddr>::new(),
        quic_listen: Vec::<SocketAddr>::new(),
        est_listen: None::<SocketAddr>,
        est_wrap_lines: false,
        quic_multi_stream: false,
        limits_by_memory: false,
        listeners: vec![listener],
        ws_path: String::new(),
        ws_origins: Vec::<String>::new(),
        trusted_proxies: TrustedProxies::default(),
        wss_request_certificate: false,
        proxy_protocol: false,
        http_listen: None::<SocketAddr>,
        tls_certificate: Vec::<PathBuf>::new(),
        tls_key: Vec::<PathBuf>::new(),
        tls_passphrase: None::<Passphrase>,
        tls_names: Vec::<String>::new(),
        tls_record_size_max: None::<usize>,
        mesh_listen: None::<SocketAddr>,
        advertise: None::<String>,
        sys_interval: None::<Duration>,
        shared_strategy: Config::default().shared_strategy,
        worker_threads: None::<usize>,
        drain: Drain { delay: Duration::ZERO, duration: Duration::ZERO },
        limits: limits(),
    }
}

fn limits() -> Limits {
    Limits {
        connections_max: 1_usize,
        connections_per_address_max: 1_usize,
        connect_rate_max: None::<u32>,
        connect_rate_per_address_max: None::<u32>,
        handshakes_max: 1_usize,
        handshake_timeout: Duration::ZERO,
        connect_timeout: Duration::ZERO,
        packet_size_max: 1_u32,
        mailbox_messages_max: 1_usize,
        mailbox_bytes_max: 1_usize,
        outbound_bytes_max: 1_usize,
        quic_streams_max: 1_u32,
        sessions_away_max: 1_usize,
        session: Limits::default().session,
        queued_bytes_max: 1_usize,
        retained_messages_max: 1_usize,
        retained_bytes_max: 1_usize,
        mesh_queue_bytes_max: 1_usize,
        lookups_max: 1_usize,
        lookups_cached_max: 1_usize,
        identities_cached_max: 1_usize,
        hashing_bytes_max: 1_usize,
    }
}
