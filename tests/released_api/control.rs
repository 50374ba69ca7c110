//! Configures, starts and stops a replica, and implements `Seal`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use revoq_control::{
    Args, Config, Error, ExtendedArgs, ExtendedConfig, Join, KeyEncryptionKey, Limits, NodeKind, Replica,
    Roster, Seal, SealError, ServerFiles, Timings, Verification, verify_archive,
};
use revoq_proto::secret::Secret;
use zeroize::Zeroizing;

struct CustomSeal(KeyEncryptionKey);

impl Seal for CustomSeal {
    fn seal(&self, plain: &[u8]) -> Result<Vec<u8>, SealError> {
        self.0.seal(plain)
    }

    fn open(&self, sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, SealError> {
        self.0.open(sealed).map_err(|_| SealError::Sealed)
    }
}

pub(crate) async fn run(address: SocketAddr) -> Result<(), Error> {
    let _: &dyn Seal = &CustomSeal(KeyEncryptionKey::generate()?);
    Config { timings: Timings::default(), limits: Limits::default(), ..Config::new("replica", "data") }
        .check()?;
    Config::load(&Args {
        config: None::<PathBuf>,
        name: None::<String>,
        data: None::<String>,
        listen: None::<String>,
        advertise: None::<String>,
        http_listen: None::<String>,
        revocation_listen: None::<String>,
        web_listen: None::<String>,
        web_certificate: None::<String>,
        web_key: None::<String>,
        console_hosts: None::<String>,
        cluster: None::<String>,
        replicas: None::<String>,
        restore: None::<String>,
        join_token: None::<String>,
        join_endpoints: None::<String>,
        log: None::<String>,
    })?;
    let replica = Replica::start(config(address)).await?;
    let _: (SocketAddr, PathBuf) = (replica.address(), replica.administrator_bundle_path());
    let _: String = replica.create_join_token(NodeKind::Broker, Some(1), Duration::ZERO).await?;
    if !replica.is_ready() {
        return Err(replica.stopped().await);
    }
    replica.shutdown().await;
    Ok(())
}

pub(crate) async fn run_with_archive(address: SocketAddr) -> Result<Replica, Error> {
    let _: [fn(&ExtendedArgs) -> _; 2] = [ExtendedConfig::load, ExtendedConfig::load_partial];
    let _: fn(&ExtendedArgs) -> [bool; 3] = |args| [args.check, args.drill, args.drop_later_denials];
    let mut config = ExtendedConfig::from(config(address));
    config.archive = None::<String>;
    config.archive_keep = 1_usize;
    config.archive_every = Duration::ZERO;
    config.journal_bytes = None::<u64>;
    config.drill = false;
    config.drop_later_denials = false;
    Replica::check(&config)?;
    let Verification { point: _, compared } = verify_archive("archive".as_ref(), &config.base).await?;
    let _: Result<String, String> = compared;
    Replica::start_extended(config).await
}

pub(crate) async fn stop_when_spare(address: SocketAddr) -> Result<(), Error> {
    let mut config = ExtendedConfig::from(config(address));
    config.quorum_wait = None::<Duration>;
    let replica = Replica::start_extended(config).await?;
    replica.wait_until_spare(None::<Duration>, None::<Duration>).await;
    replica.shutdown().await;
    Ok(())
}

fn config(address: SocketAddr) -> Config {
    Config {
        name: String::new(),
        data: PathBuf::new(),
        listen: address,
        advertise: None::<String>,
        http_listen: None::<SocketAddr>,
        revocation_listen: None::<SocketAddr>,
        web_listen: None::<SocketAddr>,
        web_files: Some(ServerFiles { certificate: PathBuf::new(), key: PathBuf::new() }),
        console_hosts: Vec::<String>::new(),
        cluster: None::<String>,
        settings: Vec::<(String, String)>::new(),
        replicas: None::<Roster>,
        secret: None::<Secret>,
        broker_secret: None::<Secret>,
        previous_secret: None::<Secret>,
        previous_broker_secret: None::<Secret>,
        restore_secret: None::<Secret>,
        restore: None::<PathBuf>,
        join: Some(Join { token: String::new(), endpoints: Vec::new() }),
        timings: Timings {
            heartbeat: Duration::ZERO,
            election_min: Duration::ZERO,
            election_max: Duration::ZERO,
            compare: Duration::ZERO,
            handshake_timeout: Duration::ZERO,
            drain: Duration::ZERO,
            broker_wait: None::<Duration>,
        },
        limits: Limits {
            connections: 1_usize,
            handshakes: 1_usize,
            revocation_requests: 1_usize,
            memory: None::<usize>,
            log_bytes: None::<u64>,
            snapshot_logs: 1_u64,
            changes_kept: 1_u64,
            changes_in_memory: 1_usize,
        },
    }
}
