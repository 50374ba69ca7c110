//! The test of generated scripts.

use std::fmt::Write as _;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::future::{join_all, ready};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::brokers::BrokerUnderTest;
use crate::generator::generate;
use crate::pair::{BrokerPair, CONCURRENCY, STEP_TIMEOUT};
use crate::script::MqttTestScript;
use crate::shrinker::{FailingScript, shrink};
use crate::{determinism, large};

const SCRIPTS: u64 = 300;
const LARGE_SCRIPTS: u64 = 10;
/// The test stops after this many failures, and shrinks them.
const FAILURES_MAX: usize = 4;
/// The step timeout while shrinking. It is short because each missing message costs a whole timeout.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
const SHRINK_TIME: Duration = Duration::from_secs(90);

pub(crate) async fn scripts_match_mosquitto(target: BrokerUnderTest) -> Result<()> {
    check_all(target, selected_scripts(default_seeds(target), generate)?).await
}

pub(crate) async fn large_counts_match_mosquitto(target: BrokerUnderTest) -> Result<()> {
    check_all(target, selected_scripts(0..LARGE_SCRIPTS, large::generate)?).await
}

async fn check_all(target: BrokerUnderTest, scripts: NamedScripts) -> Result<()> {
    let pair = BrokerPair::start(target).await?;
    let failures: Vec<(String, FailingScript)> = stream::iter(scripts)
        .map(|script| async {
            let (name, script) = script?;
            anyhow::Ok(check(&pair, script).await?.map(|failure| (name, failure)))
        })
        .buffer_unordered(CONCURRENCY)
        .try_filter_map(|failure| ready(Ok(failure)))
        .take(FAILURES_MAX)
        .try_collect()
        .await?;
    eprintln!("Takeovers that timed out: {}", pair.target.takeover_timeouts().await?);
    let (names, failures): (Vec<_>, Vec<_>) = failures.into_iter().unzip();
    for (name, failure) in names.iter().zip(&failures) {
        eprintln!("{name} differs in {}\nShrinking it.", failure.difference);
    }
    let deadline = Instant::now() + SHRINK_TIME;
    let failures =
        join_all(failures.into_iter().map(|failure| shrink(&pair, failure, SEARCH_TIMEOUT, deadline))).await;
    pair.stop().await?;
    let mut report = String::new();
    for (name, FailingScript { script, difference }) in names.iter().zip(failures) {
        write!(report, "\n{name}, reduced to\n{script}  {difference}\n")?;
    }
    ensure!(
        report.is_empty(),
        "{target:?} differs from mosquitto. To replay a script, set REVOQ_DIFFERENTIAL_SCRIPT to its text.\n{report}"
    );
    Ok(())
}

async fn check(pair: &BrokerPair, script: MqttTestScript) -> Result<Option<FailingScript>> {
    determinism::check(&script)?;
    let expected = pair.expected(&script).await?;
    let difference = pair.compare(&script, &expected, STEP_TIMEOUT).await;
    Ok(difference.map(|difference| FailingScript { script, difference }))
}

type NamedScripts = Box<dyn Iterator<Item = Result<(String, MqttTestScript)>>>;

fn selected_scripts(seeds: Range<u64>, generate: fn(u64) -> Result<MqttTestScript>) -> Result<NamedScripts> {
    if let Ok(text) = std::env::var("REVOQ_DIFFERENTIAL_SCRIPT") {
        let script: MqttTestScript = text.parse().context("REVOQ_DIFFERENTIAL_SCRIPT")?;
        return Ok(Box::new((0..CONCURRENCY).map(move |run| Ok((format!("Run {run}"), script.clone())))));
    }
    let seeds = match std::env::var("REVOQ_DIFFERENTIAL_SEED") {
        Ok(text) => parse_seeds(&text)
            .context("REVOQ_DIFFERENTIAL_SEED must be a number, or a range such as 0..50")?,
        Err(_) => seeds,
    };
    Ok(Box::new(seeds.map(move |seed| Ok((format!("Seed {seed}"), generate(seed)?)))))
}

/// Divides the default seeds among the Revoq targets.
fn default_seeds(target: BrokerUnderTest) -> Range<u64> {
    let third = match target {
        BrokerUnderTest::Cluster | BrokerUnderTest::Mosquitto(_) => 0,
        BrokerUnderTest::Single => 1,
        BrokerUnderTest::Node => 2,
    };
    third * SCRIPTS / 3..(third + 1) * SCRIPTS / 3
}

fn parse_seeds(text: &str) -> Result<Range<u64>> {
    if let Some((start, end)) = text.split_once("..") {
        return Ok(start.parse()?..end.parse()?);
    }
    let seed: u64 = text.parse()?;
    Ok(seed..seed + 1)
}

#[test]
fn the_default_seeds_cover_every_kind_of_step() -> Result<()> {
    let text = (0..SCRIPTS).map(|seed| Ok(generate(seed)?.to_string())).collect::<Result<String>>()?;
    let words = "v3 resume expiry=1 will-retain will-delay=1 will-delay=3600 qos=0 qos=1 qos=2 retain - properties \
                 no-local as-published handling=1 handling=2 id=1 unsubscribe await receive hold pubcomp disconnect \
                 will drop abandon elapse";
    for word in words.split(' ') {
        let count = text.split_whitespace().filter(|used| *used == word).count();
        ensure!(count >= 5, "{word} occurs only {count} times");
    }
    Ok(())
}

/// The injected fault is a mosquitto option that delivers every message at the QoS of its subscription.
#[tokio::test]
async fn a_difference_is_detected_and_shrunk() -> Result<()> {
    let pair = BrokerPair::start(BrokerUnderTest::Mosquitto("upgrade_outgoing_qos true")).await?;
    let script =
        "a connect v3 resume; b connect node=1; a subscribe data/+ qos=1; a await; b publish data/1 m1 qos=1
                  b publish data/2 m2 properties; sync; a unsubscribe data/+; b disconnect";
    let failure = check(&pair, script.parse()?).await?.context("no difference was detected")?;
    let FailingScript { script, difference } =
        shrink(&pair, failure, STEP_TIMEOUT, Instant::now() + SHRINK_TIME).await;
    ensure!(script.0.len() == 5 && !script.to_string().contains("properties"), "not minimal:\n{script}");
    ensure!(
        difference.contains("lacks [data/2 b:m2 qos=0] and has extra [data/2 b:m2 qos=1]"),
        "{difference}"
    );
    pair.stop().await
}
