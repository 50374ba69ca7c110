//! Times. The server writes them in UTC, and the script converts each `time` element to the viewer's zone.

use maud::{Html, html};

/// The forms of a time in our messages, with 0 for each digit.
const SHAPES: [&str; 2] = ["0000-00-00T00:00:00.000Z", "0000-00-00T00:00:00Z"];

/// Renders text, with a `time` element for each time in it.
pub(super) fn in_text(text: &str) -> Html {
    let mut pieces = Vec::new();
    let mut done = 0;
    for (start, _) in text.match_indices(|c: char| c.is_ascii_digit()) {
        if let Some(time) = leading_time(&text[start..]).filter(|_| start >= done) {
            pieces.push((&text[done..start], time));
            done = start + time.len();
        }
    }
    html! {
        @for (before, time) in pieces { (before) time datetime=(time) { (time[..10]) " " (time[11..19]) " UTC" } }
        (text[done..])
    }
}

fn leading_time(text: &str) -> Option<&str> {
    SHAPES.into_iter().find_map(|shape| {
        let time = text.get(..shape.len())?;
        time.chars().map(|c| if c.is_ascii_digit() { '0' } else { c }).eq(shape.chars()).then_some(time)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_found_next_to_punctuation_and_other_text_is_escaped() {
        let shown = in_text("<ä> (2027-01-31T12:00:00.000Z), 2027-01-31 or 7ä").into_string();
        let time = "<time datetime=\"2027-01-31T12:00:00.000Z\">2027-01-31 12:00:00 UTC</time>";
        assert_eq!(shown, format!("&lt;ä&gt; ({time}), 2027-01-31 or 7ä"));
    }
}
