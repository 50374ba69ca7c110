//! The rules that select and rename the topics of a bridge, and its options.

use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Encode};
use revoq_mqtt::TopicFilter;

use crate::NameError;
use crate::limits::BRIDGE_RULE_BYTES_MAX;

const SYNTAX: &str = "write FILTER [in|out|both [QOS [LOCAL_PREFIX [REMOTE_PREFIX]]]], with double quotes around \
                      a value that is empty or has spaces";
const QOS_RANGE: &str = "the QoS must be 0, 1 or 2";

/// The options with which a bridge adapts to its peer. Any but the defaults need the feature `format-5`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct BridgeOptions {
    /// Whether each connection starts a new session at the peer.
    #[n(0)]
    pub clean_session: bool,
    /// Whether outbound messages lose their RETAIN flag.
    #[n(1)]
    pub omits_retain: bool,
    /// The maximum number of outbound messages per second.
    #[n(2)]
    pub rate: Option<u32>,
    /// The protocol to request in the TLS handshake (RFC 7301).
    #[n(3)]
    pub alpn: Option<String>,
    /// The topic at the peer that has `1` while the bridge is connected, and otherwise `0`.
    #[n(4)]
    pub state_topic: Option<String>,
    /// The outbound messages that wait for the next connection.
    #[n(5)]
    pub offline_queue: OfflineQueue,
}

/// The outbound messages that wait for the next connection. The current retained message of a topic always does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum OfflineQueue {
    /// Every message.
    #[default]
    #[n(0)]
    All,
    /// Those that are forwarded with QoS 1, as in mosquitto.
    #[n(1)]
    Qos1,
    /// No other message, as in mosquitto with `cleansession true`.
    #[n(2)]
    None,
}

impl FromStr for OfflineQueue {
    type Err = NameError;

    fn from_str(text: &str) -> Result<OfflineQueue, NameError> {
        let mut all = [OfflineQueue::All, OfflineQueue::Qos1, OfflineQueue::None].into_iter();
        all.find(|one| one.to_string() == text)
            .ok_or_else(|| NameError::new("offline_queue", text, "give all, qos1 or none"))
    }
}

impl fmt::Display for OfflineQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            OfflineQueue::All => "all",
            OfflineQueue::Qos1 => "qos1",
            OfflineQueue::None => "none",
        })
    }
}

/// The direction in which a rule forwards messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum BridgeDirection {
    /// From the peer to this cluster.
    #[n(0)]
    In,
    /// From this cluster to the peer.
    #[n(1)]
    Out,
    /// In both directions.
    #[n(2)]
    Both,
}

impl FromStr for BridgeDirection {
    type Err = NameError;

    fn from_str(text: &str) -> Result<BridgeDirection, NameError> {
        match text.to_ascii_lowercase().as_str() {
            "in" => Ok(BridgeDirection::In),
            "out" => Ok(BridgeDirection::Out),
            "both" => Ok(BridgeDirection::Both),
            _ => Err(NameError::new("direction", text, "give in, out or both")),
        }
    }
}

impl fmt::Display for BridgeDirection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            BridgeDirection::In => "in",
            BridgeDirection::Out => "out",
            BridgeDirection::Both => "both",
        })
    }
}

/// Forwards the topics that match a prefix followed by the filter, and replaces that prefix with the other one.
///
/// The text form is the value of mosquitto's `topic` option, with its defaults: `out`, at QoS 0.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct BridgeRule {
    /// The direction.
    #[n(0)]
    pub direction: BridgeDirection,
    /// The filter without a prefix. If it is empty, the two prefixes are whole topics.
    #[n(1)]
    pub filter: String,
    /// The maximum QoS, from 0 to 2.
    #[n(2)]
    pub qos: u8,
    /// The prefix in this cluster.
    #[n(3)]
    pub local_prefix: String,
    /// The prefix at the peer.
    #[n(4)]
    pub remote_prefix: String,
}

impl BridgeRule {
    /// Whether the rule forwards messages from the peer.
    pub fn is_inbound(&self) -> bool {
        self.direction != BridgeDirection::Out
    }

    /// Whether the rule forwards messages to the peer.
    pub fn is_outbound(&self) -> bool {
        self.direction != BridgeDirection::In
    }

    /// The whole filter in this cluster.
    pub fn local_filter(&self) -> String {
        format!("{}{}", self.local_prefix, self.filter)
    }

    /// The whole filter at the peer.
    pub fn remote_filter(&self) -> String {
        format!("{}{}", self.remote_prefix, self.filter)
    }

    /// Checks that both whole filters are valid, and that messages can flow between them.
    pub fn check(&self) -> Result<(), NameError> {
        self.problem().map_or(Ok(()), |problem| Err(NameError::new("rule", &self.to_string(), problem)))
    }

