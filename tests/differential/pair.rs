//! Runs scripts against both mosquitto and a target.

use std::time::Duration;

use anyhow::{Result, bail};

use crate::allowed;
use crate::brokers::{BrokerUnderTest, RunningBroker};
use crate::comparison::difference;
use crate::runner::run;
use crate::script::MqttTestScript;
use crate::transcript::ScriptRunTranscript;

/// A step that takes longer than this has failed, even on an overloaded machine.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of scripts that run at once.
pub(crate) const CONCURRENCY: usize = 12;

pub(crate) struct BrokerPair {
    reference: RunningBroker,
    pub(crate) target: RunningBroker,
}

impl BrokerPair {
    pub(crate) async fn start(target: BrokerUnderTest) -> Result<BrokerPair> {
        Ok(BrokerPair {
            reference: RunningBroker::start(BrokerUnderTest::Mosquitto("")).await?,
            target: RunningBroker::start(target).await?,
        })
    }

    pub(crate) async fn stop(self) -> Result<()> {
        self.target.stop().await?;
        self.reference.stop().await
    }

    /// Runs the script against mosquitto.
    pub(crate) async fn expected(&self, script: &MqttTestScript) -> Result<ScriptRunTranscript> {
        let transcript = run_on(&self.reference, script, None, STEP_TIMEOUT).await?;
        if let Some(error) = &transcript.error {
            bail!("mosquitto failed at {error}\n{script}");
        }
        Ok(transcript)
    }

    /// Runs the script against the target, and describes the first difference.
    pub(crate) async fn compare(
        &self,
        script: &MqttTestScript,
        expected: &ScriptRunTranscript,
        step_timeout: Duration,
    ) -> Option<String> {
        match run_on(&self.target, script, Some(expected), step_timeout).await {
            Ok(actual) => difference(expected, &actual),
            Err(error) => Some(format!("{error:#}")),
        }
    }
}

async fn run_on(
    broker: &RunningBroker,
    script: &MqttTestScript,
    expected: Option<&ScriptRunTranscript>,
    step_timeout: Duration,
) -> Result<ScriptRunTranscript> {
    if !(broker.endpoint.is_mosquitto && allowed::needs_own_mosquitto(script)) {
        return Ok(run(script, &broker.endpoint, expected, step_timeout).await);
    }
    let own = Box::pin(RunningBroker::start(broker.target)).await?;
    let transcript = run(script, &own.endpoint, expected, step_timeout).await;
    Box::pin(own.stop()).await?;
    Ok(transcript)
}
