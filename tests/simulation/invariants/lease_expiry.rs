//! A broker accepts no new clients after its lease expires. After its grace period expires too, it passes no
//! packets and has no live sessions. The `stale_new` and `stale_grace` settings can relax both rules.
//!
//! Both deadlines are measured in true time from when the broker requested its last lease, plus the margin
//! that the leader allows for clock drift.

use std::collections::BTreeMap;
use std::time::Duration;

use revoq_credentials::{ExpiredLeaseConnectPolicy, LeaseGracePeriod};
use revoq_lease::with_margin;

use super::Invariant;
use crate::broker::SimulatedBroker;
use crate::clock::{MILLISECOND, SimulatedTime};
use crate::oracle::{InvariantContext, ObservedClusterEvent};

/// The time within which idle sessions are checked, including scheduling delays.
const IDLE_CHECK_DELAY_MAX: SimulatedTime = 200 * MILLISECOND;

#[derive(Debug, Default)]
pub(super) struct LeaseExpiryInvariant {
    /// For each broker, the request time and duration of the lease that expires last.
    asked: BTreeMap<u8, (SimulatedTime, Duration)>,
}

impl LeaseExpiryInvariant {
    /// Returns when the lease plus `grace` has certainly expired, or `None` if the broker never had a lease.
    fn expiry(&self, broker: u8, grace: Duration) -> Option<SimulatedTime> {
        let (asked, lease) = self.asked.get(&broker)?;
        Some(asked + u64::try_from(with_margin(*lease + grace).as_micros()).expect("leases are short"))
    }

    fn check_admission(&self, broker: &SimulatedBroker, now: SimulatedTime) -> Result<(), String> {
        match self.expiry(broker.slot, Duration::ZERO) {
            None => Err(format!("node {} accepted a client without a lease", broker.node)),
            Some(over)
                if now > over && broker.view.settings().stale_new == ExpiredLeaseConnectPolicy::Refuse =>
            {
                Err(format!("node {} accepted a client {} us after lease expiry", broker.node, now - over))
            }
            _ => Ok(()),
        }
    }

    /// Returns how long ago the lease and grace period certainly expired, or `None` if they may not have.
    fn lapsed(&self, broker: &SimulatedBroker, now: SimulatedTime) -> Option<SimulatedTime> {
        let LeaseGracePeriod::Bounded(grace) = broker.view.settings().stale_grace else { return None };
        self.expiry(broker.slot, grace).filter(|over| *over < now).map(|over| now - over)
    }
}

impl Invariant for LeaseExpiryInvariant {
    fn name(&self) -> &'static str {
        "lease_expiry"
    }

    fn check(
        &mut self,
        observation: &ObservedClusterEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        match observation {
            ObservedClusterEvent::BrokerStarted { broker } => {
                self.asked.remove(broker);
                Ok(())
            }
            ObservedClusterEvent::Granted { broker, asked, lease_ms } => {
                let new = (*asked, Duration::from_millis(*lease_ms));
                let end = |(asked, lease): (SimulatedTime, Duration)| Duration::from_micros(asked) + lease;
                let old = self.asked.entry(*broker).or_insert(new);
                if end(new) > end(*old) {
                    *old = new;
                }
                Ok(())
            }
            ObservedClusterEvent::Admitted { broker, .. } => {
                self.check_admission(context.broker(*broker), context.now)
            }
            ObservedClusterEvent::Passed { broker, .. } => {
                let broker = context.broker(*broker);
                match self.lapsed(broker, context.now) {
                    Some(late) => Err(format!(
                        "node {} passed a packet {late} us after its grace period expired",
                        broker.node
                    )),
                    None => Ok(()),
                }
            }
            ObservedClusterEvent::LeaseChecked { broker } => {
                let broker = context.broker(*broker);
                let late = self.lapsed(broker, context.now).filter(|late| *late > IDLE_CHECK_DELAY_MAX);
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
