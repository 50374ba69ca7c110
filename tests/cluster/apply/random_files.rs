//! Applies random files, and evaluates every client's rights after each revision of each run.

use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};
use revoq_credentials::policy::{QoS, Subject, Value};
use revoq_credentials::{Attachment, Change, DeviceName, Event, Labels, Policy, TenantPolicies};
use revoq_proto::v1;
use revoq_proto::v1::credentials_client::CredentialsClient;

use super::rights::start;
use super::{PASSWORD, apply};
use crate::revoqctl::json;

const SEED: u64 = 7;
const RUNS: usize = 120;
const DEVICES: [&str; 2] = ["one", "two"];
const LABELS: [&str; 2] = ["red", "blue"];
const FILTERS: [&str; 6] = ["#", "a/#", "a/one", "a/${device}", "+/two", "b/one"];
const TOPICS: [&str; 5] = ["a/one", "a/two", "b/one", "b/two", "c"];

/// The rights of the default tenant.
#[derive(Clone, Default)]
struct Rights {
    policies: TenantPolicies,
    /// Of each of `DEVICES`.
    labels: [Labels; 2],
}

impl Rights {
    /// Whether each device may publish to each topic.
    fn decisions(&self) -> Result<Vec<bool>> {
        let mut decisions = Vec::new();
        for (name, labels) in DEVICES.iter().zip(&self.labels) {
            let unset = Value::Unset;
            let subject = Subject {
                device: Value::Known(name),
                client_id: unset,
                username: unset,
                tenant: unset,
                labels,
                certificate_name: unset,
                certificate_uri: unset,
            };
            let rules = self.policies.rules(Some(&name.parse()?), labels, &subject);
            let is_open = !self.policies.are_in_force();
            decisions
                .extend(TOPICS.map(|topic| is_open || rules.publish(topic, QoS::AtMostOnce, false).allowed));
        }
        Ok(decisions)
    }

    /// An event names only the device whose labels have changed, so they are taken from `last`.
    fn apply(&mut self, change: Change, last: &[Labels; 2]) {
        match change {
            Change::Policy(_, policy) => self.policies.set(policy),
            Change::PolicyGone(_, name) => self.policies.remove(&name),
            Change::Attached(_, name, attachment) => self.policies.attach(name, attachment),
            Change::Detached(_, name, attachment) => self.policies.detach(&name, &attachment),
            Change::Labels(change) => {
                let changed = change.device.map(|(_, name)| name.to_string());
                for index in (0..2).filter(|index| changed.as_deref() == Some(DEVICES[*index])) {
                    self.labels[index] = last[index].clone();
                }
            }
            _ => {}
        }
    }
}

/// Returns a file, and the rights that it declares.
fn random_file(random: &mut ChaCha8Rng) -> Result<(String, Rights)> {
    let mut text = String::new();
    let mut rights = Rights::default();
    for (name, labels) in DEVICES.iter().zip(&mut rights.labels) {
        write!(text, "[tenants.default.logins.{name}]\npassword = {{ env = \"PASSWORD\" }}\n")?;
        for label in LABELS.into_iter().filter(|_| random.random_bool(0.5)) {
            writeln!(text, "labels.{label} = 'yes'")?;
            labels.insert(label.parse()?, "yes".parse()?);
        }
    }
    // The first policy keeps authorization in force.
    for name in ["base", "p", "q", "r"] {
        let is_base = name == "base";
        if !is_base && random.random_bool(0.4) {
            continue;
        }
        let mut lines = "allow connect".to_owned();
        for _ in 0..if is_base { 0 } else { random.random_range(1..3) } {
            let effect = if random.random_bool(0.3) { "deny" } else { "allow" };
            write!(lines, "\n{effect} publish {}", FILTERS[random.random_range(0..FILTERS.len())])?;
        }
        let policy = Policy::parse(name.parse()?, &lines)?;
        let labels = Vec::from_iter(LABELS.into_iter().filter(|_| random.random_bool(0.3)));
        let devices = Vec::from_iter(DEVICES.into_iter().filter(|_| random.random_bool(0.2)));
        let is_for_all = is_base || random.random_bool(0.3);
        writeln!(text, "[tenants.default.policies.{name}]\nall = {is_for_all}\ntext = '''{lines}'''")?;
        writeln!(text, "labels = {labels:?}\ndevices = {devices:?}")?;
        let mut attachments = Vec::from_iter(is_for_all.then_some(Attachment::Tenant));
        for label in labels {
            attachments.push(Attachment::Label(label.parse()?, None));
        }
        for device in devices {
            attachments.push(Attachment::Device(device.parse::<DeviceName>()?));
        }
        rights.policies.set(policy.clone());
        attachments
            .into_iter()
            .for_each(|attachment| rights.policies.attach(policy.name.clone(), attachment));
    }
    Ok((text, rights))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_revision_of_a_run_decides_as_the_old_or_the_new_file_does() -> Result<()> {
    let lab = start(1, 0).await?;
    for name in DEVICES {
        json(&lab, &format!("device create {name}")).await?;
    }
    let mut events =
        CredentialsClient::new(lab.channel(0)?).watch(v1::WatchRequest::default()).await?.into_inner();
    let mut random = ChaCha8Rng::seed_from_u64(SEED);
    let mut stored = Rights::default();
    let [mut mixed, mut refused] = [0, 0];
    for run in 0..RUNS {
        let (text, declared) = random_file(&mut random)?;
        let prune = run == 0 || random.random_bool(0.5);
        let done = apply(&lab, &text, if prune { &["--prune"] } else { &[] }, PASSWORD).await?;
        let is_refused = !prune && done.code == 2 && done.err.contains("without --prune");
        ensure!(done.code == 0 || is_refused, "{text}\n{done:?}");
        refused += usize::from(is_refused);
        mixed += usize::from(!prune && !is_refused);
        let mut last = declared.labels.clone();
        for (labels, old) in last.iter_mut().zip(&stored.labels).filter(|_| !prune) {
            labels.extend(old.clone());
        }
        let old = stored.decisions()?;
        let new = declared.decisions()?;
        // This event ends those of the run.
        lab.set("stale_grace", &format!("{}s", run + 1)).await?;
        loop {
            let event = Event::try_from(events.message().await?.context("the stream has ended")?)?;
            if event.changes.iter().any(|change| matches!(change, Change::Setting { .. })) {
                break;
            }
            ensure!(!is_refused, "a refused run has changed something: {event:?}");
            event.changes.into_iter().for_each(|change| stored.apply(change, &last));
            let now = stored.decisions()?;
            let departs = (0..now.len()).find(|at| now[*at] != old[*at] && now[*at] != new[*at]);
            ensure!(departs.is_none(), "seed {SEED}, run {run}, decision {departs:?}:\n{text}\n{done:?}");
        }
        ensure!(!prune || stored.decisions()? == new, "seed {SEED}, run {run}:\n{text}");
    }
    ensure!(mixed >= 5 && refused >= 5, "{mixed} runs without --prune passed, and {refused} were refused");
    lab.cluster.shutdown().await;
    Ok(())
}
