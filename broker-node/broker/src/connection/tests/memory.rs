//! The memory that clients fill by themselves is limited.

use tokio::io::AsyncWriteExt;

use super::harness::{TestBroker, broker_with, packet};
use crate::config::Limits;

const PACKET_SIZE_MAX: u32 = 32 * 1024;
/// The limit of a node with little memory.
const POOL_BYTES: usize = 64 * PACKET_SIZE_MAX as usize;

fn broker() -> TestBroker {
    broker_with(Limits { packet_size_max: PACKET_SIZE_MAX, ..Limits::default() })
}

/// Returns a PUBLISH of almost the maximum size that sets an alias.
fn long_topic(alias: u8) -> Vec<u8> {
    let topic = [alias + b'a'; 0x7f00];
    packet(0x30, &[&[0x7f, 0], topic.as_slice(), &[3, 0x23, 0, alias]].concat())
}

#[tokio::test]
async fn clients_with_long_aliases_or_unfinished_packets_are_disconnected_at_the_limit() {
    let aliases: Vec<u8> = (1..=16).flat_map(long_topic).collect();
    let unfinished = long_topic(1)[..30_000].to_vec();
    for input in [aliases, unfinished] {
        let broker = broker();
        let mut modest = broker.tcp("modest").await;
        let mut clients = Vec::new();
        while broker.node.metrics.limits.client_memory.get() == 0 {
            assert!(clients.len() * input.len() < 2 * POOL_BYTES, "{} clients fit", clients.len());
            let before = broker.node.server.client_memory.bytes();
            let mut client = broker.tcp(&format!("large-{}", clients.len())).await;
            // The node may disconnect this client before it has read everything.
            let _ = client.stream.write_all(&input).await;
            clients.push(client);
            let is_counted = |node: &crate::node::NodeComponents| {
                node.server.client_memory.bytes() + 4 * 1024 >= before + input.len() * 99 / 100
                    || node.metrics.limits.client_memory.get() > 0
            };
            broker.until("the input to be counted", is_counted).await;
        }
        broker.until("memory to be freed", |node| node.server.client_memory.bytes() <= POOL_BYTES).await;
        modest.ping().await;
        drop(clients);
        broker.until("all memory to be freed", |node| node.server.client_memory.bytes() == 0).await;
    }
}

#[tokio::test]
async fn the_start_of_a_packet_does_not_keep_the_buffer_of_the_previous_one() {
    let broker = broker();
    let mut subscriber = broker.tcp("subscriber").await;
    subscriber.subscribe("t").await;
    let mut client = broker.tcp("client").await;
    let large = packet(0x30, &[b"\0\x01t\0".as_slice(), &[0; 30_000]].concat());
    client.send(&[large.as_slice(), &[0x30]].concat()).await;
    assert!(subscriber.receive().await.is_some());
    assert_eq!(broker.node.server.client_memory.bytes(), 0);
}
