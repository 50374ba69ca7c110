//! The order and the selection of a page of sessions, on which broker nodes and replicas must agree.

use std::net::{IpAddr, SocketAddr};

use crate::v1::{Session, SessionOrder, SessionPageQuery};

/// Only this many bytes of a name are compared, so that a position fits in a page token.
const NAME_BYTES_MAX: usize = 256;

impl SessionOrder {
    /// Returns bytes that sort in this order, and differ for every connection of the cluster.
    #[must_use]
    pub fn position(self, session: &Session) -> Vec<u8> {
        let name = |text: &str| -> Vec<u8> { text.bytes().take(NAME_BYTES_MAX).chain([0]).collect() };
        let mut position = match self {
            Self::Connection => Vec::new(),
            Self::Client | Self::Queue => name(&session.client_id),
            Self::Device => name(&session.device),
            Self::Address => match session.address.parse::<SocketAddr>().map(|address| address.ip()) {
                Ok(IpAddr::V4(ip)) => ip.to_ipv6_mapped().octets().to_vec(),
                Ok(IpAddr::V6(ip)) => ip.octets().to_vec(),
                Err(_) => vec![0; 16],
            },
            Self::Newest => (!session.connected_ms).to_be_bytes().to_vec(),
            Self::Oldest => session.connected_ms.to_be_bytes().to_vec(),
        };
        position.extend(session.connection.to_be_bytes());
        position.extend(session.node.to_be_bytes());
        position
    }
}

impl SessionPageQuery {
    /// Returns whether a session is on any page.
    #[must_use]
    pub fn matches(&self, session: &Session) -> bool {
        let fields = [&session.client_id, &session.device, &session.address];
        self.text.is_empty() || fields.iter().any(|field| field.to_lowercase().contains(self.text.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_sort_as_numbers() {
        let positions = ["10.0.0.9:2", "10.0.0.10:1", "[2001:db8::1]:1"].map(|address| {
            SessionOrder::Address.position(&Session { address: address.into(), ..Default::default() })
        });
        assert!(positions.is_sorted());
    }
}
