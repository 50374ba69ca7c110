//! Every session error: MQTT 5.0 clients receive DISCONNECT, and MQTT 3.1.1 connections close silently.

use revoq_mqtt::{QoS, ReasonCode, Version};
use revoq_session::{Config, Error};

use crate::driver::ScriptedDriver;

const V5: &str = "connect v=5 id=a";
const V311: &str = "connect v=3.1.1 id=a";

/// Low limits, so that a single step can exceed each one.
fn config() -> Config {
    Config {
        qos_max: QoS::AtLeastOnce,
        retain_available: false,
        receive_max: 1,
        topic_alias_max: 2,
        topic_levels_max: 3,
        packet_size_max: 64,
        ..Config::default()
    }
}

/// A connected client's last step, and the reason code that ends the session.
const FAULTS: &[(&str, &str)] = &[
    ("connect id=a", "82"),
    ("pingresp", "82"),
    ("publish topic=t qos=2 id=1", "9b"),
    ("publish topic=a/b/c/d", "90"),
    ("publish topic=t size=100", "95"),
    // Codec faults: reserved type, reserved flags, packet identifier 0, wildcard in a topic, no filter.
    ("bytes 00 00", "81"),
    ("bytes c1 00", "81"),
    ("bytes 40 02 00 00", "81"),
    ("bytes 30 ff ff ff ff", "81"),
];

/// Packets that only servers send: CONNACK, SUBACK, UNSUBACK.
const V311_FAULTS: &[(&str, &str)] =
    &[("bytes 20 02 00 00", "82"), ("bytes 90 03 00 01 00", "82"), ("bytes b0 02 00 01", "82")];

/// The same packets in MQTT 5.0, and errors that are specific to MQTT 5.0.
const V5_FAULTS: &[(&str, &str)] = &[
    ("bytes 20 03 00 00 00", "82"),
    ("bytes 90 04 00 01 00 00", "82"),
    ("bytes b0 04 00 01 00 00", "82"),
    ("auth", "82"),
    ("publish topic=t retain", "9a"),
    ("publish topic=t subscription_id=1", "82"),
    ("publish topic=t alias=3", "94"),
    ("publish alias=1", "82"),
    ("disconnect expiry=1", "82"),
    // A topic alias of zero, a wildcard in a topic, an empty filter, no filter at all, a repeated property.
    ("bytes 30 07 00 01 74 03 23 00 00", "94"),
    ("bytes 30 04 00 01 23 00", "90"),
    ("bytes 82 06 00 01 00 00 00 00", "8f"),
    ("bytes 82 03 00 01 00", "82"),
    ("bytes 30 0e 00 01 74 0a 02 00 00 00 01 02 00 00 00 01", "82"),
];

#[test]
fn errors_send_disconnect_to_version_5_clients() {
    for (step, code) in FAULTS.iter().chain(V5_FAULTS) {
        let output = ScriptedDriver::connected(config(), V5).run(step);
        assert_eq!(output.len(), 2, "{step}: {output:?}");
        assert!(output[0].starts_with(&format!("Closed failed {code}: ")), "{step}: {output:?}");
        assert!(output[1].starts_with(&format!("> Disconnect {code} \"")), "{step}: {output:?}");
    }
}

#[test]
fn errors_close_older_connections_silently() {
    for (step, code) in FAULTS.iter().chain(V311_FAULTS) {
        let output = ScriptedDriver::connected(config(), V311).run(step);
        assert_eq!(output.len(), 1, "{step}: {output:?}");
        assert!(output[0].starts_with(&format!("Closed failed {code}: ")), "{step}: {output:?}");
    }
}

/// Starts an exchange (4.3), and then sends an acknowledgement that is out of sequence.
#[test]
fn an_acknowledgement_of_the_wrong_type_ends_the_session() {
    let table = [
        ("deliver topic=t qos=1", &[][..], "pubrec id=1"),
        ("deliver topic=t qos=1", &[], "pubcomp id=1"),
        ("deliver topic=t qos=2 granted=2", &[], "puback id=1"),
        ("deliver topic=t qos=2 granted=2", &[], "pubcomp id=1"),
        ("deliver topic=t qos=2 granted=2", &["pubrec id=1"], "puback id=1"),
    ];
    for (begins, later_steps, step) in table {
        let mut driver = ScriptedDriver::connected(config(), V5);
        driver.run(begins);
        for step in later_steps {
            driver.run(step);
        }
        let output = driver.run(step);
        assert!(output[0].starts_with("Closed failed 82: "), "{begins}, {later_steps:?}, {step}: {output:?}");
    }
}

#[test]
fn the_reason_string_is_omitted_without_problem_information() {
    let output =
        ScriptedDriver::connected(config(), "connect v=5 id=a no_problem_information").run("pingresp");
    assert_eq!(output[1], "> Disconnect 82");
}

#[test]
fn the_reason_string_is_omitted_if_it_does_not_fit() {
    let output =
        ScriptedDriver::connected(Config::default(), "connect v=5 id=a packet_size_max=25").run("pingresp");
    assert_eq!(output[1], "> Disconnect 82");
}

#[test]
fn the_will_is_published_after_an_error() {
    let output = ScriptedDriver::connected(config(), "connect v=5 id=a will=w").run("pingresp");
    assert!(output[0].ends_with("will=(w qos=0 payload=gone)"), "{output:?}");
}

