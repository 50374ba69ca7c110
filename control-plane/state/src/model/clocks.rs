//! The clocks of three replicas.

use super::pki::START;
use crate::cluster::time::{ClusterTime, LocalClocks, PeerClockReading, VoterMembership};
use revoq_credentials::Millis;

pub(super) const REPLICAS: usize = 3;

pub(super) struct ReplicaClocks {
    /// The true time.
    now: Millis,
    /// How far each wall clock is ahead, in milliseconds.
    errors: [i64; REPLICAS],
    estimates: [ClusterTime; REPLICAS],
}

impl ReplicaClocks {
    pub(super) fn new() -> ReplicaClocks {
        let estimates =
            std::array::from_fn(|_| ClusterTime::new(LocalClocks { wall: START, monotonic: START.0 }, None));
        let mut clocks = ReplicaClocks { now: START, errors: [0; REPLICAS], estimates };
        clocks.exchange();
        clocks
    }

    pub(super) fn now(&self) -> Millis {
        self.now
    }

    pub(super) fn advance(&mut self, milliseconds: u64) {
        self.now = self.now.plus(milliseconds);
        self.exchange();
    }

    pub(super) fn set_errors(&mut self, errors: [i64; REPLICAS]) {
        self.errors = errors;
        self.exchange();
    }

    pub(super) fn wall(&self, replica: usize) -> Millis {
        Millis(self.now.0.saturating_add_signed(self.errors[replica]))
    }

    pub(super) fn stamp(&self, replica: usize) -> Millis {
        self.estimates[replica].stamp(self.local(replica))
    }

    fn local(&self, replica: usize) -> LocalClocks {
        LocalClocks { wall: self.wall(replica), monotonic: self.now.0 }
    }

    fn exchange(&mut self) {
        for replica in 0..REPLICAS {
            let reading =
                |peer| PeerClockReading { wall: self.wall(peer), verified: None, monotonic: self.now.0 };
            let readings: Vec<_> = (0..REPLICAS).filter(|peer| *peer != replica).map(reading).collect();
            let local = self.local(replica);
            self.estimates[replica].update(
                local,
                VoterMembership { count: REPLICAS, includes_self: true },
                &readings,
            );
        }
    }
}
