//! Compares topic filters with each other (MQTT 4.7).

/// A valid topic filter, split for comparison.
///
/// A wildcard at its start matches no topic that begins with `$` ([MQTT-4.7.2-1]).
#[derive(Clone, Copy)]
pub(super) struct SplitTopicFilter<'a> {
    /// The levels that every matching topic starts with, separated by `/`; `+` matches any one level.
    pub(super) levels: &'a [u8],
    /// Whether other levels may follow.
    pub(super) is_open: bool,
}

impl<'a> SplitTopicFilter<'a> {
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

    /// Whether some topic matches both filters.
    pub(super) fn overlaps(self, other: SplitTopicFilter<'_>) -> bool {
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

    pub(super) fn levels(self) -> impl Iterator<Item = &'a [u8]> {
        self.levels.split(|&byte| byte == b'/')
    }

    /// Whether this filter starts with a wildcard and the other with `$`, so that no topic matches both.
    fn hides(self, other: SplitTopicFilter<'_>) -> bool {
        self.levels.starts_with(b"+") && other.levels.starts_with(b"$")
    }
}
