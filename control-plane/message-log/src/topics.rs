//! Finds the filters that match a topic, without a filter tree.
//!
//! Filters with the same *shape* differ only in their literal levels: `devices/7/+` and `devices/8/+` both
//! have the shape `nn+`. At most one filter of each shape matches a topic, namely the topic with the shape's
//! wildcards substituted. A fleet uses few shapes, so a few lookups find every matching filter.

use revoq_mqtt::Topic;

/// The maximum number of filter shapes in a tenant's persistent sessions, webhooks and bridges. A
/// subscription with a further shape gets 0x97, and a webhook or bridge that needs one is rejected.
///
/// Each message is looked up once per shape.
pub(crate) const SHAPES_MAX: usize = 256; // limit: storage

/// The shape of a filter: a letter for each level, after the prefix of a webhook.
pub(crate) fn shape(filter: &str) -> String {
    let (prefix, filter) = crate::webhook::split_prefix(filter);
    let letter = |level| match level {
        "+" => '+',
        "#" => '#',
        _ => 'n',
    };
    prefix.chars().chain(filter.split('/').map(letter)).collect()
}

/// A topic, split into levels for lookup.
pub(crate) struct TopicLevels<'a> {
    levels: Vec<&'a [u8]>,
    is_reserved: bool,
}

impl<'a> TopicLevels<'a> {
    pub(crate) fn of(topic: &'a Topic) -> TopicLevels<'a> {
        let levels = topic.as_bytes().split(|byte| *byte == b'/').collect();
        TopicLevels { levels, is_reserved: topic.is_reserved() }
    }

    /// Whether a filter of this shape can match the topic.
    pub(crate) fn fit(&self, shape: &str) -> bool {
        let fits = match shape.strip_suffix('#') {
            Some(fixed) => self.levels.len() >= fixed.len(),
            None => self.levels.len() == shape.len(),
        };
        // Topics that begin with `$` are hidden from filters that begin with a wildcard ([MQTT-4.7.2-1]).
        fits && (!self.is_reserved || shape.starts_with('n'))
    }

    /// Appends the only filter of this shape that matches the topic. The topic must fit the shape.
    pub(crate) fn put_filter(&self, shape: &str, out: &mut Vec<u8>) {
        for (index, letter) in shape.bytes().enumerate() {
            if index > 0 {
                out.push(b'/');
            }
            match letter {
                // `#` also matches zero levels.
                b'+' | b'#' => out.push(letter),
                _ => out.extend_from_slice(self.levels[index]),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use revoq_mqtt::{TopicFilter, matches};

    use super::*;

    #[test]
    fn shapes_distinguish_literal_levels_from_wildcards() {
        for (filter, expected) in
            [("a", "n"), ("a/+/b/#", "n+n#"), ("#", "#"), ("/+", "n+"), ("$SYS/#", "n#")]
        {
            assert_eq!(shape(filter), expected, "{filter}");
        }
    }

    fn levels(choices: &'static [&'static str]) -> impl Strategy<Value = String> {
        prop::collection::vec(prop::sample::select(choices), 1..5).prop_map(|levels| levels.join("/"))
    }

    proptest! {
        /// Compares with the standard's level-by-level matching rules.
        #[test]
        fn a_filter_is_found_if_and_only_if_it_matches(
            topic in levels(&["a", "b", "", "$x"]).prop_filter("empty", |topic| !topic.is_empty()),
            filter in levels(&["a", "b", "", "$x", "+"]).prop_filter("empty", |filter| !filter.is_empty()),
            is_open in any::<bool>(),
        ) {
            let filter = if is_open { format!("{filter}/#") } else { filter };
            let topic: Topic = topic.parse().expect("a topic");
            let parsed: TopicFilter = filter.parse().expect("a filter");
            let levels = TopicLevels::of(&topic);
            let shape = shape(&filter);
            let mut found = Vec::new();
            if levels.fit(&shape) {
                levels.put_filter(&shape, &mut found);
            }
            prop_assert_eq!(found == filter.as_bytes(), matches(&parsed, &topic));
        }
    }
}
