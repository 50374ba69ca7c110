//! Finds PEM blocks in text, even if it is indented, quoted or on a single line.

/// The maximum length of a label in characters.
const LABEL_MAX: usize = 64;
/// A run of this many base64 characters is taken for block content. Words and paths in comments have shorter
/// runs.
const BASE64_RUN_MIN: usize = 32;

/// An undecoded PEM block.
pub(super) struct RawPemBlock<'a> {
    pub(super) label: String,
    /// The byte offset of the block in the text.
    pub(super) start: usize,
    /// The text between the boundaries, or `None` if one of them is missing or lacks its five dashes.
    pub(super) body: Option<&'a str>,
}

/// `-----BEGIN label-----` or `-----END label-----`.
struct PemBoundary {
    begins: bool,
    label: String,
    start: usize,
    end: usize,
    /// Whether the boundary conforms to RFC 7468 section 2, ignoring surrounding whitespace.
    exact: bool,
    has_dashes: bool,
}

/// Returns all blocks in order. An inexact boundary may be part of a comment, so it starts a block only if
/// base64 follows.
pub(super) fn blocks(text: &str) -> Vec<RawPemBlock<'_>> {
    let of = |word: &'static str| {
        text.match_indices(word).filter_map(move |(at, _)| PemBoundary::read(text, at, word))
    };
    let mut boundaries: Vec<PemBoundary> = of("BEGIN").chain(of("END")).collect();
    boundaries.sort_unstable_by_key(|boundary| boundary.start);
    // Adjacent boundaries overlap if a line break was lost: `-----END a----------BEGIN b-----`.
    let between = |start: usize, end: usize| text.get(start..end).unwrap_or_default();
    let mut boundaries = boundaries.into_iter().peekable();
    let mut blocks = Vec::new();
    let mut last = 0;
    while let Some(first) = boundaries.next() {
        if first.begins && (first.exact || is_content(&text[first.end..])) {
            let end = boundaries.next_if(|end| !end.begins && end.label == first.label);
            last = end.as_ref().map_or(first.end, |end| end.end);
            let body =
                end.filter(|end| first.has_dashes && end.has_dashes).map(|end| between(first.end, end.start));
            blocks.push(RawPemBlock { label: first.label, start: first.start, body });
        } else {
            // Report a block that lost its BEGIN line. If it were skipped, the caller would use the next
            // block in its place.
            if !first.begins && is_content(between(last, first.start)) {
                blocks.push(RawPemBlock { label: first.label, start: last, body: None });
            }
            last = first.end;
        }
    }
    blocks
}

/// Extracts the base64 from a body, dropping whitespace, email quoting (`> `), and the escapes (`\n`) and
/// quotes of JSON and source code.
pub(super) fn base64(body: &str) -> String {
    let mut bare = String::with_capacity(body.len());
    let mut characters = body.chars().peekable();
    while let Some(character) = characters.next() {
        if character == '\\' {
            characters.next_if(|escaped| matches!(escaped, 'n' | 'r' | 't'));
        } else if !is_filler(character) {
            bare.push(character);
        }
    }
    bare
}

impl PemBoundary {
    /// Parses the boundary around `word` at offset `at`. One without its dashes is kept, so that its block is reported and
    /// not skipped.
    fn read(text: &str, at: usize, word: &str) -> Option<PemBoundary> {
        let after = &text[at + word.len()..];
        let (label, after) = split_label(after)?;
        let before = text[..at].trim_end_matches(is_blank);
        let lead = before.trim_end_matches(is_decoration);
        let rest = after.trim_start_matches(is_decoration);
        let line = lead.trim_end_matches(is_blank);
        let stands_alone = (line.is_empty() || line.ends_with(is_line_end))
            && rest.trim_start_matches(is_blank).chars().next().is_none_or(is_line_end);
        let has_five = text[lead.len()..at] == *"-----" && after[..after.len() - rest.len()] == *"-----";
        Some(PemBoundary {
            begins: word == "BEGIN",
            label: canonical(label),
            start: lead.len(),
            end: text.len() - rest.len(),
            exact: stands_alone && has_five,
            has_dashes: text[..at].ends_with("-----") && after.starts_with("-----"),
        })
    }
}

/// Splits `text` into its leading label, including whitespace, and the rest.
fn split_label(text: &str) -> Option<(&str, &str)> {
    if !text.starts_with(is_blank) {
        return None;
    }
    let of_label = |character: &char| {
        character.is_ascii_uppercase()
            || character.is_ascii_digit()
            || *character == '.'
            || is_blank(*character)
    };
    let length = text.chars().take(LABEL_MAX).take_while(of_label).map(char::len_utf8).sum();
    let (label, rest) = text.split_at(length);
    let is_label = !label.trim_matches(is_blank).is_empty() && !rest.starts_with(char::is_alphanumeric);
    is_label.then_some((label, rest))
}

/// Joins the label's words with single spaces, and replaces the legacy CSR label that some tools still write
/// (RFC 7468 section 7).
fn canonical(label: &str) -> String {
    let words: Vec<&str> = label.split(is_blank).filter(|word| !word.is_empty()).collect();
    match words.as_slice() {
        ["NEW", "CERTIFICATE", "REQUEST"] => super::CERTIFICATE_REQUEST.to_owned(),
        words => words.join(" "),
    }
}

/// Returns whether `text` starts with block content, after any filler characters.
fn is_content(text: &str) -> bool {
    let mut body = text.trim_start_matches(is_filler);
    while let Some(rest) = ["\\n", "\\r", "\\"].iter().find_map(|escape| body.strip_prefix(escape)) {
        body = rest.trim_start_matches(is_filler);
    }
    if body.starts_with(super::ENCRYPTED_HEADER) {
        return true;
    }
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
    body.len() >= BASE64_RUN_MIN && body.as_bytes()[..BASE64_RUN_MIN].iter().all(is_base64)
}

fn is_filler(character: char) -> bool {
    is_line_end(character) || is_blank(character) || matches!(character, '"' | '\'' | '>')
}

fn is_line_end(character: char) -> bool {
    matches!(character, '\n' | '\r')
}

/// Matches whitespace other than line breaks, and zero-width characters.
fn is_blank(character: char) -> bool {
    !is_line_end(character) && character.is_whitespace()
        || matches!(character, '\u{ad}' | '\u{200b}' | '\u{2060}')
}

/// Matches a hyphen, and whatever a word processor may have made of it.
fn is_decoration(character: char) -> bool {
    character == '-' || !(character.is_ascii() || character.is_alphanumeric() || character.is_whitespace())
}
