//! This node's part in the leader's census, which raises findings and limits connections across nodes.

use std::net::SocketAddr;

use bytes::Bytes;
use revoq_proto::diagnostics::{ClientKey, NEWEST_CLOSED, OLDEST_OPEN, network_id};
use revoq_proto::v1;

use super::Responder;
use crate::gate::DisconnectCause;
use crate::history::{ClientEvent, EventKind};

/// Twice the highest limit on connections. Later censuses close the rest.
const COUNTED_MAX: usize = 2_000;

impl Responder {
    pub(super) fn census(&self, turn: usize) -> Bytes {
        let access = &self.context.access;
        ClientKey::join(access.history.take_changed().chain(access.registry.some_clients(turn)))
    }

    pub(super) fn tallies(&self, keys: &[u8]) -> Vec<v1::ClientTally> {
        (0..).zip(ClientKey::split(keys)).filter_map(|(index, key)| self.tally(index, key)).collect()
    }

    fn tally(&self, index: u32, key: ClientKey) -> Option<v1::ClientTally> {
        let mut tally = v1::ClientTally { index, ..Default::default() };
        let live = self.live_connections(key);
        let mut network = None::<u64>;
        let mut add_network = |address: SocketAddr| {
            let id = network_id(address.ip());
            network = Some(if network.is_none_or(|known| known == id) { id } else { 0 });
        };
        live.iter().for_each(|entry| add_network(entry.address));
        self.context.access.history.read(key, |record| {
            record.closed.recent(self.now).for_each(|closed| add_network(closed.address));
            let newest = record.closed.recent(self.now).map(|closed| closed.since).max();
            tally.findings.extend(newest.map(|since| (NEWEST_CLOSED.to_owned(), self.epoch + since)));
            tally.tenant = record.name.as_ref().map_or_default(|name| name.tenant.clone());
            tally.recent = Some(record.meter.recent(self.now));
            tally
                .findings
                .extend(record.findings.iter().map(|finding| (finding.kind.clone(), finding.last_ms)));
        });
        tally.network = network.unwrap_or(0);
        // The newest connection has the most recent policies.
        let Some(newest) = live.last() else { return tally.recent.is_some().then_some(tally) };
        newest.tenant.as_str().clone_into(&mut tally.tenant);
        tally.findings.insert(OLDEST_OPEN.to_owned(), self.epoch + live[0].activity.lock().since);
        tally.connections = u32::try_from(live.len()).unwrap_or(u32::MAX);
        tally.connections_max = newest.activity.lock().connections_max;
        if tally.connections_max > 0 {
            tally.counted.extend(live.iter().take(COUNTED_MAX).map(|entry| v1::CountedConnection {
                node: self.context.node.0,
                connection: entry.id,
                client: ClientKey::join([ClientKey::new("", "", entry.client_id.as_str())]),
                connected_ms: self.epoch + entry.activity.lock().since,
            }));
        }
        Some(tally)
    }

    pub(super) fn conclude(&self, conclusions: &v1::inquiry::Conclusions) {
        let access = &self.context.access;
        for finding in &conclusions.findings {
            let Some(name) = &finding.client else { continue };
            let key = name.into();
            if access.history.read(key, |_| ()).is_some() || !self.live_connections(key).is_empty() {
                access.history.store_finding(name, finding);
            }
        }
        let own = conclusions.excess.iter().filter(|excess| excess.node == self.context.node.0);
        let own: Vec<_> = own.map(|excess| excess.connection).collect();
        for entry in own.iter().filter_map(|connection| access.registry.get(*connection)) {
            let detail = &format!("`limit connections {}`", entry.activity.lock().connections_max);
            let event = ClientEvent { detail, ..ClientEvent::new(EventKind::Denied, "connect") };
            access.history.record(&entry.identity(), self.now, event);
        }
        access.disconnect_these(&own, DisconnectCause::Policy);
    }
}
