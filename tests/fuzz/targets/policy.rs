//! Reads arbitrary bytes as the text of a policy.

use revoq_credentials::policy::{Policy, lint};

use super::EventPairCoverage;

pub(super) fn run(data: &[u8]) -> EventPairCoverage {
    let mut coverage = EventPairCoverage::default();
    let text = String::from_utf8_lossy(data);
    let parse = |text: &str| Policy::parse("fuzzed".parse().expect("a policy name"), text);
    coverage.note(lint(&text).is_ok());
    match parse(&text) {
        Ok(policy) => {
            let printed = policy.to_string();
            assert_eq!(parse(&printed).ok().as_ref(), Some(&policy), "{printed:?} is the same policy");
            assert_eq!(lint(&printed), Ok(()), "a stored policy can be applied again");
            policy.lines().for_each(|line| coverage.note((line.get(..9), line.split(' ').count())));
        }
        Err(error) => coverage.note(error.to_string().rsplit(' ').next().map(str::len)),
    }
    coverage
}
