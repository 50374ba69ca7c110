//! Reports the usage of tenants on this node.

use std::collections::{HashMap, HashSet};

use revoq_proto::{current as v1, traffic_inquiry};

use super::Responder;
use crate::router::TenantUsage;

impl Responder {
    pub(super) fn traffic(&self, tenants: Vec<&str>) -> v1::InquiryReply {
        let requested: HashSet<&str> = tenants.into_iter().collect();
        let mut traffic = HashMap::new();
        for (tenant, usage) in self.context.router.usage() {
            let TenantUsage { connections, messages_in, messages_out, bytes_in, bytes_out, .. } = usage;
            if requested.contains(tenant.as_str()) {
                let usage = v1::TenantTraffic { connections, messages_in, messages_out, bytes_in, bytes_out };
                traffic.insert(tenant.to_string(), usage);
            }
        }
        traffic_inquiry::reply(traffic)
    }
}