#[test]
fn receive_maximum_ends_version_5_only() {
    let mut driver = ScriptedDriver::connected(config(), V5);
    driver.run("publish topic=t qos=1 id=1");
    let output = driver.run("publish topic=t qos=1 id=2");
    assert!(output[0].starts_with("Closed failed 93"), "{output:?}");
    let mut driver = ScriptedDriver::connected(config(), V311);
    driver.run("publish topic=t qos=1 id=1");
    assert!(driver.run("publish topic=t qos=1 id=2").is_empty());
    assert!(!driver.session.wants_bytes());
}

/// First packets that are not an acceptable CONNECT, and the response to each.
#[test]
fn bad_first_packets() {
    let long = format!("connect v=3.1.1 id={}", "x".repeat(1025));
    let table: &[(&str, &str, Option<&str>)] = &[
        // PINGREQ, PUBLISH, a TLS client hello, an HTTP request, a reserved type.
        ("bytes c0 00", "failed 82", None),
        ("bytes 30 03 00 01 74", "failed 82", None),
        ("bytes 16 03 01 02 00", "failed 81", None),
        ("bytes 47 45 54", "failed 82", None),
        ("bytes 00", "failed 82", None),
        // Protocol level 6, and an unknown protocol name.
        ("bytes 10 0c 00 04 4d 51 54 54 06 02 00 00 00 00", "failed 84", Some("> ConnAck 1")),
        ("bytes 10 0c 00 04 4d 51 54 58 04 02 00 00 00 00", "failed 84", None),
        // The reserved flag, in 3.1.1 and in 5.0.
        ("bytes 10 0d 00 04 4d 51 54 54 04 03 00 00 00 01 61", "failed 81", None),
        // A CONNECT above the size limit for unauthenticated clients.
        ("bytes 10 ff ff 7f", "failed 95", None),
        (&long, "refused 85", Some("> ConnAck 2")),
    ];
    for (step, cause, response) in table {
        let output = ScriptedDriver::new(Config::default()).run(step);
        assert!(output[0].starts_with(&format!("Closed {cause}")), "{step}: {output:?}");
        assert_eq!(output.get(1).map(String::as_str), *response, "{step}");
    }
}

/// MQTT 5.0 clients get an error in CONNACK in cases where older clients are accepted or silently
/// disconnected.
#[test]
fn version_5_connects_are_refused_with_a_code() {
    for (connect, code) in [
        ("connect v=5 id=a will=w will_qos=2", "9b"),
        ("connect v=5 id=a will=w will_retain", "9a"),
        ("connect v=5 id=a auth=x", "8c"),
    ] {
        let output = ScriptedDriver::new(config()).run(connect);
        assert_eq!(output, [format!("Closed refused {code}"), format!("> ConnAck {code}")], "{connect}");
    }
    // The reserved flag, which the codec rejects.
    let mut driver = ScriptedDriver::new(Config::default());
    driver.version = Version::V5;
    let output = driver.run("bytes 10 0e 00 04 4d 51 54 54 05 03 00 00 00 00 01 61");
    assert_eq!(output[1], "> ConnAck 81");
}

#[test]
fn exceeding_the_queue_byte_limit_ends_the_session() {
    let limits = Config { write_bytes_high: 1, queue_bytes_max: 100, ..Config::default() };
    let mut driver = ScriptedDriver::connected(limits, V5);
    driver.run("stall");
    driver.run("deliver topic=t");
    assert!(driver.run("deliver topic=t qos=1 size=1000").is_empty(), "one message always fits");
    let output = driver.run("deliver topic=t qos=1 size=10");
    assert!(output[0].starts_with("Closed failed 97"), "{output:?}");
}

#[test]
fn a_response_above_maximum_packet_size_ends_the_session() {
    let output =
        ScriptedDriver::connected(Config::default(), "connect v=5 id=a packet_size_max=5").run("timeout");
    assert_eq!(output, ["timeout None"], "CONNACK did not fit");
}

#[test]
fn the_driver_must_return_a_reason_code_for_each_filter() {
    let mut driver = ScriptedDriver::connected(Config::default(), V5);
    driver.run("subscribe id=1 a b");
    let output = driver.run("subscribed id=1 00");
    assert!(output[0].starts_with("Closed failed 83: the driver "), "{output:?}");
    assert_eq!(output[1], "> Disconnect 83", "internal errors have no reason string");
}

#[test]
fn each_error_has_its_reason_code() {
    let table = [
        (Error::ConnectExpected, ReasonCode::ProtocolError),
        (Error::ConnectTimeout(1), ReasonCode::MaximumConnectTime),
        (Error::KeepAliveTimeout(1), ReasonCode::KeepAliveTimeout),
        (Error::ReceiveMaximumExceeded(1), ReasonCode::ReceiveMaximumExceeded),
        (Error::TopicAliasInvalid { alias: 2, maximum: 1 }, ReasonCode::TopicAliasInvalid),
        (Error::TopicAliasUnknown(1), ReasonCode::ProtocolError),
        (Error::QosNotSupported { maximum: QoS::AtLeastOnce }, ReasonCode::QosNotSupported),
        (Error::RetainNotSupported, ReasonCode::RetainNotSupported),
        (Error::TopicTooDeep(1), ReasonCode::TopicNameInvalid),
        (Error::TooManyFilters(1), ReasonCode::QuotaExceeded),
        (Error::SubscriptionIdFromClient, ReasonCode::ProtocolError),
        (Error::SessionExpirySet, ReasonCode::ProtocolError),
        (Error::QueueFull { messages: 1, bytes: 1 }, ReasonCode::QuotaExceeded),
        (Error::ClientPacketSize { size: 2, maximum: 1 }, ReasonCode::PacketTooLarge),
        (Error::Driver("x"), ReasonCode::ImplementationSpecificError),
    ];
    for (error, code) in table {
        assert_eq!(error.reason_code(), code, "{error}");
    }
}
