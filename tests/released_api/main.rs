//! A program written against the Rust crates of release 0.6.0. CI compiles it, and nothing runs it.
//!
//! Its literals of closed structs name every field, so a new field breaks it. The crates can change in any
//! release, so if it no longer compiles, delete the part that fails. Do not extend it.

mod broker;
mod control;
mod mqtt;
mod proto;

use std::path::PathBuf;

use revoq_broker::{Broker, Listener, ListenerKind};
use revoq_control::{Replica, Verification};
use revoq_local::{
    BrokerAddresses, Cluster, ConfigFiles, Layout, Options, Ports, ReplicaAddresses, RestoreOptions,
};
use tonic::transport::Endpoint;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let address = revoq_local::reserve_address()?;
    mqtt::round_trip()?;
    proto::identify(address.ip());
    proto::use_constants_and_conversions()?;
    control::run(address).await?;
    control::run_with_archive(address).await?;
    control::stop_when_spare(address).await?;
    broker::run(address).await?;
    broker::run_extended(address).await?;

    let options = Options {
        data: PathBuf::new(),
        replicas: 1,
        brokers: 1,
        ports: Ports::Free,
        tcp: true,
        listeners: vec![Listener::new(ListenerKind::Quic, address)],
        config_files: ConfigFiles { broker: None, control: None },
    };
    let _: Verification = options.verify_archive("archive".as_ref()).await?;
    let _: Cluster =
        Cluster::start_control_plane_with_archive(options.clone(), None::<PathBuf>, None::<String>).await?;
    let mut restore = RestoreOptions::default();
    restore.drill = true;
    restore.drop_later_denials = true;
    let _: Cluster =
        Cluster::start_control_plane_with_restore(options.clone(), None::<PathBuf>, None::<String>, restore)
            .await?;
    let mut cluster = Cluster::start(options).await?;
    cluster.wait_ready().await?;
    let Layout { replicas, brokers } = cluster.layout();
    let ReplicaAddresses { grpc: _, http: _, console: _ } = replicas[0];
    let BrokerAddresses { tls: _, tcp: _, http: _ } = brokers[0];
    let _: (&Replica, &Broker) = (cluster.replica(0)?, cluster.broker(0)?);
    proto::call(&std::fs::read_to_string(cluster.bundle_path()?)?).await?;
    proto::publish(Endpoint::from_shared(format!("https://{address}"))?.connect_lazy()).await?;
    cluster.stop_broker(0).await;
    cluster.stop_replica(0).await;
    cluster.start_replica(0).await?;
    cluster.start_broker(0).await?;
    cluster.shutdown().await;
    Ok(())
}
