//! Tests of topic matching and of the selection of recipients.

mod cost;
mod interest;
mod owners;
mod retained;
mod shared;
mod strategies;
mod table;

use revoq_mqtt::TopicFilter;
use revoq_routing::HashSeeds;

/// Fixed seeds are fine in tests.
fn keys() -> HashSeeds {
    HashSeeds::from([1, 2, 3, 4])
}

fn filter(text: &str) -> TopicFilter {
    text.parse().expect("a filter")
}
