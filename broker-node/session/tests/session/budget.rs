//! A publish budget that several sessions share, in simulated time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use revoq_session::{Config, MonotonicMillis, PublishBudget, PublishTurns};

use crate::driver::ScriptedDriver;

fn connect(budget: &Arc<PublishBudget>) -> ScriptedDriver {
    let mut driver = ScriptedDriver::connected(Config::default(), "connect id=a keepalive=1");
    driver.session.set_publish_budget(Some(budget.clone()));
    driver
}

/// Runs a step, and returns whether a line of its output begins with `expected`.
fn yields(driver: &mut ScriptedDriver, step: &str, expected: &str) -> bool {
    driver.run(step).iter().any(|line| line.starts_with(expected))
}

#[test]
fn a_new_session_waits_for_the_debt_of_an_earlier_one() {
    let budget = Arc::new(PublishBudget::new([None, Some(1_000)]));
    assert!(yields(&mut connect(&budget), "publish topic=t size=5500", "Publish"));
    let mut next = connect(&budget);
    assert!(yields(&mut next, "pingreq", "> PingResp"), "only a PUBLISH waits");
    assert!(!yields(&mut next, "publish topic=t payload=later", "Publish"));
    // The wait outlasts the keep-alive.
    for time in [1_000, 2_000, 3_000, 4_000] {
        assert_eq!(next.session.next_timeout(), Some(MonotonicMillis(time)));
        assert!(next.run(&format!("at {time}")).is_empty());
        assert_eq!(next.session.awaits_budget_since(), Some(MonotonicMillis(0)));
    }
    assert!(yields(&mut next, "at 4600", "Publish"));
    assert_eq!(next.session.awaits_budget_since(), None);
}

#[test]
fn concurrent_sessions_share_one_burst_until_the_limit_is_lifted() {
    let budget = Arc::new(PublishBudget::new([Some(2), None]));
    let mut sessions: Vec<_> = (0..10).map(|_| connect(&budget)).collect();
    let published = sessions.iter_mut().map(|one| yields(one, "publish topic=t payload=x", "Publish"));
    assert_eq!(published.filter(|is_published| *is_published).count(), 3);
    sessions[9].session.set_publish_budget(None);
    assert!(yields(&mut sessions[9], "at 1", "Publish"));
}

/// The number of turns that are left.
#[derive(Debug)]
struct CountedTurns(Arc<AtomicU32>);

impl PublishTurns for CountedTurns {
    fn take(&mut self, _: MonotonicMillis) -> bool {
        self.0.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok()
    }

    fn is_waiting(&self) -> bool {
        self.0.load(Ordering::SeqCst) == 0
    }
}

#[test]
fn a_publish_waits_for_its_turn_beyond_the_keep_alive() {
    let left = Arc::new(AtomicU32::new(1));
    let mut driver = ScriptedDriver::connected(Config::default(), "connect id=a keepalive=1");
    driver.session.set_publish_turns(Some(Box::new(CountedTurns(left.clone()))));
    assert!(yields(&mut driver, "publish topic=t payload=x", "Publish"));
    assert!(yields(&mut driver, "pingreq", "> PingResp"), "only a PUBLISH waits");
    assert!(!yields(&mut driver, "publish topic=t payload=y", "Publish"));
    for time in [1_000, 2_000, 3_000] {
        assert!(driver.run(&format!("at {time}")).is_empty());
        assert!(driver.session.awaits_turn() && !driver.session.wants_bytes());
    }
    left.store(1, Ordering::SeqCst);
    assert!(driver.session.wants_bytes());
    assert!(yields(&mut driver, "at 3001", "Publish"));
    assert!(!yields(&mut driver, "publish topic=t payload=z", "Publish"));
    driver.session.set_publish_turns(None);
    assert!(yields(&mut driver, "at 3002", "Publish"));
}
