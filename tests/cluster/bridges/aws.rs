//! A local model of the documented limits of AWS's broker with MQTT 3.1.1.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use bytes::BytesMut;
use parking_lot::Mutex;
use rcgen::SanType;
use revoq_mqtt::{Ack, ConnAck, PACKET_SIZE_MAX, Packet, Peek, ReasonCode, Version, decode, encode, peek};
use revoq_tests::ProcessFleet;
use revoq_tests::external::ExternalAuthority;
use rustls::ServerConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use super::clients::{numbered, text};
use super::{start, succeed, wait_for_error, wait_for_set_aside, wait_until_drained};

const ALPN: &str = "x-amzn-mqtt-ca";
const PAYLOAD_BYTES_MAX: usize = 128 * 1024;
const SLASHES_MAX: usize = 7;
const PUBLISHES_PER_SECOND: usize = 100;

type Accepted = Arc<Mutex<BTreeSet<String>>>;

/// Starts the model, and creates the bridge `aws` to it without ALPN.
async fn start_aws(fleet: &ProcessFleet) -> Result<(Accepted, JoinSet<()>)> {
    let root = ExternalAuthority::root("aws")?;
    let name = SanType::IpAddress([127, 0, 0, 1].into());
    let leaf = root.leaf_with("aws", |params| params.subject_alt_names.push(name))?;
    std::fs::write(fleet.directory().join("aws.pem"), root.pem())?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let mut config = builder.with_no_client_auth().with_single_cert(leaf.chain, leaf.key)?;
    config.alpn_protocols = vec![ALPN.into()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let accepted = Accepted::default();
    let mut task = JoinSet::new();
    let messages = Arc::clone(&accepted);
    task.spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            _ = serve(&acceptor, socket, &messages).await;
        }
    });
    let options = "--protocol 3.1.1 --ca aws.pem --out up/#";
    succeed(fleet, &format!("bridge create aws --url mqtts://{address} {options}")).await?;
    Ok((accepted, task))
}

async fn serve(acceptor: &TlsAcceptor, socket: TcpStream, accepted: &Accepted) -> Result<()> {
    socket.set_nodelay(true)?;
    let mut stream = acceptor.accept(socket).await?;
    ensure!(stream.get_ref().1.alpn_protocol().is_some(), "port 443 needs ALPN");
    let mut input = BytesMut::new();
    let mut second = (Instant::now(), 0);
    loop {
        let Peek::Frame(len) = peek(&input, PACKET_SIZE_MAX)? else {
            ensure!(stream.read_buf(&mut input).await? > 0, "closed");
            continue;
        };
        let response = match decode(input.split_to(len).freeze(), Version::V311)? {
            Packet::Connect(_) => Packet::ConnAck(ConnAck {
                session_present: true,
                reason: ReasonCode::Success,
                properties: Box::default(),
            }),
            Packet::PingReq => Packet::PingResp,
            Packet::Publish(publish) => {
                let slashes = publish.topic.as_str().matches('/').count();
                ensure!(publish.payload.len() <= PAYLOAD_BYTES_MAX && slashes <= SLASHES_MAX);
                if second.0.elapsed() >= Duration::from_secs(1) {
                    second = (Instant::now(), 0);
                }
                second.1 += 1;
                let Some(id) = publish.packet_id.filter(|_| second.1 <= PUBLISHES_PER_SECOND) else {
                    continue;
                };
                accepted.lock().insert(text(&publish));
                Packet::PubAck(Ack::new(id, ReasonCode::Success))
            }
            other => bail!("{other:?}"),
        };
        let mut output = BytesMut::new();
        encode(&response, Version::V311, &mut output)?;
        stream.write_all(&output).await?;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_on_which_aws_disconnects_are_set_aside() -> Result<()> {
    let (fleet, local) = start(1, 1).await?;
    let (accepted, _server) = start_aws(&fleet).await?;
    wait_for_error(&fleet, "aws", "").await?;
    let large = format!("up/a {}", "x".repeat(140_000));
    let deep = "up/1/2/3/4/5/6/7/8 deep".to_owned();
    local
        .publish(&[vec![large], numbered("up/a", 0..25), vec![deep], numbered("up/a", 25..50)].concat())
        .await?;
    succeed(&fleet, &format!("bridge update aws --alpn {ALPN} --rate 90")).await?;
    let listed = wait_for_set_aside(&fleet, "aws", 2).await?;
    ensure!(listed[0]["size"] == 140_000 && listed[1]["topic"] == "up/1/2/3/4/5/6/7/8");
    ensure!(*accepted.lock() == BTreeSet::from_iter(numbered("up/a", 0..50)));
    let status = wait_until_drained(&fleet, "aws").await?;
    ensure!(status["rate"] == 90 && status["possible_losses"][0]["cause"] == "mqtt_3", "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_drains_although_aws_drops_messages_above_its_rate() -> Result<()> {
    let (fleet, local) = start(1, 1).await?;
    let (accepted, _server) = start_aws(&fleet).await?;
    local.publish(&numbered("up/a", 0..600)).await?;
    succeed(&fleet, &format!("bridge update aws --alpn {ALPN}")).await?;
    let status = wait_until_drained(&fleet, "aws").await?;
    ensure!(
        *accepted.lock() == BTreeSet::from_iter(numbered("up/a", 0..600)) && status["skipped"] == 0,
        "{status}"
    );
    Ok(())
}
