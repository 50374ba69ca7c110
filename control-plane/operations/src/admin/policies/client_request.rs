//! Client requests for testing policies.

use std::str::FromStr;

use revoq_credentials::policy::QoS;
use revoq_mqtt::{Fault, Topic, TopicFilter};
use revoq_proto::v1::PolicyAction as Action;
use revoq_replica::Error;

/// A request that MQTT allows.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PolicyTestRequest {
    Connect,
    Publish { topic: Topic, qos: QoS, retain: bool },
    Subscribe { filter: TopicFilter, qos: QoS },
    Receive { topic: Topic, qos: QoS },
}

impl PolicyTestRequest {
    /// Validates and builds a request. Arguments that do not apply to `action` must be empty, 0 or `false`.
    pub(crate) fn new(
        action: Action,
        topic: &str,
        qos: u32,
        retain: bool,
    ) -> Result<PolicyTestRequest, Error> {
        let known = u8::try_from(qos).ok().and_then(QoS::from_code);
        let known = known.ok_or_else(|| Error::invalid("qos", qos, "give 0, 1 or 2"))?;
        if retain && action != Action::Publish {
            return Err(Error::invalid("retain", retain, "only messages are retained: use it with publish"));
        }
        match action {
            Action::Connect if !topic.is_empty() => {
                Err(Error::invalid("topic", topic, "omit it: connect has no topic"))
            }
            Action::Connect if qos != 0 => Err(Error::invalid("qos", qos, "omit it: connect has no QoS")),
            Action::Connect => Ok(PolicyTestRequest::Connect),
            Action::Publish => Ok(PolicyTestRequest::Publish { topic: parse(topic)?, qos: known, retain }),
            Action::Subscribe => Ok(PolicyTestRequest::Subscribe { filter: parse(topic)?, qos: known }),
            Action::Receive => Ok(PolicyTestRequest::Receive { topic: parse(topic)?, qos: known }),
            Action::Unspecified => Err(unknown_action(action.into())),
        }
    }
}

pub(super) fn unknown_action(code: i32) -> Error {
    Error::invalid("action", code, "give connect, publish, subscribe or receive")
}

/// Parses a topic name or topic filter. The error names the violated rule (MQTT 4.7, 4.8.2).
fn parse<T: FromStr<Err = Fault>>(topic: &str) -> Result<T, Error> {
    topic.parse::<T>().map_err(|fault| {
        let rule = match fault {
            Fault::TopicEmpty | Fault::FilterEmpty => "give a topic, such as devices/pump-7/state",
            Fault::StringTooLong => "at most 65535 bytes",
            Fault::NullCharacter => "it must not contain a null character",
            Fault::TopicWildcard => "a topic name must not contain + or #; only topic filters may",
            Fault::Share => "a shared subscription is $share/NAME/FILTER, as in $share/workers/a/#",
            _ => "+ and # must occupy a whole topic level, and # must be last, as in a/+/b/#",
        };
        Error::invalid("topic", topic, rule)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use Action::{Connect, Publish, Subscribe};

    #[test]
    fn valid_topics_and_filters_are_accepted() {
        let of = |action, topic: &str| PolicyTestRequest::new(action, topic, 0, false);
        assert_eq!(of(Connect, "").expect("connect needs no topic"), PolicyTestRequest::Connect);
        for topic in ["a", "/", "a//b", "$SYS/x", "ä b"] {
            of(Publish, topic).expect(topic);
        }
        for filter in ["#", "+", "+/+", "/#", "a/+/b/#", "$share/g/#", "$share/g//", "$queue/a", "$SYS/#"] {
            of(Subscribe, filter).expect(filter);
        }
    }

    #[test]
    fn errors_name_the_field_value_and_remedy() {
        let long = "x".repeat(65_536);
        for (action, topic, qos, retain, expected) in [
            (Publish, "", 0, false, "topic `` is not valid: give a topic"),
            (Publish, "a/#", 0, false, "topic `a/#` is not valid: a topic name must not contain"),
            (Publish, "a\0", 0, false, "must not contain a null character"),
            (Publish, &long, 0, false, "at most 65535 bytes"),
            (Publish, "a", 3, false, "qos `3` is not valid: give 0, 1 or 2"),
            (Publish, "a", 256, false, "qos `256`"),
            (Subscribe, "", 0, false, "topic `` is not valid: give a topic"),
            (Subscribe, "a/#/b", 0, false, "topic `a/#/b` is not valid: + and # must occupy"),
            (Subscribe, "a+", 0, false, "a whole topic level"),
            (Subscribe, "$share/g", 0, false, "$share/NAME/FILTER"),
            (Subscribe, "$share//a", 0, false, "$share/NAME/FILTER"),
            (Subscribe, "$share/g/", 0, false, "$share/NAME/FILTER"),
            (Subscribe, "$share/+/a", 0, false, "$share/NAME/FILTER"),
            (Subscribe, "a", 0, true, "retain `true` is not valid: only messages"),
            (Connect, "a", 0, false, "topic `a` is not valid: omit it"),
            (Connect, "", 1, false, "qos `1` is not valid: omit it"),
            (Connect, "", 0, true, "retain"),
        ] {
            let refused = PolicyTestRequest::new(action, topic, qos, retain);
            let error = refused.expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
