//! Policies: syntax, encoding, evaluation order and decisions.

mod decisions;
mod encoding;
mod limits;
mod naive;
mod order;
mod text;

use revoq_credentials::Policy;

fn policy(text: &str) -> Policy {
    Policy::parse("p".parse().expect("a name"), text).unwrap_or_else(|error| panic!("{error}:\n{text}"))
}
