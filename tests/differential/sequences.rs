//! Fixed sequences that applications depend on.

use anyhow::{Result, bail, ensure};
use futures_util::future::join_all;

use crate::brokers::BrokerUnderTest;
use crate::determinism;
use crate::pair::{BrokerPair, STEP_TIMEOUT};
use crate::script::MqttTestScript;

/// The number of runs of each short script. Ordering bugs are races, so a single run can miss them.
const RUNS: usize = 10;
const RUNS_LARGE: usize = 2;

struct ScriptTestCase {
    script: String,
    /// The script for mosquitto, if a different one produces the required outcome there, or produces it sooner.
    reference: Option<String>,
    /// A client, and the last message that it must receive. This checks that the script works as intended.
    last: (&'static str, String),
    runs: usize,
}

impl ScriptTestCase {
    fn new(script: impl Into<String>, client: &'static str, last: impl Into<String>) -> ScriptTestCase {
        ScriptTestCase { script: script.into(), reference: None, last: (client, last.into()), runs: RUNS }
    }

    async fn check(&self, pair: &BrokerPair) -> Result<()> {
        let script: MqttTestScript = self.script.parse()?;
        determinism::check(&script)?;
        let expected = pair.expected(&self.reference.as_ref().unwrap_or(&self.script).parse()?).await?;
        let (client, last) = &self.last;
        let received = expected.received(client).pop();
        ensure!(
            received.as_ref() == Some(last),
            "mosquitto's last message to {client} is {received:?}, not {last}"
        );
        let runs = self.runs;
        let results = join_all((0..runs).map(|_| pair.compare(&script, &expected, STEP_TIMEOUT))).await;
        let differences: Vec<String> = results.into_iter().flatten().collect();
        let Some(first) = differences.first() else { return Ok(()) };
        let script = if self.runs == RUNS { script.to_string() } else { String::new() };
        bail!("{} of {runs} runs differ\n{script}  {first}", differences.len())
    }
}

async fn check(target: BrokerUnderTest, cases: impl IntoIterator<Item = ScriptTestCase>) -> Result<()> {
    let pair = BrokerPair::start(target).await?;
    let mut failures = Vec::new();
    for case in cases {
        failures.extend(case.check(&pair).await.err().map(|error| format!("{error:#}")));
    }
    pair.stop().await?;
    ensure!(failures.is_empty(), "{target:?} differs from mosquitto\n{}", failures.join("\n\n"));
    Ok(())
}

fn repeat(count: usize, step: impl Fn(usize) -> String) -> String {
    (0..count).map(step).collect::<Vec<_>>().join("; ")
}

pub(crate) async fn a_will_precedes_the_messages_of_the_next_connection(
    target: BrokerUnderTest,
) -> Result<()> {
    let variants =
        [("", ""), ("v3", "device drop"), ("v3 resume", ""), ("resume expiry=3600", "device drop")];
    let cases = variants.map(|(session, end)| {
        let script = format!(
            "host connect node=2; host subscribe status/+ qos=1
             device connect {session} will=status/1:offline will-qos=1 will-retain; sync
             {end}; device connect {session} node=1; device publish status/1 online qos=1 retain; sync
             late connect; late subscribe status/1 qos=1"
        );
        ScriptTestCase::new(script, "late", "status/1 device:online qos=1 retain")
    });
    check(target, cases).await
}

pub(crate) async fn a_will_follows_the_messages_of_its_connection(target: BrokerUnderTest) -> Result<()> {
    let cases = [0, 1].map(|qos| {
        let script = format!(
            "host connect node=1 v3 resume; host subscribe status/+ qos=1
             device connect node=2 will=status/1:offline will-qos={qos} will-retain; sync
             device publish status/1 online qos=1 retain; device drop; sync
             late connect; late subscribe status/1 qos=1"
        );
        ScriptTestCase::new(script, "late", format!("status/1 device:offline qos={qos} retain"))
    });
    check(target, cases).await
}

pub(crate) async fn a_reply_reaches_a_subscription_pipelined_with_the_request(
    target: BrokerUnderTest,
) -> Result<()> {
    let cases = ["", "expiry=3600", "v3 resume"].map(|session| {
        let script = format!(
            "server connect; server subscribe request qos=1; caller connect node=1 {session}; sync
             caller subscribe reply qos=1; caller publish request question
             server receive question; server publish reply answer qos=1"
        );
        ScriptTestCase::new(script, "caller", "reply server:answer qos=1")
    });
    check(target, cases).await
}

pub(crate) async fn a_subscription_sees_the_retained_messages_sent_before_it(
    target: BrokerUnderTest,
) -> Result<()> {
    let cases = [0, 1, 2].map(|qos| {
        let script = format!(
            "a connect; a publish replaced old qos=1 retain; a publish cleared old qos=1 retain; sync
             a publish cleared - qos={qos} retain; a subscribe cleared qos=2; sync
             a publish set new qos={qos} retain; a subscribe set qos=2; sync
             a publish replaced new qos={qos} retain; a subscribe replaced qos=2"
        );
        ScriptTestCase::new(script, "a", format!("replaced a:new qos={qos} retain"))
    });
    check(target, cases).await
}

pub(crate) async fn an_acknowledged_retained_message_is_visible_on_every_node(
    target: BrokerUnderTest,
) -> Result<()> {
    let rounds = repeat(6, |n| {
        let reader = ["b", "c"][n % 2];
        format!(
            "a publish data/{n} old qos=1 retain; a publish data/{n} new qos=1 retain; a await
             {reader} subscribe data/{n} qos=1"
        )
    });
    let script = format!("a connect; b connect node=1; c connect node=2 v3; sync; {rounds}");
    check(target, [ScriptTestCase::new(script, "c", "data/5 a:new qos=1 retain")]).await
}

pub(crate) async fn a_retained_message_precedes_newer_messages(target: BrokerUnderTest) -> Result<()> {
    let cases = [("", 0), ("", 1), ("v3 resume", 1)].map(|(session, qos)| {
        let script = format!(
            "a connect; a publish data old qos={qos} retain; b connect node=1 {session}; sync
             b subscribe data qos={qos}; b await; a publish data new qos={qos}"
        );
        ScriptTestCase::new(script, "b", format!("data a:new qos={qos}"))
    });
    check(target, cases).await
}

pub(crate) async fn a_busy_persistent_session_receives_all_retained_messages(
    target: BrokerUnderTest,
) -> Result<()> {
    let retained = repeat(200, |n| format!("a publish data/{n} r{n} qos=1 retain"));
    let traffic = repeat(30, |n| format!("a publish live m{n} qos=1; a await"));
    let script = format!(
        "a connect; {retained}; b connect node=1 v3 resume; b subscribe live qos=1; sync
         b subscribe data/+ qos=1; b await; {traffic}; sync; a publish live end qos=1"
    );
    check(
        target,
        [ScriptTestCase { runs: RUNS_LARGE, ..ScriptTestCase::new(script, "b", "live a:end qos=1") }],
    )
    .await
}

/// `mosquitto_sub --retained-only` exits at the first live message.
pub(crate) async fn all_retained_messages_precede_live_traffic(target: BrokerUnderTest) -> Result<()> {
    let retained = repeat(3000, |n| format!("a publish data/{n} r{n} retain"));
    let traffic = repeat(20, |n| format!("a publish data/live m{n}"));
    let script =
        format!("a connect; {retained}; b connect node=1 v3; sync; b subscribe data/#; b await; {traffic}");
    check(
        target,
        [ScriptTestCase { runs: RUNS_LARGE, ..ScriptTestCase::new(script, "b", "data/live a:m19 qos=0") }],
    )
    .await
}

pub(crate) async fn an_unacknowledged_message_survives_unsubscribe(target: BrokerUnderTest) -> Result<()> {
    // The client stays offline for 12 s, because the message log deletes unreferenced messages every 10 s.
    let script = "a connect; b connect node=1 resume v3; b subscribe data qos=2; b hold; sync
                  a publish data first qos=1; a publish data second qos=2; sync
                  b unsubscribe data; sync; b drop; elapse; elapse; elapse; elapse; b connect node=2 resume v3";
    let case = ScriptTestCase::new(script, "b", "data a:second qos=2 dup same-packet-id");
    check(target, [ScriptTestCase { reference: Some(script.replace("elapse", "sync")), ..case }]).await
}

pub(crate) async fn a_resumed_session_repeats_exactly_its_unacknowledged_messages(
    target: BrokerUnderTest,
) -> Result<()> {
    let replaced =
        "a connect expiry=3600; a hold; a subscribe data qos=1 id=2; a publish data first qos=1; sync
                    a subscribe data qos=2; a connect node=1 resume";
    let retained = "b connect; b publish data/1 first qos=2 retain; b publish data/2 second retain; sync
                    a connect expiry=3600; a hold; a subscribe data/# qos=2; sync; a connect node=1 resume";
    let cases = [
        ScriptTestCase::new(replaced, "a", "data a:first qos=1 dup same-packet-id id=2"),
        ScriptTestCase::new(retained, "a", "data/1 b:first qos=2 retain dup same-packet-id"),
    ];
    check(target, cases).await
}

pub(crate) async fn a_pipelined_change_to_qos_0_ends_delivery_from_the_queue(
    target: BrokerUnderTest,
) -> Result<()> {
    let script = "a connect v3 resume; b connect expiry=3600; a subscribe data qos=2
                  b subscribe data qos=2; b subscribe data; sync; a publish data once qos=2";
    check(target, [ScriptTestCase::new(script, "b", "data a:once qos=0")]).await
}

pub(crate) async fn an_abandoned_connect_does_not_disconnect_its_successor(
    target: BrokerUnderTest,
) -> Result<()> {
    let cases = ["", "v3 resume"].map(|session| {
        let script = format!(
            "a abandon; a connect node=1 {session}; a subscribe data qos=1; sync; a publish data alive qos=1"
        );
        ScriptTestCase::new(script, "a", "data a:alive qos=1")
    });
    check(target, cases).await
}

/// MQTT lets a server choose any member (4.8.2), and mosquitto also chooses offline members. The reference
/// script therefore ends the dead member's session.
pub(crate) async fn a_shared_subscription_prefers_a_live_member(target: BrokerUnderTest) -> Result<()> {
    let jobs = repeat(10, |n| format!("a publish jobs job{n} qos=1"));
    let script = |session: &str| {
        format!(
            "dead connect node=1 {session} will=status/1:gone; dead subscribe $share/workers/jobs qos=1
             live connect node=2; live subscribe $share/workers/jobs qos=1; a connect; sync
             dead drop; sync; {jobs}"
        )
    };
    let case = ScriptTestCase::new(script("expiry=3600"), "live", "jobs a:job9 qos=1");
    let mut cases = vec![ScriptTestCase { reference: Some(script("")), ..case }];
    // With `sessions = node`, messages stay with a member until its session ends, as MQTT allows.
    if matches!(target, BrokerUnderTest::Single | BrokerUnderTest::Cluster) {
        cases.push(jobs_of_a_dead_member(&jobs));
    }
    check(target, cases).await
}

/// A member dies with unacknowledged jobs. mosquitto does not reassign them, so its script republishes them.
fn jobs_of_a_dead_member(jobs: &str) -> ScriptTestCase {
    let script = |session: &str, again: &str| {
        format!(
            "dead connect node=1 {session}; dead subscribe $share/workers/jobs qos=1; dead hold; a connect; sync
             {jobs}; sync; live connect node=2; live subscribe $share/workers/jobs qos=1; sync
             dead drop; {again}; a drop"
        )
    };
    let case = ScriptTestCase::new(script("expiry=3600", ""), "live", "jobs a:job9 qos=1");
    ScriptTestCase { reference: Some(script("", jobs)), ..case }
}