    fn problem(&self) -> Option<&'static str> {
        let local = self.local_filter();
        let remote = self.remote_filter();
        let filters = [&local, &remote].map(|text| text.parse::<TopicFilter>().ok());
        let is_under = |prefix: &str| local.starts_with(prefix);
        Some(if self.qos > 2 {
            QOS_RANGE
        } else if local.len() + self.remote_prefix.len() > BRIDGE_RULE_BYTES_MAX {
            "the filter and the prefixes may have 512 bytes in total"
        } else if self.local_prefix.contains(['+', '#']) || self.remote_prefix.contains(['+', '#']) {
            "a prefix cannot contain a wildcard"
        } else if local.is_empty() || remote.is_empty() {
            "an empty filter needs both prefixes"
        } else if local.contains(char::is_control) || remote.contains(char::is_control) {
            "remove the control characters"
        } else if filters.contains(&None) {
            "a wildcard must be a whole level of the filter and # the last one, so a prefix before it must end in /"
        } else if filters.iter().flatten().any(TopicFilter::is_shared) {
            "a bridge cannot use a shared subscription"
        } else if is_under("$SYS/")
            || is_under("$revoq/certificate/")
            || (self.is_inbound() && is_under("$revoq/events"))
        {
            "these topics are reserved in this cluster; give another filter, or a local prefix"
        } else {
            return None;
        })
    }
}

impl FromStr for BridgeRule {
    type Err = NameError;

    fn from_str(line: &str) -> Result<BridgeRule, NameError> {
        let invalid = |problem| NameError::new("rule", line, problem);
        let words =
            words(line).filter(|words| (1..=5).contains(&words.len())).ok_or_else(|| invalid(SYNTAX))?;
        let word = |at: usize, default: &str| words.get(at).copied().unwrap_or(default).to_owned();
        let rule = BridgeRule {
            filter: word(0, ""),
            direction: word(1, "out").parse().map_err(|_| invalid(SYNTAX))?,
            qos: word(2, "0").parse().map_err(|_| invalid(QOS_RANGE))?,
            local_prefix: word(3, ""),
            remote_prefix: word(4, ""),
        };
        rule.check().map(|()| rule)
    }
}

impl fmt::Display for BridgeRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted = |word: &str| {
            if word.is_empty() || word.contains(' ') { format!("\"{word}\"") } else { word.to_owned() }
        };
        write!(f, "{} {} {}", quoted(&self.filter), self.direction, self.qos)?;
        if self.local_prefix.is_empty() && self.remote_prefix.is_empty() {
            return Ok(());
        }
        write!(f, " {} {}", quoted(&self.local_prefix), quoted(&self.remote_prefix))
    }
}

/// Splits a line at white space outside double quotes. Returns `None` if a quote is not closed.
fn words(line: &str) -> Option<Vec<&str>> {
    let mut words = Vec::new();
    let mut rest = line.trim();
    while !rest.is_empty() {
        let (word, after) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
        };
        words.push(word);
        rest = after.trim_start();
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_lines_of_mosquitto_are_parsed() {
        for (line, text, local, remote) in [
            ("a/#", "a/# out 0", "a/#", "a/#"),
            (" #\tBOTH  2 here/ there/\r\n", "# both 2 here/ there/", "here/#", "there/#"),
            ("$SYS/# in 1 old/", r#"$SYS/# in 1 old/ """#, "old/$SYS/#", "$SYS/#"),
            (r#""" in 0 total $SYS/total"#, r#""" in 0 total $SYS/total"#, "total", "$SYS/total"),
            (r#""a b/+" out 1 "" x-"#, r#""a b/+" out 1 "" x-"#, "a b/+", "x-a b/+"),
        ] {
            let rule: BridgeRule = line.parse().expect(line);
            assert_eq!([rule.to_string(), rule.local_filter(), rule.remote_filter()], [text, local, remote]);
            assert_eq!(text.parse::<BridgeRule>(), Ok(rule));
        }
    }

    #[test]
    fn an_invalid_rule_names_its_problem() {
        let longest = "a".repeat(BRIDGE_RULE_BYTES_MAX);
        longest.parse::<BridgeRule>().expect("at the limit");
        let long = longest + " in 0 a";
        let limit = BRIDGE_RULE_BYTES_MAX.to_string();
        for (line, problem) in [
            (long.as_str(), limit.as_str()),
            ("", "write FILTER"),
            ("\"a in", "write FILTER"),
            ("topic a in", "write FILTER"),
            ("a in 1 b c d", "write FILTER"),
            ("a in 3", "QoS"),
            ("a in b/", "QoS"),
            ("a in 1 +/", "a prefix cannot"),
            ("\"\" in 1 a", "both prefixes"),
            ("a\0", "control"),
            ("a/#/b", "whole level"),
            ("# out 1 site", "end in /"),
            ("# in 1 a/ $share/g/", "shared"),
            ("$SYS/#", "reserved"),
            ("$revoq/events/# both", "reserved"),
        ] {
            let error = line.parse::<BridgeRule>().expect_err(line);
            assert!(error.rule.contains(problem), "{error}");
        }
    }
}
