//! Reduces a failing script to a short one that still fails.

use std::time::{Duration, Instant};

use futures_util::future::join_all;

use crate::determinism;
use crate::pair::{BrokerPair, STEP_TIMEOUT};
use crate::script::{MqttTestScript, ScriptStep};

/// The number of runs of each candidate. A race does not fail every time.
const ATTEMPTS: usize = 3;
const CONFIRMATION_ATTEMPTS: usize = 12;
/// The number of candidates that run at once.
const BATCH: usize = 4;

pub(crate) struct FailingScript {
    pub(crate) script: MqttTestScript,
    pub(crate) difference: String,
}

/// Returns the smallest failing script found before the deadline, which may be the original.
///
/// The search uses `step_timeout`, and the result is confirmed with [`STEP_TIMEOUT`].
pub(crate) async fn shrink(
    pair: &BrokerPair,
    original: FailingScript,
    step_timeout: Duration,
    deadline: Instant,
) -> FailingScript {
    let mut script = original.script.clone();
    'search: loop {
        for batch in candidates(&script).chunks(BATCH) {
            if Instant::now() > deadline {
                break 'search;
            }
            let results =
                join_all(batch.iter().map(|candidate| fails(pair, candidate, ATTEMPTS, step_timeout))).await;
            if let Some(index) = results.iter().position(Option::is_some) {
                script = batch[index].clone();
                continue 'search;
            }
        }
        break;
    }
    match fails(pair, &script, CONFIRMATION_ATTEMPTS, STEP_TIMEOUT).await {
        Some(difference) => FailingScript { script, difference },
        None => original,
    }
}

async fn fails(
    pair: &BrokerPair,
    script: &MqttTestScript,
    attempts: usize,
    step_timeout: Duration,
) -> Option<String> {
    let expected = pair.expected(script).await.ok()?;
    join_all((0..attempts).map(|_| pair.compare(script, &expected, step_timeout)))
        .await
        .into_iter()
        .flatten()
        .next()
}

/// Returns the deterministic scripts that result from removing a client, a range of steps, or one option of
/// a step, shortest first.
fn candidates(script: &MqttTestScript) -> Vec<MqttTestScript> {
    let steps = &script.0;
    let mut candidates: Vec<Vec<ScriptStep>> = Vec::new();
    let mut subjects: Vec<_> = steps.iter().map(|step| step.text.split(' ').next()).collect();
    subjects.sort_unstable();
    subjects.dedup();
    for subject in subjects {
        candidates
            .push(steps.iter().filter(|step| step.text.split(' ').next() != subject).cloned().collect());
    }
    for size in (0..=steps.len().max(1).ilog2()).map(|exponent| 1_usize << exponent) {
        for start in (0..steps.len()).step_by(size.div_ceil(2)).rev() {
            candidates.push([&steps[..start], &steps[steps.len().min(start + size)..]].concat());
        }
    }
    for (index, step) in steps.iter().enumerate() {
        let words: Vec<&str> = step.text.split(' ').collect();
        // Arguments are recognized by position, and removing one would turn an option into an argument.
        let first_option = match words.get(1) {
            Some(&"publish") => 4,
            Some(&"subscribe") => 3,
            _ => 2,
        };
        for option in first_option..words.len() {
            if let Ok(simpler) = [&words[..option], &words[option + 1..]].concat().join(" ").parse() {
                let mut candidate = steps.clone();
                candidate[index] = simpler;
                candidates.push(candidate);
            }
        }
    }
    candidates.sort_by_key(Vec::len);
    candidates
        .into_iter()
        .map(MqttTestScript)
        .filter(|candidate| determinism::check(candidate).is_ok())
        .collect()
}
