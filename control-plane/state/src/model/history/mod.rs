//! Random histories of one small fleet, checked against the [promises](super::promises).
//!
//! Unlike the [reference's runs](super::steps), they lose the tail of the log, recover by force, and have
//! certificates whose issuer is in doubt, so no exact verdict can be predicted. Each step draws from its own
//! seed, which lets a failing history shrink to the steps that matter.

mod certificates;
mod clients;
mod denials;
mod grants;
mod lost_changes;
mod recoveries;

use std::collections::{BTreeMap, BTreeSet};

use super::SeededRng;
use super::cluster::{ModelCluster, READ_SUCCEEDS};
use super::promises::{Ban, Basis, Promises};
use super::stability::Transcript;
use super::steps::tenant_name;
use crate::certificates::renewal::{RenewalCommand, RenewalPolicy};
use crate::{Operation, query};
use certificates::OWN;
use clients::Client;
use recoveries::SavedState;
use revoq_credentials::{Event, TenantName, View};

const STEPS: usize = 40;
const DEVICES: usize = 3;

/// A step, given a random device.
type Step = fn(&mut History, usize);

/// The kinds of steps, with their weights.
const KINDS: [(Step, usize); 15] = [
    (|history, _| history.trust(), 4),
    (History::register, 8),
    (|history, _| history.renew(), 12),
    (|history, _| history.save(), 5),
    (History::issue_jwt, 3),
    (|history, _| history.change_jwt_issuer(), 4),
    (History::create_device, 3),
    (History::issue, 3),
    (History::add_secret, 3),
    (|history, _| history.come_online(), 6),
    (|history, _| history.transition(), 30),
    (|history, _| history.revoke_serial(), 2),
    (|history, _| history.publish_list(), 7),
    (|history, _| history.recover(), 6),
    (|history, _| if history.is_upgraded() { history.reconnect_absent_node() } else { history.upgrade() }, 4),
];
/// Most of these kinds open a history, so that there is a fleet to deny.
const OPENING: [usize; 10] = [0, 1, 0, 1, 2, 3, 2, 2, 4, 5];

/// The inputs of a history.
#[derive(Clone)]
pub(super) struct Script {
    seed: u64,
    /// Each with its own seed.
    steps: Vec<(Step, u64)>,
}

impl Script {
    pub(super) fn new(seed: u64) -> Script {
        let mut random = SeededRng(seed);
        // Each history favors some kinds, so that rare sequences of them occur.
        let weighted = |(kind, weight)| vec![kind; weight * [1, 1, 5][random.below(3)]];
        let pool = KINDS.map(weighted).concat();
        let mut kinds: Vec<Step> =
            OPENING.into_iter().filter(|_| !random.one_in(4)).map(|at| KINDS[at].0).collect();
        kinds.extend((0..STEPS).filter_map(|_| random.pick(&pool)));
        Script {
            seed,
            steps: kinds.into_iter().map(|kind| (kind, random.below(usize::MAX) as u64)).collect(),
        }
    }

    /// The same history, but the cluster finalizes its upgrade before the step with this index.
    pub(super) fn with_format_5(mut self, index: usize) -> Script {
        self.steps.insert(index, (|history, _| history.finalize(), 0));
        self
    }

    /// Returns the trace. In an error, it ends with the broken promise.
    pub(super) fn run(&self) -> Result<String, String> {
        let mut history = History::new(self.seed);
        let result = self.steps.iter().try_for_each(|(kind, seed)| history.step(*kind, *seed));
        let trace = history.trace.join("\n");
        result.map_err(|violation| format!("{trace}\n{violation}")).map(|()| trace)
    }

    pub(super) fn transcript(&self) -> Transcript {
        let mut history = History::new(self.seed);
        self.steps.iter().try_for_each(|(kind, seed)| history.step(*kind, *seed)).expect("the promises hold");
        history.cluster.transcript
    }

    /// Removes steps for as long as the history still fails, and returns its trace.
    pub(super) fn shrink(mut self, mut trace: String) -> String {
        let before = self.steps.len();
        for index in (0..before).rev() {
            let mut shorter = self.clone();
            shorter.steps.remove(index);
            if let Err(failure) = shorter.run() {
                self = shorter;
                trace = failure;
            }
        }
        if self.steps.len() < before { self.shrink(trace) } else { trace }
    }
}

