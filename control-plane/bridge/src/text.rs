//! Quotes text from a client or the peer in errors.

const TOPIC_CHARACTERS_MAX: usize = 128;

pub(crate) fn describe_topic(topic: &str) -> String {
    format!("on {}", printable(topic, TOPIC_CHARACTERS_MAX))
}

/// Shortens text from a client or the peer, and makes it safe for a terminal.
pub(crate) fn printable(text: &str, characters_max: usize) -> String {
    let mut characters = text.chars().map(|c| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c });
    let mut shown: String = characters.by_ref().take(characters_max).collect();
    shown.extend(characters.next().map(|_| '…'));
    shown
}
