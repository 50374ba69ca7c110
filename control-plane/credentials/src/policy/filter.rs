//! Matches topic filters against topics and against each other (MQTT 4.7).

/// A valid topic filter, split for comparison.
///
/// A wildcard at its start matches no topic that begins with `$` ([MQTT-4.7.2-1]).
#[derive(Clone, Copy)]
pub(super) struct SplitTopicFilter<'a> {
    /// The levels that every matching topic starts with, separated by `/`; `+` matches any one level. Empty
    /// only in [`SplitTopicFilter::EVERYTHING`].
    pub(super) levels: &'a [u8],
    /// Whether other levels may follow.
    pub(super) is_open: bool,
}

/// The number of bytes matched so far in a filter's levels and in a topic.
#[derive(Clone, Copy, Default)]
pub(super) struct FilterMatchProgress {
    pub(super) levels: usize,
    pub(super) topic: usize,
}

impl<'a> SplitTopicFilter<'a> {
    /// Matches every topic, including those that begin with `$`, which no MQTT filter can do.
    pub(super) const EVERYTHING: SplitTopicFilter<'static> = SplitTopicFilter { levels: b"", is_open: true };

    /// Splits a valid topic filter.
    pub(super) fn of(text: &'a [u8]) -> SplitTopicFilter<'a> {
        match text {
            // No topic is empty, so these two filters require one more level than other filters that end in
            // `#`.
            b"#" => SplitTopicFilter { levels: b"+", is_open: true },
            b"/#" => SplitTopicFilter { levels: b"/+", is_open: true },
            _ => match text.strip_suffix(b"/#") {
                Some(levels) => SplitTopicFilter { levels, is_open: true },
                None => SplitTopicFilter { levels: text, is_open: false },
            },
        }
    }

    /// The effective filter of a SUBSCRIBE. For a shared subscription, this is the part after the share name
    /// (MQTT 4.8.2) or after `$queue/`, which broker nodes also accept.
    pub(super) fn of_subscription(text: &'a [u8]) -> SplitTopicFilter<'a> {
        let behind = match text.strip_prefix(b"$share/") {
            Some(rest) => rest.iter().position(|&byte| byte == b'/').map(|name| &rest[name + 1..]),
            None => text.strip_prefix(b"$queue/"),
        };
        SplitTopicFilter::of(behind.filter(|behind| !behind.is_empty()).unwrap_or(text))
    }

    /// Resumes the comparison with a topic after the `matched` prefix, up to the first difference.
    #[inline]
    pub(super) fn compare(self, topic: &[u8], mut matched: FilterMatchProgress) -> FilterMatchProgress {
        loop {
            match (self.levels.get(matched.levels), topic.get(matched.topic)) {
                (Some(b'+'), Some(b'$')) if matched.levels == 0 => return matched,
                (Some(b'+'), _) => {
                    let rest = &topic[matched.topic..];
                    matched.topic += rest.iter().position(|&byte| byte == b'/').unwrap_or(rest.len());
                }
                (Some(expected), Some(found)) if expected == found => matched.topic += 1,
                _ => return matched,
            }
            matched.levels += 1;
        }
    }

    /// Whether the filter matches the topic, given the result of [`compare`](SplitTopicFilter::compare).
    pub(super) fn is_match(self, topic: &[u8], matched: FilterMatchProgress) -> bool {
        matched.levels == self.levels.len()
            && match topic.get(matched.topic) {
                None => true,
                Some(next) => self.is_open && (*next == b'/' || self.levels.is_empty()),
            }
    }

    /// Whether some topic matches both filters.
    pub(super) fn overlaps(self, other: SplitTopicFilter<'_>) -> bool {
        if self.levels.is_empty() {
            return true;
        }
        if self.hides(other) || other.hides(self) {
            return false;
        }
        let mut left = self.levels();
        let mut right = other.levels();
        loop {
            match (left.next(), right.next()) {
                (None, None) => return true,
                (None, Some(_)) => return self.is_open,
                (Some(_), None) => return other.is_open,
                (Some(a), Some(b)) if a == b || a == b"+" || b == b"+" => {}
                _ => return false,
            }
        }
    }

    /// Whether this filter matches every topic that `inner` matches.
    pub(super) fn contains(self, inner: SplitTopicFilter<'_>) -> bool {
        if self.hides(inner) {
            return false;
        }
        let mut expected = self.levels();
        let mut found = inner.levels();
        loop {
            match (expected.next(), found.next()) {
                (None, None) => return self.is_open || !inner.is_open,
                (None, Some(_)) => return self.is_open,
                (Some(a), Some(b)) if a == b || a == b"+" => {}
                _ => return false,
            }
        }
    }

    fn levels(self) -> impl Iterator<Item = &'a [u8]> {
        self.levels.split(|&byte| byte == b'/')
    }

    /// Whether this filter starts with a wildcard and the other with `$`, so that no topic matches both.
    fn hides(self, other: SplitTopicFilter<'_>) -> bool {
        self.levels.starts_with(b"+") && other.levels.starts_with(b"$")
    }
}
