//! The warnings about broker nodes that shed load.

use std::collections::BTreeMap;

use revoq_proto::v1;

use super::warnings::format_truncated_list;

const CAUSES: [&str; 4] = [
    "their CPU is saturated: if this lasts, add broker nodes",
    "credential lookups or password hashing cannot keep up: if this lasts, check the CPU of the replicas and of \
     these nodes",
    "the message log cannot keep up: if this lasts, check the CPU, disks and network of the replicas",
    "their clients time out during TLS handshakes: if this lasts, check the load balancer and the devices' network",
];

/// Returns one warning for each resource that is the main bottleneck of some node.
pub(crate) fn warnings(
    brokers: &[v1::NodeStatus],
    reports: &BTreeMap<u64, v1::ShedConnections>,
) -> Vec<String> {
    let mut names = BTreeMap::<&str, Vec<&str>>::new();
    for node in brokers {
        let Some(shed) = reports.get(&node.node) else { continue };
        if let Some((_, cause)) =
            [shed.cpu, shed.credentials, shed.message_log, shed.network].into_iter().zip(CAUSES).max()
        {
            names.entry(cause).or_default().push(&node.name);
        }
    }
    let warning = |(cause, names): (&str, Vec<&str>)| {
        format!(
            "broker nodes are shedding new connections ({}), because {cause}",
            format_truncated_list(names.iter())
        )
    };
    names.into_iter().map(warning).collect()
}
