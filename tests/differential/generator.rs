//! Generates a script from a seed.

use anyhow::Result;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

use crate::determinism::{DeterminismChecker, TrackedSession};
use crate::script::{LONG_S, MqttTestScript, SHORT_S};

const CLIENTS: [&str; 4] = ["a", "b", "c", "d"];
const TOPICS: [&str; 5] = ["status/1", "data/1", "status/2", "data/2", "data/1/x"];
const FILTERS: [&str; 9] =
    ["#", "status/1", "data/1", "+/1", "data/#", "status/+", "data/+", "data/1/#", "+/2"];
const PROPOSALS_MAX: usize = 45;

/// Proposes random steps, and keeps those whose outcome is determined.
pub(crate) fn generate(seed: u64) -> Result<MqttTestScript> {
    let mut generator = ScriptGenerator::new(seed);
    let mut client = CLIENTS[0];
    for _ in 0..generator.random.random_range(10..=PROPOSALS_MAX) {
        if generator.random.random_bool(0.45) {
            client = generator.pick(&CLIENTS[..generator.clients]);
        }
        let step = generator.propose(client);
        // A step that races with an earlier one is often valid after a barrier.
        if !generator.push(&step)? && generator.random.random_bool(0.7) {
            generator.push(&format!("sync; {step}"))?;
        }
        if generator.random.random_bool(generator.await_probability) {
            generator.push(&format!("{client} await"))?;
        }
    }
    generator.reveal_state()?;
    Ok(generator.script)
}

struct ScriptGenerator {
    random: ChaCha8Rng,
    script: MqttTestScript,
    state: DeterminismChecker,
    clients: usize,
    /// The number of topics in use. With few topics, more steps interact.
    topics: usize,
    await_probability: f64,
    /// The number of further `elapse` steps allowed. Each takes seconds.
    timers: usize,
}

impl ScriptGenerator {
    fn new(seed: u64) -> ScriptGenerator {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        ScriptGenerator {
            clients: random.random_range(2..=CLIENTS.len()),
            topics: random.random_range(2..=TOPICS.len()),
            await_probability: [0.0, 0.3, 1.0][random.random_range(0..3_usize)],
            timers: usize::from(random.random_bool(0.2)),
            random,
            script: MqttTestScript::default(),
            state: DeterminismChecker::default(),
        }
    }

    /// Appends the steps if all of them are valid, followed by `elapse` if they start a timer.
    fn push(&mut self, steps: &str) -> Result<bool> {
        let MqttTestScript(steps) = steps.parse()?;
        let mut state = self.state.clone();
        if steps.iter().any(|step| state.apply(step).is_err()) || (state.is_timer_running && self.timers == 0)
        {
            return Ok(false);
        }
        self.state = state;
        self.script.0.extend(steps);
        if self.state.is_timer_running {
            self.timers -= 1;
            self.push("elapse")?;
        }
        Ok(true)
    }

    /// Resumes the sessions that may have stored messages, and reads all retained messages.
    fn reveal_state(&mut self) -> Result<()> {
        self.push("sync")?;
        for (client, session) in self.state.sessions.clone() {
            if !session.is_connected || session.is_holding {
                let version = if session.login.version.is_v5() { "" } else { "v3" };
                let node = self.random.random_range(0..3);
                self.push(&format!("{client} connect {version} node={node} resume; sync"))?;
            }
        }
        self.push("z connect; z subscribe # qos=2")?;
        Ok(())
    }

    fn propose(&mut self, client: &str) -> String {
        let session = self.state.sessions.get(client).cloned();
        let action = match &session {
            Some(session) if session.is_connected => self.action(client, session),
            None if self.random.random_bool(0.1) => {
                format!("abandon node={}; {client} {}", self.random.random_range(0..3), self.connect(None))
            }
            // Offline sessions need time to collect messages.
            Some(_) if self.random.random_bool(0.5) => return "sync".to_owned(),
            _ => self.connect(session.as_ref()),
        };
        format!("{client} {action}")
    }

