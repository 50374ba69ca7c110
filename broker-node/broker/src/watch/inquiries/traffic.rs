//! Reports the usage of tenants on this node.

use std::collections::{HashMap, HashSet};

use revoq_proto::v1;

use super::Responder;
use crate::router::TenantUsage;

impl Responder {
    pub(super) fn traffic(&self, tenants: Vec<String>) -> HashMap<String, v1::TenantTraffic> {
        let requested: HashSet<String> = tenants.into_iter().collect();
        let mut traffic = HashMap::new();
        for (tenant, usage) in self.context.router.usage() {
            let TenantUsage { connections, messages_in, messages_out, bytes_in, bytes_out, .. } = usage;
            if requested.contains(tenant.as_str()) {
                let usage = v1::TenantTraffic { connections, messages_in, messages_out, bytes_in, bytes_out };
                traffic.insert(tenant.to_string(), usage);
            }
        }
        traffic
    }
}
