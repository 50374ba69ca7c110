//! Generates scripts in which one count is large, to find limits that are applied silently.

use anyhow::Result;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

use crate::script::{LONG_S, MqttTestScript, OVERLAPPING_TOPICS, POOLED_TOPIC};

/// Within the limit of groups that can match one topic.
const GROUPS_MAX: usize = 200;
/// The limit of shared subscriptions in one session.
const GROUPS_PER_MEMBER_MAX: usize = 100;
/// The cost of `sync` grows with the square of the number of clients.
const MEMBERS_MAX: usize = 40;
/// Concurrent scripts share the limit of 256 filter shapes in the persistent sessions of a tenant.
const FILTERS_MAX: usize = 200;
/// The default of `topic_levels_max`, less the two levels of a run's namespace.
const LEVELS_MAX: usize = 126;
const USER_PROPERTIES_MAX: usize = 1_100;
const SUBSCRIPTION_ID_MAX: usize = 268_435_455;
const KINDS: u64 = 5;

/// Consecutive seeds cover each kind of count, first with persistent sessions and the largest value.
pub(crate) fn generate(seed: u64) -> Result<MqttTestScript> {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let round = seed / KINDS;
    let qos = random.random_range(u8::from(round == 0)..=2);
    let mut script = LargeScript { random, round, qos, steps: vec!["publisher connect".to_owned()] };
    match seed % KINDS {
        0 => script.groups(GROUPS_MAX, 3),
        1 => script.groups(3, MEMBERS_MAX),
        2 => script.overlapping_filters(),
        3 => script.topic_levels(),
        _ => script.user_properties(),
    }
    script.steps.join("\n").parse()
}

struct LargeScript {
    random: ChaCha8Rng,
    round: u64,
    qos: u8,
    steps: Vec<String>,
}

impl LargeScript {
    fn groups(&mut self, groups_max: usize, members_max: usize) {
        let groups = self.count(groups_max);
        let members = self.count(members_max).max(groups.div_ceil(GROUPS_PER_MEMBER_MAX - 1));
        for member in 0..members {
            let client = format!("member{member}");
            self.connect(&client);
            let is_assigned = |group: &usize| *group == 1 || group % members == member;
            let mut room = GROUPS_PER_MEMBER_MAX - (1..=groups).filter(is_assigned).count();
            for group in 1..=groups {
                let is_extra = !is_assigned(&group) && room > 0 && self.random.random_bool(0.2);
                room -= usize::from(is_extra);
                if is_assigned(&group) || is_extra {
                    self.subscribe(&client, &format!("$share/group{group}/{POOLED_TOPIC}"), group);
                }
            }
        }
        self.publish(members, POOLED_TOPIC, "");
    }

    /// Each filter has its wildcards at other levels, and its own identifier.
    fn overlapping_filters(&mut self) {
        let filter = |mask: usize| {
            let levels =
                (0..=FILTERS_MAX.ilog2()).map(|level| if (mask >> level) & 1 == 1 { "+" } else { "x" });
            format!("{OVERLAPPING_TOPICS}{}", levels.collect::<Vec<_>>().join("/"))
        };
        let is_persistent = self.connect("a");
        for mask in 0..self.count(FILTERS_MAX) {
            let id = if self.random.random_bool(0.5) { mask + 1 } else { SUBSCRIPTION_ID_MAX - mask };
            self.subscribe("a", &filter(mask), id);
        }
        self.deliver(is_persistent, &filter(0), "");
    }

    fn topic_levels(&mut self) {
        let parents = self.count(LEVELS_MAX) - 1;
        let pattern: String =
            (0..parents).map(|_| if self.random.random_bool(0.5) { "+/" } else { "x/" }).collect();
        for (client, last) in [("b", "other"), ("c", "#")] {
            self.connect(client);
            self.subscribe(client, &format!("{pattern}{last}"), 1);
        }
        let is_persistent = self.connect("a");
        self.subscribe("a", &format!("{pattern}last"), 1);
        self.deliver(is_persistent, &format!("{}last", "x/".repeat(parents)), "");
    }

    fn user_properties(&mut self) {
        let options = format!("properties user-properties={}", self.count(USER_PROPERTIES_MAX));
        let is_persistent = self.connect("a");
        self.subscribe("a", "data", 1);
        self.deliver(is_persistent, "data", &options);
    }

    /// Sends messages to client `a` live and through its queue, and to a new client from the retained store.
    fn deliver(&mut self, is_persistent: bool, topic: &str, options: &str) {
        self.publish(2, topic, options);
        if is_persistent {
            self.steps.push("a disconnect".to_owned());
            self.publish(2, topic, options);
            self.steps.push(format!("a connect node={} resume", self.random.random_range(0..3)));
        }
        self.publish(1, topic, &format!("{options} retain"));
        self.connect("late");
        self.subscribe("late", topic, 1);
        // Clean starts free the filter shapes for later scripts.
        self.steps.push("sync; a connect; b connect; c connect; late connect".to_owned());
    }

    /// Returns whether the session is persistent. Rounds have persistent, clean and mixed sessions in turn.
    fn connect(&mut self, client: &str) -> bool {
        let is_persistent = match self.round % 3 {
            0 => true,
            1 => false,
            _ => self.random.random_bool(0.5),
        };
        let node = self.random.random_range(0..3);
        let expiry = if is_persistent { LONG_S } else { 0 };
        self.steps.push(format!("{client} connect node={node} expiry={expiry}"));
        is_persistent
    }

    fn subscribe(&mut self, client: &str, filter: &str, id: usize) {
        self.steps.push(format!("{client} subscribe {filter} qos={} id={id}", self.qos));
    }

    fn publish(&mut self, messages: usize, topic: &str, options: &str) {
        self.steps.push("sync".to_owned());
        for _ in 0..messages {
            self.steps.push(format!(
                "publisher publish {topic} m{} qos={} {options}",
                self.steps.len(),
                self.qos
            ));
        }
        self.steps.push("sync".to_owned());
    }

    fn count(&mut self, most: usize) -> usize {
        if self.round == 0 { most } else { self.random.random_range(most.div_ceil(4)..=most) }
    }
}
