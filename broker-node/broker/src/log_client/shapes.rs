//! Estimates the work of matching a message against the filters of persistent sessions.
//!
//! The log looks a message up once for each shape of filter that fits its topic, and may add it to a queue each time.

use std::collections::HashMap;

use revoq_mqtt::Topic;
use revoq_routing::stable_hash;

/// The number of shapes that make one unit of [work](revoq_message_log::LogCommand::work). Each costs about one row.
const SHAPES_PER_WORK: usize = 4;

/// The number of announced filters with each shape, by tenant. A resumed stream can repeat a change, so it is an estimate.
#[derive(Default)]
pub(super) struct FilterShapes(HashMap<String, HashMap<Shape, usize>>);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Shape {
    /// The number of levels before `#`.
    levels: usize,
    is_open: bool,
    /// A hash of the positions of `+`.
    singles: u64,
}

impl FilterShapes {
    /// Records that a filter has gained its first persistent subscriber, or lost its last.
    pub(super) fn set(&mut self, tenant: &str, filter: &str, is_wanted: bool) {
        let singles = filter.split('/').filter(|level| *level != "#").map(|level| u8::from(level == "+"));
        let singles: Vec<_> = singles.collect();
        let shape =
            Shape { levels: singles.len(), is_open: filter.ends_with('#'), singles: stable_hash(&singles) };
        let shapes = self.0.entry(tenant.to_owned()).or_default();
        let filters = shapes.entry(shape).or_default();
        *filters = if is_wanted { *filters + 1 } else { filters.saturating_sub(1) };
        if *filters == 0 {
            shapes.remove(&shape);
        }
        if shapes.is_empty() {
            self.0.remove(tenant);
        }
    }

    pub(super) fn work(&self, tenant: &str, topic: &Topic) -> usize {
        let Some(shapes) = self.0.get(tenant).filter(|shapes| shapes.len() >= SHAPES_PER_WORK) else {
            return 0;
        };
        let levels = topic.levels().count();
        let fits = |shape: &&Shape| shape.levels == levels || (shape.is_open && shape.levels < levels);
        shapes.keys().filter(fits).count() / SHAPES_PER_WORK
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_shapes_that_fit_a_topic_count_however_many_filters_have_them() {
        let mut shapes = FilterShapes::default();
        let work = |shapes: &FilterShapes| {
            ["a/b", "a"].map(|topic| shapes.work("t", &topic.parse().expect("a topic")))
        };
        let filters = ["a/b", "a/+", "+/b", "+/+", "#", "a/#", "+/#", "a/b/#", "c/d", "a/b/c"];
        (0..100).for_each(|_| filters.iter().for_each(|filter| shapes.set("t", filter, true)));
        assert_eq!(work(&shapes), [2, 0]);
        (0..100).for_each(|_| filters.iter().for_each(|filter| shapes.set("t", filter, false)));
        assert!(shapes.0.is_empty());
    }
}
