//! The inquiry for the traffic of tenants on a broker node.
//!
//! [`v1::Inquiry`] and its reply are closed to additions. So this is a query for top clients with an order that the API
//! refuses, and the reply has a [`v1::NodeTraffic`] in place of their keys.

use std::collections::HashMap;

use prost::Message as _;

use crate::current as v1;
use crate::current::inquiry::Query;

const ORDER: &str = "tenant traffic";

/// Returns the query for these tenants.
#[must_use]
pub fn query<'a>(tenants: impl IntoIterator<Item = &'a str>) -> Query {
    let tenant = Vec::from_iter(tenants).join(" ");
    Query::Top(v1::ListTopClientsRequest { tenant, by: ORDER.to_owned(), ..Default::default() })
}

/// Returns the tenants of a [`query`], or `None` for any other request.
#[must_use]
pub fn tenants(request: &v1::ListTopClientsRequest) -> Option<Vec<&str>> {
    (request.by == ORDER).then(|| request.tenant.split(' ').collect())
}

/// Returns a node's reply.
#[must_use]
#[expect(clippy::implicit_hasher, reason = "the generated type has the default one")]
pub fn reply(tenants: HashMap<String, v1::TenantTraffic>) -> v1::InquiryReply {
    let traffic = v1::NodeTraffic { tenants, is_counted: true };
    v1::InquiryReply { keys: traffic.encode_to_vec().into(), ..Default::default() }
}

/// Reads a [`reply`]. Returns `None` if the node does not count traffic.
#[must_use]
pub fn traffic(reply: &v1::InquiryReply) -> Option<v1::NodeTraffic> {
    v1::NodeTraffic::decode(&reply.keys[..]).ok().filter(|traffic| traffic.is_counted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_traffic_differs_from_one_that_does_not_count() {
        assert!(traffic(&reply(HashMap::new())).is_some());
        assert!(traffic(&v1::InquiryReply::default()).is_none());
    }
}
