//! Recognizes names that were probably meant to be other ones.

/// Whether `name` is `word` in another case or with other punctuation, a typo of it, or a longer form such as
/// `device_id`. The expiry of a message also has shorter names.
pub(super) fn resembles(name: &str, word: &str) -> bool {
    let name = letters(name);
    let word = letters(word);
    // `amp;` is left over from an HTML-escaped URL.
    let is_like = |name: &str| is_typo(name, &word) || (word.len() > 2 && name.starts_with(&word));
    is_like(&name)
        || name.strip_prefix("amp").is_some_and(is_like)
        || (word == "messageexpiryinterval" && (name == "ttl" || name.contains("expir")))
}

pub(super) fn resembles_dry_run(name: &str) -> bool {
    let name = letters(name);
    // Other APIs use the remaining words.
    ["dry", "preview", "simulate", "validateonly", "whatif"].contains(&name.as_str())
        || name.contains("dryrun")
        || is_typo(&name, "dryrun")
}

pub(super) fn resembles_tenant(name: &str) -> bool {
    let name = letters(name);
    resembles(name.strip_suffix("name").or_else(|| name.strip_suffix("id")).unwrap_or(&name), "tenant")
}

/// A name in lower case, without punctuation.
pub(super) fn letters(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Whether `name` is `word` or a likely typo of it. The edit distance may be at most two if their first letters
/// match, and at most one otherwise. This keeps `rerun` and `pendant` from counting as typos. Short words allow less.
fn is_typo(name: &str, word: &str) -> bool {
    let edits_max = if name.chars().next() == word.chars().next() { 2 } else { 1 };
    let edits_max = word.len().saturating_sub(3).min(edits_max);
    name.chars().count().abs_diff(word.len()) <= edits_max && strsim::osa_distance(name, word) <= edits_max
}
