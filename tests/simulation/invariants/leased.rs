//! A broker accepts no new clients after its lease expires. After its grace period expires too, it passes no
//! packets and has no live sessions. The `stale_new` and `stale_grace` settings can relax both rules.
//!
//! Both deadlines are measured in true time from when the broker requested its last lease, plus the margin
//! that the leader allows for clock drift.

use std::collections::BTreeMap;
use std::time::Duration;

use revoq_credentials::{StaleGrace, StaleNew};
use revoq_lease::with_margin;

use super::Invariant;
use crate::broker::Broker;
use crate::clock::{MILLISECOND, Time};
use crate::oracle::{Fact, Scene};

/// The time within which idle sessions are checked, including scheduling delays.
const TICK: Time = 200 * MILLISECOND;

#[derive(Debug, Default)]
pub(super) struct Leased {
    /// For each broker, the request time and duration of the lease that expires last.
    asked: BTreeMap<u8, (Time, Duration)>,
}

impl Leased {
    /// Returns when the lease plus `grace` has certainly expired, or `None` if the broker never had a lease.
    fn over(&self, broker: u8, grace: Duration) -> Option<Time> {
        let (asked, lease) = self.asked.get(&broker)?;
        Some(asked + u64::try_from(with_margin(*lease + grace).as_micros()).expect("leases are short"))
    }

    fn admitted(&self, broker: &Broker, now: Time) -> Result<(), String> {
        match self.over(broker.seat, Duration::ZERO) {
            None => Err(format!("node {} accepted a client without a lease", broker.node)),
            Some(over) if now > over && broker.view.settings().stale_new == StaleNew::Refuse => {
                Err(format!("node {} accepted a client {} us after lease expiry", broker.node, now - over))
            }
            _ => Ok(()),
        }
    }

    /// Returns how long ago the lease and grace period certainly expired, or `None` if they may not have.
    fn lapsed(&self, broker: &Broker, now: Time) -> Option<Time> {
        let StaleGrace::Bounded(grace) = broker.view.settings().stale_grace else { return None };
        self.over(broker.seat, grace).filter(|over| *over < now).map(|over| now - over)
    }
}

impl Invariant for Leased {
    fn name(&self) -> &'static str {
        "lease_expiry"
    }

    fn check(&mut self, fact: &Fact, scene: &Scene<'_>) -> Result<(), String> {
        match fact {
            Fact::Began { broker } => {
                self.asked.remove(broker);
                Ok(())
            }
            Fact::Granted { broker, asked, lease_ms } => {
                let new = (*asked, Duration::from_millis(*lease_ms));
                let end = |(asked, lease): (Time, Duration)| Duration::from_micros(asked) + lease;
                let old = self.asked.entry(*broker).or_insert(new);
                if end(new) > end(*old) {
                    *old = new;
                }
                Ok(())
            }
            Fact::Admitted { broker, .. } => self.admitted(scene.broker(*broker), scene.now),
            Fact::Passed { broker, .. } => {
                let broker = scene.broker(*broker);
                match self.lapsed(broker, scene.now) {
                    Some(late) => Err(format!(
                        "node {} passed a packet {late} us after its grace period expired",
                        broker.node
                    )),
                    None => Ok(()),
                }
            }
            Fact::Ticked { broker } => {
                let broker = scene.broker(*broker);
                let late = self.lapsed(broker, scene.now).filter(|late| *late > TICK);
                match (late, broker.registry.live().next()) {
                    (Some(late), Some((number, _))) => Err(format!(
                        "session {number} is live on node {} {late} us after its grace period expired",
                        broker.node
                    )),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}