    fn action(&mut self, client: &str, session: &TrackedSession) -> String {
        let is_v5 = session.login.version.is_v5();
        let mut published = self.state.published.iter().filter(|one| !one.message.payload.is_empty());
        let incoming = published.rfind(|one| one.receivers.iter().any(|receiver| receiver == client));
        let incoming = incoming.map(|one| one.message.payload.clone());
        match (self.random.random_range(0..100), incoming) {
            (0..8, Some(payload)) => format!("receive {payload}"),
            (0..28, _) => self.subscribe(is_v5),
            (28..34, _) => match session.subscriptions.first() {
                Some(subscription) => format!("unsubscribe {}", subscription.filter.as_str()),
                None => format!("unsubscribe {}", self.pick(&FILTERS)),
            },
            (34..42, _) if session.login.is_persistent() => {
                self.pick(&["hold", "hold", "hold pubcomp"]).to_owned()
            }
            (42..50, _) => self.connect(Some(session)),
            (50..62, _) => {
                self.pick(&["drop", "drop", "drop", "disconnect", "disconnect", "disconnect will"]).to_owned()
            }
            _ => self.publish(is_v5),
        }
    }

    fn connect(&mut self, session: Option<&TrackedSession>) -> String {
        let resume = self.random.random_bool(if session.is_some() { 0.75 } else { 0.5 });
        let is_v5 = match session {
            Some(session) if resume => session.login.version.is_v5(),
            _ => self.random.random_bool(0.6),
        };
        let mut words = vec![format!("connect node={}", self.random.random_range(0..3))];
        words.extend((!is_v5).then(|| "v3".to_owned()));
        words.extend(resume.then(|| "resume".to_owned()));
        let has_expiry = is_v5 && self.random.random_bool(0.65);
        words.extend(has_expiry.then(|| format!("expiry={}", self.interval())));
        if self.random.random_bool(0.5) {
            let topic = self.pick(&["status/1", "status/1", "status/2"]);
            words.push(format!("will={topic}:w{} will-qos={}", self.script.0.len(), self.qos()));
            words.push(self.maybe(0.5, "will-retain"));
            if has_expiry && self.random.random_bool(0.4) {
                words.push(format!("will-delay={}", self.interval()));
            }
        }
        words.join(" ")
    }

    fn publish(&mut self, is_v5: bool) -> String {
        let topic = self.pick(&TOPICS[..self.topics]);
        let retain = self.maybe(0.45, "retain");
        let clears = !retain.is_empty() && self.random.random_bool(0.2);
        let payload = if clears { "-".to_owned() } else { format!("m{}", self.script.0.len()) };
        let mut words = vec![format!("publish {topic} {payload} qos={}", self.qos()), retain];
        if is_v5 {
            words.push(self.maybe(0.15, "properties"));
            if self.random.random_bool(if self.timers > 0 { 0.4 } else { 0.1 }) {
                words.push(format!("expiry={}", self.interval()));
            }
        }
        words.join(" ")
    }

    fn subscribe(&mut self, is_v5: bool) -> String {
        let filter = self.pick(&FILTERS[..2 * self.topics - 1]);
        let mut words = vec![format!("subscribe {filter} qos={}", self.qos())];
        if is_v5 {
            let handling = self.pick(&["handling=1", "handling=2"]);
            let id = self.pick(&["id=1", "id=2"]);
            words.extend(["no-local", "as-published", handling, id].map(|option| self.maybe(0.15, option)));
        }
        words.join(" ")
    }

    fn qos(&mut self) -> u8 {
        self.pick(&[0, 1, 1, 2, 2])
    }

    fn interval(&mut self) -> u32 {
        if self.timers > 0 && self.random.random_bool(0.5) { SHORT_S } else { LONG_S }
    }

    fn maybe(&mut self, probability: f64, word: &str) -> String {
        if self.random.random_bool(probability) { word.to_owned() } else { String::new() }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(0..choices.len())]
    }
}
