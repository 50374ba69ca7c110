//! Parses absolute and relative times.
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use revoq_api::view::parse_time;
use revoq_credentials::Millis;
use revoq_credentials::settings::duration;

const EXPECTED: &str = "expected RFC 3339 (2026-03-01T12:00:00Z), a UTC date or time (2026-03-01, \
                        2026-03-01 12:00), now, or a relative time (90m ago)";

/// Reads the wall clock, for relative times.
#[must_use]
pub fn clock() -> Millis {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Millis(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

/// Parses a point in time. Relative times are resolved against `now`.
///
/// # Errors
/// Returns a message that describes the expected input.
pub fn instant(text: &str, now: Millis) -> Result<Millis, String> {
    let text = text.trim();
    if text == "now" {
        return Ok(now);
    }
    if let Some(ago) = text.strip_suffix("ago") {
        let ago = duration::parse(ago)?;
        let ago_ms = u64::try_from(ago.as_millis()).map_err(|_| EXPECTED)?;
        return now.0.checked_sub(ago_ms).map(Millis).ok_or_else(|| "that is before 1970".to_owned());
    }
    let ms = parse_time(text).ok_or(EXPECTED)?;
    u64::try_from(ms).map(Millis).map_err(|_| "that is before 1970".to_owned())
}

/// Parses a future time, given as a point in time or as a duration from `now`.
///
/// # Errors
/// Returns a message that describes the expected input.
pub fn future_time(text: &str, now: Millis) -> Result<Millis, String> {
    let from_now = duration::parse(text).ok().and_then(|time| u64::try_from(time.as_millis()).ok());
    let time = match from_now {
        Some(from_now) => now.plus(from_now),
        None => instant(text, now).map_err(|error| format!("{error}, or a duration from now (90d)"))?,
    };
    if time > now { Ok(time) } else { Err("that time has passed; give a future time".to_owned()) }
}

/// Parses the value of `--ttl`. Zero is rejected, because the API reads it as "use the default".
///
/// # Errors
/// Returns a message if the text is not a duration of at least one millisecond.
pub fn lifetime(text: &str) -> Result<Duration, String> {
    let lifetime = duration::parse(text)?;
    if lifetime.as_millis() == 0 {
        return Err("the lifetime must be greater than zero; omit --ttl for the default".to_owned());
    }
    Ok(lifetime)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Millis = Millis(1_790_000_000_000);

    #[test]
    fn a_lifetime_of_zero_is_rejected() {
        assert_eq!(lifetime("90s"), Ok(Duration::from_secs(90)));
        assert!(lifetime("0s").is_err_and(|error| error.contains("greater than zero")));
    }

    #[test]
    fn absolute_and_relative_times_parse() {
        let table = [
            ("2026-03-01T12:00:00Z", 1_772_366_400_000),
            ("2026-03-01T12:00:00.250Z", 1_772_366_400_250),
            ("2026-03-01T13:00:00+01:00", 1_772_366_400_000),
            ("2026-03-01 12:00", 1_772_366_400_000),
            ("2026-03-01 12:00:00", 1_772_366_400_000),
            ("2026-03-01", 1_772_323_200_000),
            ("1970-01-01", 0),
            ("now", NOW.0),
            ("90m ago", NOW.0 - 5_400_000),
            (" 1h 30m ago ", NOW.0 - 5_400_000),
        ];
        for (text, expected) in table {
            assert_eq!(instant(text, NOW).expect(text), Millis(expected), "{text}");
        }
    }

    #[test]
    fn future_times_parse_and_past_times_are_rejected() {
        assert_eq!(future_time("90d", NOW), Ok(NOW.plus(90 * 86_400_000)));
        assert_eq!(future_time("2036-03-01", NOW), instant("2036-03-01", NOW));
        assert!(future_time("2026-03-01", NOW).is_err_and(|error| error.contains("has passed")));
        assert!(future_time("soon", NOW).is_err_and(|error| error.contains("90d")));
    }

    #[test]
    fn invalid_times_are_rejected() {
        for text in
            ["", "yesterday", "2026-13-01", "2026-02-30", "2026-03-01T12:00", "5", "-1h ago", "9999y ago"]
        {
            instant(text, NOW).expect_err(text);
        }
        assert!(instant("1969-12-31", NOW).expect_err("before").contains("before 1970"));
    }
}
