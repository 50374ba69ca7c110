//! A seeded day of 10,000 healthy devices and ten clones, judged by the rules for findings.
//!
//! The model gives each connection a broker node of its own, so the rules must combine all of them.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use revoq_proto::diagnostics::{NEWEST_CLOSED, OLDEST_OPEN, network_id};
use revoq_proto::v1;

use super::findings::{CLONED, CONFLICT, confirm, suspected};
use super::reports::merge;

const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
const KEEP_ALIVE: u64 = MINUTE;

#[derive(Clone, Copy)]
struct Connection {
    address: SocketAddr,
    start: u64,
    /// The client's last packet. The connection is half-open from then until `end`.
    silent: u64,
    end: u64,
    reason: &'static str,
}

impl Connection {
    /// A connection that publishes, and ends with DISCONNECT.
    fn clean(address: SocketAddr, start: u64, duration: u64) -> Connection {
        Connection {
            address,
            start,
            silent: start + duration,
            end: start + duration,
            reason: "client_disconnect",
        }
    }

    fn tally(&self, now: u64) -> v1::ClientTally {
        let is_open = now < self.end;
        let is_recent_takeover = !is_open
            && self.reason == "taken_over"
            && self.end - self.start < MINUTE
            && now < self.end + 10 * MINUTE;
        let name = if is_open { OLDEST_OPEN } else { NEWEST_CLOSED };
        v1::ClientTally {
            connections: is_open.into(),
            network: network_id(self.address.ip()),
            recent: Some(v1::ClientCounters { takeovers: is_recent_takeover.into(), ..Default::default() }),
            findings: [(name.to_owned(), self.start)].into(),
            ..Default::default()
        }
    }

    fn report(&self, now: u64) -> v1::ClientReport {
        let is_open = now < self.end;
        let address = self.address.to_string();
        let event = v1::ClientEvent {
            kind: "disconnected".to_owned(),
            reason: self.reason.to_owned(),
            address: address.clone(),
            count: 1,
            last_ms: self.end,
            ..Default::default()
        };
        let session =
            v1::Session { address, token: "token".into(), connected_ms: self.start, ..Default::default() };
        let last_ping = now - (now - self.start) % KEEP_ALIVE;
        let connection = v1::ClientConnection {
            session: Some(session),
            last_received_ms: if now < self.silent { last_ping } else { self.silent },
            total: is_open.then(v1::ClientCounters::default),
        };
        v1::ClientReport {
            recent: self.tally(now).recent,
            connections: vec![connection],
            history: if is_open { Vec::new() } else { vec![event] },
            ..Default::default()
        }
    }
}

/// Returns the kinds of finding that a device gets. The census looks at it after each connect, and again after the
/// next keep-alive.
fn judge(day: &[Connection]) -> BTreeSet<&'static str> {
    let mut found = BTreeSet::new();
    for now in day.iter().flat_map(|one| [one.start + SECOND, one.start + KEEP_ALIVE + 10 * SECOND]) {
        let known = day.iter().filter(|one| one.start <= now && now < one.end + HOUR);
        let tallies = Vec::from_iter(known.clone().map(|one| one.tally(now)));
        for kind in suspected(&tallies) {
            let report = known.clone().map(|one| one.report(now)).fold(v1::ClientReport::default(), merge);
            found.extend(confirm(kind, &report).map(|_| kind));
        }
    }
    found
}

struct Fleet(StdRng);

impl Fleet {
    fn between(&mut self, from: u64, to: u64) -> u64 {
        self.0.random_range(from..to)
    }