struct History {
    seed: u64,
    random: SeededRng,
    cluster: ModelCluster,
    /// The view of the connected broker node.
    view: View,
    /// A broker node that has been disconnected since a recovery, and the events since then.
    absent: Option<(View, Vec<Event>)>,
    /// In the order of [`Promises::credentials`].
    clients: Vec<Client>,
    /// The entries in the CRL of each external CA.
    lists: BTreeMap<usize, BTreeMap<Basis, Ban>>,
    /// Every entry that each CRL has had on hold. Dropping one is an explicit reactivation.
    ever_held: BTreeMap<usize, BTreeSet<Basis>>,
    saved: SavedState,
    promises: Promises,
    /// Whether an operator has yet to confirm the latest recovery.
    is_unconfirmed: bool,
    trace: Vec<String>,
}

fn tenant() -> TenantName {
    tenant_name(0)
}

impl History {
    fn new(seed: u64) -> History {
        let starts_in_format_3 = seed % 4 == 3;
        let mut cluster = ModelCluster::initialized(None);
        cluster.may_use_format_4 = !starts_in_format_3;
        while cluster.upkeep() {}
        let policy = Some(RenewalPolicy { authority: None, ttl_ms: super::pki::DAY, accepts_external: true });
        for operation in [
            Operation::CreateTenant { name: tenant() },
            Operation::CreateAuthority { authority: certificates::authority(OWN) },
            RenewalCommand::SetPolicy { tenant: tenant(), policy }.into(),
        ] {
            cluster.commit(operation).expect("a new cluster accepts a tenant");
        }
        History {
            seed,
            random: SeededRng(0),
            saved: SavedState::new(&cluster, &Promises::default()),
            cluster,
            view: View::new(),
            absent: None,
            clients: Vec::new(),
            lists: BTreeMap::new(),
            ever_held: BTreeMap::new(),
            promises: Promises::default(),
            is_unconfirmed: false,
            trace: vec![format!("start in format {}", if starts_in_format_3 { 3 } else { 4 })],
        }
    }

    fn step(&mut self, kind: Step, seed: u64) -> Result<(), String> {
        self.random = SeededRng(seed);
        self.cluster.time = self.cluster.time.plus(if self.random.one_in(3) { 900_000 } else { 1_000 });
        let device = self.random.below(DEVICES);
        let was_upgraded = self.is_upgraded();
        let missing: Vec<usize> = (0..DEVICES).filter(|device| self.device(*device).is_none()).collect();
        kind(self, device);
        while self.is_upgraded() && self.cluster.upkeep() {}
        let observations = self.observe()?;
        for device in missing {
            if self.device(device).is_some() {
                self.promises.grant(Basis::DeviceName(device));
            }
        }
        if !was_upgraded {
            self.keep_denials_that_an_upgrade_applies();
        }
        // Format 3 has the faults of the releases that wrote it.
        self.promises
            .check(&observations)
            .or_else(|broken| if self.is_upgraded() { Err(broken) } else { Ok(()) })
    }

    fn is_upgraded(&self) -> bool {
        query::has_format_4(&self.cluster.store).expect(READ_SUCCEEDS)
    }

    /// Usually lets the rest of a step repeat earlier choices, so that one target gets a sequence of changes.
    fn favor_same_target(&mut self) {
        if !self.random.one_in(3) {
            self.random = SeededRng(!(2 * self.seed + self.random.below(2) as u64));
        }
    }

    /// Picks a credential. The choice rarely changes when an unrelated step is removed.
    fn pick(&mut self, is_wanted: impl Fn(&Client) -> bool) -> Option<usize> {
        let salt = self.random.below(usize::MAX) as u64;
        let wanted = self.clients.iter().enumerate().filter(|(_, client)| is_wanted(client));
        wanted
            .min_by_key(|(_, client)| SeededRng(client.seed ^ salt).below(usize::MAX))
            .map(|(index, _)| index)
    }
}
