//! Human-readable sizes, with one syntax for quotas and configuration files.

/// The name of each unit, and its size in bytes.
pub(super) const UNITS: [(&str, u64); 8] = [
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("TB", 1_000_000_000_000),
    ("GB", 1_000_000_000),
    ("MB", 1_000_000),
    ("kB", 1_000),
];

/// Parses a whole number with an optional unit (`4096`, `2MiB`, `1500 MB`) into bytes. Returns `None` if the text
/// is invalid or the size overflows.
///
/// `apply` calls this, so the accepted syntax can only change with a feature.
pub fn parse(text: &str) -> Option<u64> {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let factor = match &text[number.len()..] {
        "" | "B" => 1,
        unit => UNITS.iter().find(|(known, _)| known.eq_ignore_ascii_case(unit))?.1,
    };
    number.trim_end().parse::<u64>().ok()?.checked_mul(factor)
}

/// Formats a size in the largest unit that needs no fraction. `apply` writes this text to the audit log, so it is frozen.
pub fn format(bytes: u64) -> String {
    let unit =
        UNITS.iter().filter(|(_, factor)| bytes.is_multiple_of(*factor)).max_by_key(|(_, factor)| *factor);
    unit.map_or_else(|| bytes.to_string(), |(unit, factor)| format!("{}{unit}", bytes / factor))
}
