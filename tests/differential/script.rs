//! Scripts and their text form.
//!
//! Steps are separated by newlines or semicolons. Topics and client names are local to one run of the script.
//! A client's consecutive packets are sent in one write. It waits for responses only if a step says so.
//!
//! | Step | Meaning |
//! |---|---|
//! | `a connect [v3] [node=N] [resume] [expiry=S]` | CONNECT on a new socket, which is a takeover if `a` is connected. The defaults are MQTT 5.0 and a clean start |
//! | `… [will=TOPIC:PAYLOAD] [will-qos=Q] [will-retain] [will-delay=S]` | The will of that CONNECT. Its topic must be under `status/` |
//! | `a publish TOPIC PAYLOAD [qos=Q] [retain] [expiry=S] [properties] [user-properties=N]` | PUBLISH. The payload `-` is empty |
//! | `a subscribe FILTER [qos=Q] [no-local] [as-published] [handling=H] [id=N]` | SUBSCRIBE |
//! | `a unsubscribe FILTER` | UNSUBSCRIBE |
//! | `a await` | Waits for the responses to all of `a`'s packets |
//! | `a receive PAYLOAD` | Waits until `a` has received that message |
//! | `a hold [pubcomp]` | This connection stops acknowledging deliveries, or withholds only PUBCOMP |
//! | `a disconnect [will]` | DISCONNECT, optionally with reason 0x04 |
//! | `a drop` | Closes the connection without DISCONNECT |
//! | `a abandon [node=N]` | Sends a clean CONNECT and closes the connection without waiting for CONNACK |
//! | `sync` | Waits until all earlier steps have taken effect, and records what each client has observed |
//! | `elapse` | As `sync`, but also waits until all intervals of one second have passed |

use std::fmt;
use std::str::FromStr;

use anyhow::{Context, Error, Result, bail, ensure};
use revoq_mqtt::{QoS, RetainHandling, SubscribeOptions, Topic, TopicFilter, Version};

/// The only expiry or delay interval that elapses during a script, in seconds.
pub(crate) const SHORT_S: u32 = 1;
/// An interval that never elapses during a script, in seconds.
pub(crate) const LONG_S: u32 = 3600;
/// The prefix of all will topics. The runner's own client, `observer`, subscribes to it.
pub(crate) const WILL_TOPICS: &str = "status/";
/// The prefix of the filters that may overlap within a session.
pub(crate) const OVERLAPPING_TOPICS: &str = "many/";
/// The topic for shared subscriptions with several members.
pub(crate) const POOLED_TOPIC: &str = "many/jobs";

#[derive(Clone, Debug, Default)]
pub(crate) struct MqttTestScript(pub(crate) Vec<ScriptStep>);

#[derive(Clone, Debug)]
pub(crate) struct ScriptStep {
    pub(crate) text: String,
    pub(crate) kind: ScriptStepKind,
}

#[derive(Clone, Debug)]
pub(crate) enum ScriptStepKind {
    Client(String, ClientAction),
    Sync,
    Elapse,
}

#[derive(Clone, Debug)]
pub(crate) enum ClientAction {
    Connect(ConnectOptions),
    Publish(ScriptMessage),
    Subscribe(ScriptSubscription),
    Unsubscribe(TopicFilter),
    Await,
    Receive(String),
    Hold(WithheldAcks),
    Close(CloseMethod),
    Abandon { node: usize },
}

/// The acknowledgements that a connection withholds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WithheldAcks {
    All,
    PubComp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CloseMethod {
    Disconnect,
    DisconnectWithWill,
    Drop,
}

#[derive(Clone, Debug)]
pub(crate) struct ConnectOptions {
    pub(crate) version: Version,
    /// Taken modulo the number of nodes.
    pub(crate) node: usize,
    pub(crate) resume: bool,
    pub(crate) expiry_s: u32,
    pub(crate) will: Option<ScriptMessage>,
    pub(crate) will_delay_s: u32,
}

#[derive(Clone, Debug)]
pub(crate) struct ScriptMessage {
    pub(crate) topic: Topic,
    pub(crate) payload: String,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) expiry_s: Option<u32>,
    pub(crate) has_properties: bool,
    /// The number of additional User Properties.
    pub(crate) user_properties: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScriptSubscription {
    pub(crate) filter: TopicFilter,
    pub(crate) options: SubscribeOptions,
    pub(crate) id: Option<u32>,
}

impl ConnectOptions {
    /// A clean MQTT 5.0 session without a will.
    pub(crate) fn clean(node: usize) -> ConnectOptions {
        ConnectOptions { version: Version::V5, node, resume: false, expiry_s: 0, will: None, will_delay_s: 0 }
    }

    /// Whether the session outlives the connection.
    pub(crate) fn is_persistent(&self) -> bool {
        if self.version.is_v5() { self.expiry_s > 0 } else { self.resume }
    }
}

impl ScriptMessage {
    pub(crate) fn new(topic: &str, payload: &str, qos: QoS) -> Result<ScriptMessage> {
        let payload = if payload == "-" { String::new() } else { payload.to_owned() };
        Ok(ScriptMessage {
            topic: topic.parse()?,
            payload,
            qos,
            retain: false,
            expiry_s: None,
            has_properties: false,
            user_properties: 0,
        })
    }
}

