//! Derives device names from usernames.
use revoq_credentials::{DeviceName, Fingerprint, NameError, Username};

/// The number of characters of a username that precede a suffix.
const READABLE_MAX: usize = 64;
const SUFFIX_DIGITS: usize = 16;

/// Returns the device of a login that names none: the prefix followed by the username.
///
/// Device names have no slashes and are normalized, so that alone could give two users one device, and each
/// the other's permissions. Such a username gets a suffix from its hash, as does one that imitates a suffix.
///
/// # Errors
/// The name is too long.
pub fn device_of(username: &Username, prefix: Option<&DeviceName>) -> Result<DeviceName, String> {
    let prefix = prefix.map_or("", DeviceName::as_str);
    let text = username.as_str();
    let mut name = format!("{prefix}{text}");
    let is_altered = name.parse::<DeviceName>().is_ok_and(|device| device.as_str() != name);
    if is_altered || text.contains('/') || has_suffix(text) {
        let readable: String = text.replace('/', "-").chars().take(READABLE_MAX).collect();
        let digest = Fingerprint::of(text.as_bytes()).0;
        let suffix = u64::from_be_bytes(std::array::from_fn(|index| digest[index]));
        name = format!("{prefix}{readable} ({suffix:0SUFFIX_DIGITS$x})");
    }
    name.parse().map_err(|error: NameError| {
        format!(
            "the username does not form a valid device name ({}): name the device in a third column, or give \
             another --device-prefix",
            error.rule
        )
    })
}

fn has_suffix(text: &str) -> bool {
    let suffix = text.strip_suffix(')').and_then(|text| text.rsplit_once(" ("));
    suffix.is_some_and(|(_, digits)| digits.len() == SUFFIX_DIGITS && u64::from_str_radix(digits, 16).is_ok())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn device(username: &str) -> String {
        device_of(&username.parse().expect("a username"), None).expect("a device").to_string()
    }

    #[test]
    fn distinct_usernames_get_distinct_devices() {
        for unchanged in ["pump", "a%2Fb", "J\u{fc}rgen M", "pump (2)"] {
            assert_eq!(device(unchanged), unchanged);
        }
        let imitation = device("a/b");
        let long = "/".repeat(128);
        assert_eq!(imitation, "a-b (c14cddc033f64b9d)");
        let usernames = [
            "a/b",
            "a-b",
            "a/b-",
            "a-b/",
            &imitation,
            "\u{fc}",
            "u\u{308}",
            "K",
            "\u{212a}",
            &long,
            &long[1..],
        ];
        assert_eq!(BTreeSet::from(usernames.map(device)).len(), usernames.len());
    }
}
