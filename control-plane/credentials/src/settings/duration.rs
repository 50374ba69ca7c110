//! Human-readable durations, with one syntax for all settings, flags and files.
//!
//! Only `apply` uses the stricter syntax of the first release, so that replicas of different versions agree.
//! [`settings::to_replicated_form`](crate::settings::to_replicated_form) converts a value to that syntax
//! before it is proposed.

use std::time::Duration;

const EXPECTED: &str = "expected a duration such as 250ms, 90s, 2h, 7d or 1h 30m";

const SECOND: u128 = 1_000_000_000;
const DAY: u128 = 86_400 * SECOND;

/// The names of each unit, and its length in nanoseconds. A month is 30.44 days, and a year 365.25 days.
const UNITS: [(&[&str], u128); 10] = [
    (&["ns", "nsec", "nanos"], 1),
    (&["us", "usec", "\u{b5}s", "\u{3bc}s"], 1_000),
    (&["ms", "msec", "millis"], 1_000_000),
    (&["s", "sec", "secs", "second", "seconds"], SECOND),
    (&["m", "min", "mins", "minute", "minutes"], 60 * SECOND),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600 * SECOND),
    (&["d", "day", "days"], DAY),
    (&["w", "wk", "wks", "week", "weeks"], 7 * DAY),
    (&["M", "month", "months"], 2_630_016 * SECOND),
    (&["y", "yr", "yrs", "year", "years"], 31_557_600 * SECOND),
];

/// Parses a number with a unit (`250ms`, `90s`, `1.5h`) or a sum of several (`1h 30m`). Zero needs no unit.
///
/// # Errors
/// Returns a description of the expected syntax.
pub fn parse(text: &str) -> Result<Duration, String> {
    match text.trim() {
        "0" => Ok(Duration::ZERO),
        text => sum(text).ok_or_else(|| EXPECTED.to_owned()),
    }
}

fn sum(text: &str) -> Option<Duration> {
    let mut total = None;
    let mut rest = text;
    while !rest.is_empty() {
        let of_number = |c: char| c.is_ascii_digit() || c == '.' || c.is_whitespace();
        let (number, after) = rest.split_at(rest.find(|c| !of_number(c))?);
        let (unit, after) = after.split_at(after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len()));
        total = Some(total.unwrap_or(Duration::ZERO).checked_add(product(number, unit)?)?);
        rest = after.trim_start();
    }
    total
}

/// Multiplies a number by a unit. `None` if either is invalid, or if the result overflows or is not a whole
/// number of nanoseconds.
fn product(number: &str, unit: &str) -> Option<Duration> {
    let (_, unit) = UNITS.iter().find(|(names, _)| names.contains(&unit))?;
    let number: String = number.split_whitespace().collect();
    let (whole, fraction) = number.split_once('.').unwrap_or((&number, "0"));
    let whole = whole.parse::<u128>().ok()?.checked_mul(*unit)?;
    let part = fraction.parse::<u128>().ok()?.checked_mul(*unit)?;
    let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    if part % divisor != 0 {
        return None;
    }
    let nanoseconds = whole.checked_add(part / divisor)?;
    let seconds = u64::try_from(nanoseconds / SECOND).ok()?;
    Some(Duration::new(seconds, u32::try_from(nanoseconds % SECOND).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_numbers_with_units_and_sums() {
        for (text, milliseconds) in [
            ("0", 0),
            (" 0 ", 0),
            ("0s", 0),
            ("250ms", 250),
            ("5s", 5_000),
            ("2m", 120_000),
            ("12h", 43_200_000),
            ("7d", 604_800_000),
            ("2 weeks", 1_209_600_000),
            ("1M", 2_630_016_000),
            ("1y", 31_557_600_000),
            ("1m 30s", 90_000),
            ("1h30m", 5_400_000),
            (" 1 hour 12 min 5 s ", 4_325_000),
            ("1.5h", 5_400_000),
            ("0.250s", 250),
            ("1000\u{b5}s", 1),
            ("18446744073709551615ms", u64::MAX),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(milliseconds)), "{text:?}");
        }
    }

    #[test]
    fn invalid_durations_report_the_expected_syntax() {
        for text in [
            "",
            " ",
            "5",
            "00",
            "h",
            "-5s",
            "+5s",
            ".5s",
            "5.s",
            "5s.",
            "1..5s",
            "1,5s",
            "5 m s",
            "5S",
            "1 fortnight",
            "1h 30",
            "never",
            "0.5ns",
            "\u{ff15}s",
            "18446744073709551616s",
            "18446744073709551615s 1000ms",
            "99999999999999999999999999999999999999999y",
            "0.0000000000000000000000000000000000000001s",
        ] {
            assert_eq!(parse(text), Err(EXPECTED.to_owned()), "{text:?}");
        }
    }
}