impl ScriptSubscription {
    pub(crate) fn matches(&self, topic: &Topic) -> bool {
        match self.filter.share() {
            Some((_, filter)) => revoq_mqtt::matches(&filter, topic),
            None => revoq_mqtt::matches(&self.filter, topic),
        }
    }
}

impl fmt::Display for MqttTestScript {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|step| writeln!(f, "    {}", step.text))
    }
}

impl FromStr for MqttTestScript {
    type Err = Error;

    fn from_str(text: &str) -> Result<MqttTestScript> {
        let lines = text.split(['\n', ';']).filter(|line| !line.trim().is_empty());
        lines
            .map(|line| line.parse::<ScriptStep>().with_context(|| format!("in {line:?}")))
            .collect::<Result<_>>()
            .map(MqttTestScript)
    }
}

impl FromStr for ScriptStep {
    type Err = Error;

    fn from_str(text: &str) -> Result<ScriptStep> {
        let mut words = StepParser(text.split_whitespace().collect());
        let text = words.0.join(" ");
        let kind = match words.positional()? {
            "sync" => ScriptStepKind::Sync,
            "elapse" => ScriptStepKind::Elapse,
            client => ScriptStepKind::Client(client.to_owned(), words.action()?),
        };
        ensure!(words.0.is_empty(), "unknown options {:?}", words.0);
        Ok(ScriptStep { text, kind })
    }
}

/// The words of a step that have not been parsed yet.
struct StepParser<'a>(Vec<&'a str>);

impl<'a> StepParser<'a> {
    fn action(&mut self) -> Result<ClientAction> {
        Ok(match self.positional()? {
            "connect" => ClientAction::Connect(self.login()?),
            "publish" => ClientAction::Publish(self.message()?),
            "subscribe" => ClientAction::Subscribe(self.subscription()?),
            "unsubscribe" => ClientAction::Unsubscribe(self.positional()?.parse()?),
            "await" => ClientAction::Await,
            "receive" => ClientAction::Receive(self.positional()?.to_owned()),
            "hold" => ClientAction::Hold(if self.flag("pubcomp") {
                WithheldAcks::PubComp
            } else {
                WithheldAcks::All
            }),
            "disconnect" if self.flag("will") => ClientAction::Close(CloseMethod::DisconnectWithWill),
            "disconnect" => ClientAction::Close(CloseMethod::Disconnect),
            "drop" => ClientAction::Close(CloseMethod::Drop),
            "abandon" => ClientAction::Abandon { node: self.node()? },
            other => bail!("unknown action {other:?}"),
        })
    }

    fn login(&mut self) -> Result<ConnectOptions> {
        let mut login = ConnectOptions::clean(self.node()?);
        if self.flag("v3") {
            login.version = Version::V311;
        }
        login.resume = self.flag("resume");
        login.expiry_s = self.number("expiry")?.unwrap_or(0);
        if let Some(will) = self.value("will") {
            let (topic, payload) = will.split_once(':').context("a will is TOPIC:PAYLOAD")?;
            let will = ScriptMessage::new(topic, payload, self.qos("will-qos")?)?;
            login.will = Some(ScriptMessage { retain: self.flag("will-retain"), ..will });
            login.will_delay_s = self.number("will-delay")?.unwrap_or(0);
        }
        Ok(login)
    }

    fn message(&mut self) -> Result<ScriptMessage> {
        let message = ScriptMessage::new(self.positional()?, self.positional()?, self.qos("qos")?)?;
        let retain = self.flag("retain");
        let has_properties = self.flag("properties");
        let user_properties = self.number("user-properties")?.unwrap_or(0);
        Ok(ScriptMessage {
            retain,
            has_properties,
            user_properties,
            expiry_s: self.number("expiry")?,
            ..message
        })
    }

    fn subscription(&mut self) -> Result<ScriptSubscription> {
        let filter = self.positional()?.parse()?;
        let retain_handling = match self.number("handling")? {
            None | Some(0) => RetainHandling::Send,
            Some(1) => RetainHandling::SendIfNew,
            Some(2) => RetainHandling::DoNotSend,
            Some(other) => bail!("handling={other} is not 0, 1 or 2"),
        };
        let no_local = self.flag("no-local");
        let retain_as_published = self.flag("as-published");
        let options =
            SubscribeOptions { qos: self.qos("qos")?, no_local, retain_as_published, retain_handling };
        Ok(ScriptSubscription { filter, options, id: self.number("id")? })
    }

    fn positional(&mut self) -> Result<&'a str> {
        ensure!(!self.0.is_empty(), "an argument is missing");
        Ok(self.0.remove(0))
    }

    fn flag(&mut self, name: &str) -> bool {
        self.0.iter().position(|word| *word == name).map(|index| self.0.remove(index)).is_some()
    }

    fn value(&mut self, name: &str) -> Option<&'a str> {
        let prefix = format!("{name}=");
        let index = self.0.iter().position(|word| word.starts_with(&prefix))?;
        self.0.remove(index).strip_prefix(&prefix)
    }

    fn number(&mut self, name: &str) -> Result<Option<u32>> {
        Ok(self.value(name).map(str::parse).transpose()?)
    }

    fn node(&mut self) -> Result<usize> {
        Ok(usize::try_from(self.number("node")?.unwrap_or(0))?)
    }

    fn qos(&mut self, name: &str) -> Result<QoS> {
        Ok(QoS::try_from(u8::try_from(self.number(name)?.unwrap_or(0))?)?)
    }
}
