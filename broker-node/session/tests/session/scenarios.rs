//! Runs `scenarios/*.txt`. Each block has steps, then `----`, then the expected output up to the next empty
//! line.
//!
//! With `REVOQ_REWRITE=1` in the environment, the files are rewritten with the actual output. Review the diff
//! afterwards.

#![expect(clippy::disallowed_methods, reason = "the sans-IO rule is for the library, not its tests")]

use std::fmt::Write;
use std::path::{Path, PathBuf};

use revoq_mqtt::QoS;
use revoq_session::Config;

use crate::driver::ScriptedDriver;

const SEPARATOR: &str = "----";
const REWRITE: &str = "REVOQ_REWRITE";

#[test]
fn scenarios_produce_their_expected_output() {
    let rewrite = std::env::var(REWRITE).is_ok();
    let mut wrong = Vec::new();
    for path in files() {
        let expected = std::fs::read_to_string(&path).expect("a scenario can be read");
        let actual = play(&expected, false);
        if actual == expected {
            continue;
        }
        if rewrite {
            std::fs::write(&path, &actual).expect("a scenario can be written");
        } else {
            wrong.push(format!("{}\n{}", path.display(), difference(&expected, &actual)));
        }
    }
    assert!(wrong.is_empty(), "set {REWRITE}=1 to accept:\n{}", wrong.join("\n"));
}

/// A session that is serialized and moved to another broker node behaves as it would on the original node.
#[test]
fn scenarios_have_the_same_output_after_session_migration() {
    for path in files() {
        let expected = std::fs::read_to_string(&path).expect("a scenario can be read");
        let actual = play(&expected, true);
        assert!(actual == expected, "{}\n{}", path.display(), difference(&expected, &actual));
    }
}

fn files() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/session/scenarios");
    let entries = std::fs::read_dir(directory).expect("the scenario directory exists");
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.expect("an entry").path()).collect();
    files.sort();
    assert!(!files.is_empty(), "no scenario files found");
    files
}

/// Returns the scenario with the output of this run. Comment lines start with `#`, and `new` starts a
/// connection.
fn play(text: &str, migrates: bool) -> String {
    let mut out = String::new();
    let mut driver = ScriptedDriver::new(Config::default());
    let mut output = Vec::new();
    let mut expectation = false;
    for line in text.lines() {
        if line.is_empty() {
            expectation = false;
        } else if expectation {
            continue;
        } else if line == SEPARATOR {
            expectation = true;
            writeln!(out, "{SEPARATOR}").expect("writing to a String cannot fail");
            for line in output.drain(..) {
                writeln!(out, "{line}").expect("writing to a String cannot fail");
            }
            continue;
        } else if let Some(limits) = line.strip_prefix("new") {
            driver = ScriptedDriver::new(config(limits));
            driver.migrates = migrates;
        } else if !line.starts_with('#') {
            output.append(&mut driver.run(line));
        }
        writeln!(out, "{line}").expect("writing to a String cannot fail");
    }
    assert!(output.is_empty(), "steps without {SEPARATOR}: {output:?}");
    out
}

fn config(limits: &str) -> Config {
    let mut config = Config::default();
    for limit in limits.split_whitespace() {
        let (name, value) = limit.split_once('=').expect("name=value");
        let number: usize = value.parse().unwrap_or_default();
        let small = u16::try_from(number).unwrap_or(u16::MAX);
        match name {
            "methods" => config.authentication_methods = &["SCRAM"],
            "shared" => config.shared_subscription_available = number == 1,
            "qos_max" => {
                config.qos_max = QoS::try_from(u8::try_from(number).unwrap_or(u8::MAX)).expect("0, 1 or 2");
            }
            "session_expiry_s_max" => config.session_expiry_s_max = number.try_into().expect("32 bits"),
            "receive_max" => config.receive_max = small,
            "inflight_max" => config.inflight_max = small,
            "topic_alias_max" => config.topic_alias_max = small,
            "keepalive_s_max" => config.keepalive_s_max = Some(small),
            "queue_max" => config.queue_max = number,
            "subscriptions_max" => config.subscriptions_max = number,
            "wildcards" => config.wildcard_subscription_available = number == 1,
            "subscription_ids" => config.subscription_id_available = number == 1,
            "payload_format" => config.payload_format_checked = number == 1,
            "publish_rate_max" => config.publish_rate_max = number.try_into().ok(),
            "publish_bytes_rate_max" => config.publish_bytes_rate_max = number.try_into().ok(),
            "response_information" => config.response_information = value.parse().ok(),
            "server_reference" => config.server_reference = value.parse().ok(),
            "transient_reason_codes" => config.transient_reason_codes = number == 1,
            "topic_levels_max" => config.topic_levels_max = number,
            "write_bytes_high" => config.write_bytes_high = number,
            other => panic!("{other}: no such limit"),
        }
    }
    config
}

fn difference(expected: &str, actual: &str) -> String {
    let mut out = String::new();
    for (number, (expected, actual)) in expected.lines().zip(actual.lines()).enumerate() {
        if expected != actual {
            write!(out, "  line {}\n  - {expected}\n  + {actual}", number + 1).expect("a string");
            return out;
        }
    }
    out.push_str("  the outputs differ in length");
    out
}
