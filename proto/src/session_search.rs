//! The filter with which a replica asks a broker node for a sorted page of the sessions that contain a text.
//!
//! Like a [`SessionCursor`](crate::session_cursor::SessionCursor), it takes the place of the client ID in a
//! `TenantClient` filter, and needs the feature `format-6`.

use std::net::{IpAddr, SocketAddr};

use revoq_credentials::ids::PageToken;

use crate::v1::Session;
use crate::v1::session_filter::{Filter, TenantClient};

const PREFIX: &str = "\0search\0";
/// Only this many bytes of a name are compared, so that a position fits in a page token.
const NAME_BYTES_MAX: usize = 256;

/// The order of a list of sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionOrder {
    /// By client ID.
    Client,
    /// By device name.
    Device,
    /// By IP address.
    Address,
    /// The latest connection first.
    Newest,
    /// The earliest connection first.
    Oldest,
    /// The largest queue first. Queues change all the time, so this order has only one page.
    Queue,
}

impl SessionOrder {
    /// Returns the order with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<SessionOrder> {
        let all = [Self::Client, Self::Device, Self::Address, Self::Newest, Self::Oldest, Self::Queue];
        all.into_iter().find(|order| order.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Device => "device",
            Self::Address => "address",
            Self::Newest => "newest",
            Self::Oldest => "oldest",
            Self::Queue => "queue",
        }
    }

    /// Returns bytes that sort in this order, and differ for every connection of the cluster.
    #[must_use]
    pub fn position(self, session: &Session) -> Vec<u8> {
        let name = |text: &str| -> Vec<u8> { text.bytes().take(NAME_BYTES_MAX).chain([0]).collect() };
        let mut position = match self {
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
        position.extend(session.node.to_be_bytes());
        position.extend(session.connection.to_be_bytes());
        position
    }
}

/// Selects and sorts sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionSearch {
    /// Empty for all tenants.
    pub tenant: String,
    /// A part of the client ID, device name or address, in lower case.
    pub text: String,
    /// The order.
    pub order: SessionOrder,
    /// The position of the previous page's last session. Empty for the first page.
    pub after: Vec<u8>,
}

impl SessionSearch {
    /// Returns `None` for any other filter.
    #[must_use]
    pub fn of(filter: &Filter) -> Option<SessionSearch> {
        let Filter::TenantClient(TenantClient { tenant, client_id }) = filter else { return None };
        let (order, rest) = client_id.strip_prefix(PREFIX)?.split_once('\0')?;
        let (after, text) = rest.split_once('\0')?;
        let after = if after.is_empty() { Vec::new() } else { after.parse::<PageToken>().ok()?.0 };
        Some(SessionSearch {
            tenant: tenant.clone(),
            text: text.to_owned(),
            order: SessionOrder::named(order)?,
            after,
        })
    }

    /// Encodes the search.
    #[must_use]
    pub fn to_filter(&self) -> Filter {
        let order = self.order.name();
        let after = PageToken(self.after.clone());
        let client_id = format!("{PREFIX}{order}\0{after}\0{}", self.text);
        Filter::TenantClient(TenantClient { tenant: self.tenant.clone(), client_id })
    }

    /// Returns whether a session is on any page.
    #[must_use]
    pub fn matches(&self, session: &Session) -> bool {
        let fields = [&session.client_id, &session.device, &session.address];
        (self.tenant.is_empty() || self.tenant == session.tenant)
            && fields.iter().any(|field| field.to_lowercase().contains(self.text.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session_cursor::SessionCursor;

    #[test]
    fn a_search_survives_encoding_and_stays_in_its_tenant() {
        let tenant = "acme".to_owned();
        let text = "p-007".to_owned();
        let search = SessionSearch { tenant, text, order: SessionOrder::Newest, after: vec![0, 255] };
        assert_eq!(SessionSearch::of(&search.to_filter()).as_ref(), Some(&search));
        assert_eq!(SessionCursor::of(&search.to_filter()), None);
        for (tenant, expected) in [("acme", true), ("other", false)] {
            let session = Session { tenant: tenant.into(), device: "PUMP-007".into(), ..Default::default() };
            assert_eq!(search.matches(&session), expected);
        }
    }

    #[test]
    fn addresses_sort_as_numbers() {
        let positions = ["10.0.0.9:2", "10.0.0.10:1", "[2001:db8::1]:1"].map(|address| {
            SessionOrder::Address.position(&Session { address: address.into(), ..Default::default() })
        });
        assert!(positions.is_sorted());
    }
}