    fn ipv4(&mut self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::from_bits(self.0.random()), 1))
    }

    fn ipv6(&mut self) -> SocketAddr {
        SocketAddr::from((Ipv6Addr::from_bits(self.0.random()), 1))
    }

    fn healthy(&mut self, number: usize) -> Vec<Connection> {
        let home = self.ipv4();
        let start = self.between(0, HOUR);
        let whole_day = Connection::clean(home, start, DAY);
        match number % 200 {
            // A modem in a spell of bad reception, with a fixed address or with a new one each time.
            0..4 => self.modem(start, (number % 200 < 2).then_some(home)),
            // A meter that reports every 20 s for a while.
            4 => (0..30).map(|n| Connection::clean(home, start + n * 20 * SECOND, SECOND)).collect(),
            // A gateway with IPv4 and IPv6.
            5..20 => vec![whole_day, Connection::clean(self.ipv6(), start + self.between(0, HOUR), DAY)],
            // A vehicle that abandons its connection, and returns with a new address and client ID.
            20..40 => (0..6).map(|n| self.abandoned(start + n * 4 * HOUR, 4 * HOUR - SECOND)).collect(),
            // A phone that opens its next connection before it closes the last.
            40..50 => {
                (0..4).map(|n| Connection::clean(self.ipv4(), start + n * HOUR, HOUR + 3 * SECOND)).collect()
            }
            // A sensor that sleeps, and wakes with a new address.
            50..90 => {
                (0..8).map(|n| Connection::clean(self.ipv4(), start + n * 3 * HOUR, 2 * SECOND)).collect()
            }
            // A controller on which a script sometimes publishes.
            90..100 => vec![whole_day, Connection::clean(home, start + self.between(0, DAY), SECOND)],
            _ => vec![whole_day],
        }
    }

    fn abandoned(&mut self, start: u64, duration: u64) -> Connection {
        let alive = Connection::clean(self.ipv4(), start, duration);
        Connection { end: alive.silent + KEEP_ALIVE * 3 / 2, reason: "keep_alive_timeout", ..alive }
    }

    fn modem(&mut self, mut start: u64, fixed: Option<SocketAddr>) -> Vec<Connection> {
        let mut day = Vec::new();
        for _ in 0..12 {
            let address = fixed.unwrap_or_else(|| self.ipv4());
            let end = start + self.between(15 * SECOND, 45 * SECOND);
            day.push(Connection { address, start, silent: start + SECOND, end, reason: "taken_over" });
            start = end;
        }
        day
    }

    fn cloned(&mut self, number: usize) -> Vec<Connection> {
        let home = self.ipv4();
        let thief = self.ipv4();
        let theft = self.between(HOUR, 20 * HOUR);
        let mut day = vec![Connection::clean(home, 0, DAY)];
        match number % 6 {
            0 => day.push(Connection::clean(thief, theft, HOUR)),
            1 => day.push(Connection::clean(thief, theft, 100)),
            2 => day.extend((0..12).map(|n| Connection::clean(thief, theft + n * SECOND, 100))),
            // The original is a gateway with IPv4 and IPv6.
            3 => day.extend([Connection::clean(self.ipv6(), 0, DAY), Connection::clean(thief, theft, 100)]),
            // The clone has the original's client ID, and leaves before the original returns.
            4 => {
                let visits = (0..12).map(|n| theft + n * 3 * SECOND).flat_map(|start| {
                    let original = Connection::clean(home, start + SECOND, 2 * SECOND);
                    [Connection::clean(thief, start, 100), Connection { reason: "taken_over", ..original }]
                });
                day = visits.collect();
            }
            // The clone has the original's client ID, so each takes over from the other.
            _ => {
                let turns = (0..).zip([home, thief].into_iter().cycle().take(12));
                let turns = turns
                    .map(|(n, address): (u64, _)| Connection::clean(address, theft + n * SECOND, SECOND));
                day = turns.map(|turn| Connection { reason: "taken_over", ..turn }).collect();
            }
        }
        day
    }
}

#[test]
fn all_clones_and_hardly_any_healthy_devices_are_suspected() {
    let mut fleet = Fleet(StdRng::seed_from_u64(1));
    for number in 0..10 {
        let found = judge(&fleet.cloned(number));
        assert!(found.contains(CLONED) || found.contains(CONFLICT), "clone {number} has only {found:?}");
    }
    let suspects = Vec::from_iter((0..10_000).filter(|number| !judge(&fleet.healthy(*number)).is_empty()));
    assert!(suspects.len() <= 10, "{suspects:?}");
}
