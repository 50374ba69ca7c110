//! Compares a transcript with mosquitto's.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;

use crate::allowed;
use crate::transcript::{ClientObservations, ObservedDelivery, PublishContent, ScriptRunTranscript};

/// The number of messages that a report lists before it abbreviates.
const LISTED_MAX: usize = 12;

/// Describes the first difference that is not allowed.
pub(crate) fn difference(expected: &ScriptRunTranscript, actual: &ScriptRunTranscript) -> Option<String> {
    let nothing = ClientObservations::default();
    for (index, (expected, phase)) in expected.phases.iter().zip(&actual.phases).enumerate() {
        let error = actual.error.as_ref().filter(|_| index + 1 == actual.phases.len());
        let differences = expected.iter().filter_map(|(client, expected)| {
            let difference = compare(expected, phase.get(client).unwrap_or(&nothing))?;
            Some(format!("client {client} {difference}"))
        });
        // After an error, the remaining clients have not read their sockets.
        let differences = differences.take(if error.is_some() { 1 } else { usize::MAX });
        let lines: Vec<String> = error.cloned().into_iter().chain(differences).collect();
        if !lines.is_empty() {
            return Some(format!("phase {}: {}", index + 1, lines.join("\n  ")));
        }
    }
    None
}

fn compare(expected: &ClientObservations, actual: &ClientObservations) -> Option<String> {
    if let Some(problem) = compare_deliveries(&expected.deliveries, &actual.deliveries) {
        let [expected, actual] =
            [expected, actual].map(|seen| list(seen.deliveries.iter().map(|delivery| &delivery.content)));
        return Some(format!("{problem}\n    mosquitto: {expected}\n    target:    {actual}"));
    }
    (expected.responses != actual.responses).then(|| {
        let [expected, actual] = [expected, actual].map(|seen| list(seen.responses.iter()));
        format!("received different responses\n    mosquitto: {expected}\n    target:    {actual}")
    })
}

fn compare_deliveries(expected: &[ObservedDelivery], actual: &[ObservedDelivery]) -> Option<String> {
    let mut unmatched: BTreeMap<&PublishContent, VecDeque<usize>> = BTreeMap::new();
    for (position, delivery) in actual.iter().enumerate() {
        unmatched.entry(&delivery.content).or_default().push_back(position);
    }
    let mut positions = Vec::new();
    let mut missing = Vec::new();
    for delivery in expected {
        match unmatched.get_mut(&delivery.content).and_then(VecDeque::pop_front) {
            Some(position) => positions.push(position),
            None => missing.push(&delivery.content),
        }
    }
    let extra: Vec<_> = unmatched.values().flatten().map(|position| &actual[*position].content).collect();
    if !missing.is_empty() || !extra.is_empty() {
        return Some(format!("lacks {} and has extra {}", list(missing.iter()), list(extra.iter())));
    }
    for second in 0..expected.len() {
        for first in 0..second {
            if positions[first] > positions[second]
                && !allowed::may_reorder(&expected[first], &expected[second])
            {
                return Some(format!(
                    "received [{}] before [{}]",
                    expected[second].content, expected[first].content
                ));
            }
        }
    }
    None
}

fn list(items: impl ExactSizeIterator<Item = impl Display>) -> String {
    let total = items.len();
    let listed: Vec<String> = items.take(LISTED_MAX).map(|item| item.to_string()).collect();
    let rest = if total > LISTED_MAX { format!(", ... {total} in total") } else { String::new() };
    format!("[{}{rest}]", listed.join(", "))
}
