//! Differential tests: the same packet sequences run against mosquitto and Revoq, and each client must
//! observe the same results. `script.rs` describes the sequences, and `allowed.rs` lists the accepted
//! differences.
//!
//! | Variable | Effect |
//! |---|---|
//! | `REVOQ_DIFFERENTIAL_SEED` | Runs the script of one seed, or of a range such as `0..50` |
//! | `REVOQ_DIFFERENTIAL_SCRIPT` | Runs this script repeatedly, instead of generated ones |
//! | `REVOQ_DIFFERENTIAL_TARGET` | Replaces the target of the selected tests: `mosquitto`, `node`, `single` or `cluster` |

mod allowed;
mod brokers;
mod client;
mod comparison;
mod determinism;
mod generated;
mod generator;
mod large;
mod packets;
mod pair;
mod runner;
mod script;
mod sequences;
mod shrinker;
mod socket;
mod transcript;

use brokers::BrokerUnderTest;

/// Defines a module that runs the listed tests, or else all of them, against one target.
macro_rules! suite {
    ($suite:ident, $target:expr) => {
        suite!($suite, $target, [
            generated::scripts_match_mosquitto,
            generated::large_counts_match_mosquitto,
            sequences::a_will_precedes_the_messages_of_the_next_connection,
            sequences::a_will_follows_the_messages_of_its_connection,
            sequences::a_reply_reaches_a_subscription_pipelined_with_the_request,
            sequences::a_subscription_sees_the_retained_messages_sent_before_it,
            sequences::an_acknowledged_retained_message_is_visible_on_every_node,
            sequences::a_retained_message_precedes_newer_messages,
            sequences::a_busy_persistent_session_receives_all_retained_messages,
            sequences::all_retained_messages_precede_live_traffic,
            sequences::an_unacknowledged_message_survives_unsubscribe,
            sequences::a_pipelined_change_to_qos_0_ends_delivery_from_the_queue,
            sequences::a_resumed_session_repeats_exactly_its_unacknowledged_messages,
            sequences::an_abandoned_connect_does_not_disconnect_its_successor,
            sequences::a_shared_subscription_prefers_a_live_member
        ]);
    };
    ($suite:ident, $target:expr, [$($module:ident::$test:ident),+]) => {
        mod $suite {
            use super::BrokerUnderTest;

            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $test() -> anyhow::Result<()> {
                    Box::pin(crate::$module::$test($target.or_from_environment()?)).await
                }
            )+
        }
    };
}

suite!(node, BrokerUnderTest::Node);
suite!(single, BrokerUnderTest::Single);
suite!(cluster, BrokerUnderTest::Cluster);
