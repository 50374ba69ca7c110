//! Fragments that several pages share.

use maud::{Html, ToHtml, html};
use revoq_api::Total;
use revoq_api::view::{Timestamp, plural, printable, time_span};

use super::{link, remedy, times};

/// The number of digits shown of an abbreviated identifier.
const ABBREVIATED_DIGITS: usize = 8;
/// The minimum number of hexadecimal digits that count as an identifier.
const IDENTIFIER_DIGITS_MIN: usize = 32;

/// Renders one of our messages, with backticked spans as code. A command becomes the name of its page, if it has one.
pub(super) fn prose(text: &str) -> Html {
    remedy::without_links(text)
}

/// Renders the warnings of an operation, one paragraph each.
pub(super) fn warnings(warnings: &[String]) -> Html {
    html! { @for warning in warnings { p .warning { "Warning: " (prose(warning)) "." } } }
}

/// Renders text with readable times, and with long identifiers abbreviated. A tooltip shows each in full.
pub(super) fn short(text: &str) -> Html {
    html! {
        @for (place, word) in text.split(' ').enumerate() {
            @if place > 0 { " " }
            @let digits = word.trim_start_matches("0x").trim_end_matches([',', ';', '.']);
            @if digits.len() >= IDENTIFIER_DIGITS_MIN && digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                span title=(word) { (digits[..ABBREVIATED_DIGITS]) "…" }
                @if let Some(end) = word.strip_suffix([',', ';', '.']) { (word[end.len()..]) }
            } @else { (times::in_text(word)) }
        }
    }
}

/// Renders a time to the second, or nothing if it is absent.
pub(super) fn time(time: Timestamp) -> Html {
    times::in_text(&time.to_string())
}

/// Renders a time relative to `now`, or nothing if it is absent.
pub(super) fn ago(time: Timestamp, now: revoq_credentials::Millis) -> Html {
    html! {
        @if let Some(then) = time.0 { time datetime=(time) data-relative { (time_span(now.0.saturating_sub(then.0))) " ago" } }
    }
}

/// Renders a table that scrolls on narrow screens. On a phone, each row becomes a list of labelled cells. A
/// column is omitted if all its cells are empty.
pub(super) fn table<const N: usize>(
    name: &str,
    heads: [&str; N],
    rows: impl IntoIterator<Item = [Html; N]>,
) -> Html {
    let rows: Vec<_> = rows.into_iter().collect();
    let is_used = |n: &usize| rows.is_empty() || rows.iter().any(|row| !is_blank(&row[*n]));
    let columns: Vec<_> = (0..N).filter(is_used).collect();
    html! {
        div .wide role="region" aria-label=(name) tabindex="0" {
            table {
                thead { tr { @for n in &columns { th scope="col" { (heads[*n]) } } } }
                tbody {
                    @for row in rows {
                        tr { @for n in &columns { td data-head=(heads[*n]) { (row[*n]) } } }
                    }
                }
            }
        }
    }
}

/// Formats a number with thousands separators: 1,234,567.
pub(super) fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let separated = digits.char_indices().flat_map(|(place, digit)| {
        let begins = place > 0 && (digits.len() - place).is_multiple_of(3);
        begins.then_some(',').into_iter().chain([digit])
    });
    separated.collect()
}

/// Renders a plain table cell.
pub(super) fn cell(content: impl ToHtml) -> Html {
    html! { (content) }
}

/// Returns whether the fragment has nothing but white space.
pub(super) fn is_blank(fragment: &Html) -> bool {
    fragment.clone().into_string().trim().is_empty()
}

/// Renders a value, or nothing if it is absent.
pub(super) fn optional(content: Option<impl ToHtml>) -> Html {
    content.map_or_default(cell)
}

/// Renders a number with thousands separators.
pub(super) fn number(count: u64) -> Html {
    cell(grouped(count))
}

/// Renders an empty state, with an optional command to run.
pub(super) fn empty(text: &str, command: &str) -> Html {
    html! { div .empty { p { (text) } @if !command.is_empty() { (self::command(command)) } } }
}

/// Renders a shell command with a button that copies it.
pub(super) fn command(text: &str) -> Html {
    html! { div .command { pre { code { (text) } } button type="button" data-copy aria-live="polite" { "Copy" } } }
}

/// Renders a button that posts to `action` after a confirmation. `id` must be unique on the page.
///
/// No button that confirms a change ever has the initial focus, so a repeated Enter cannot press it.
#[expect(clippy::needless_pass_by_value, reason = "callers pass temporaries")]
pub(super) fn confirm(id: &str, label: &str, subject: &str, question: Html, action: &str) -> Html {
    let subject = printable(subject);
    html! {
        button type="button" commandfor=(id) command="show-modal" aria-label={ (label) " " (subject) } { (label) }
        dialog id=(id) aria-label={ (label) " " (subject) } {
            p { (question) }
            form .actions method="post" action=(action) {
                button .danger { (label) }
                button formmethod="dialog" autofocus { "Cancel" }
            }
        }
    }
}

/// Renders the options of a drop-down list, each given as its value and its text.
pub(super) fn options<'a>(all: impl IntoIterator<Item = (&'a str, &'a str)>, selected: &str) -> Html {
    html! { @for (value, text) in all { option value=(value) selected[value == selected] { (text) } } }
}

/// Formats a count with its noun: 1,234 devices.
pub(super) fn counted(count: u64, noun: &str) -> String {
    let text = plural(count, noun).replacen(&count.to_string(), &grouped(count), 1);
    text.strip_suffix("ys")
        .filter(|stem| !stem.ends_with('e'))
        .map(|stem| format!("{stem}ies"))
        .unwrap_or(text)
}

/// Renders the length of a list on all its pages. An empty list has its own text.
pub(super) fn total(total: Total, noun: &str) -> Html {
    html! {
        @match total {
            Total::Exactly(0) | Total::AtLeast(0) => {},
            Total::Exactly(count) => p .total { (counted(count, noun)) },
            Total::AtLeast(count) => p .total { "At least " (counted(count, noun)) },
        }
    }
}

/// Like [`total`], for a list of which only the `count` items at hand are known.
pub(super) fn listed(count: usize, is_complete: bool, noun: &str) -> Html {
    total(if is_complete { Total::Exactly(count as u64) } else { Total::AtLeast(count as u64) }, noun)
}

/// Renders a form's submit button and its Cancel link.
pub(super) fn submit(label: &str, is_dangerous: bool, cancel: &str) -> Html {
    html! { div .actions { button .primary .danger[is_dangerous] { (label) } a .button .cancel href=(cancel) { "Cancel" } } }
}

/// Renders the element in which the script shows the response to a form with `data-part="result"`.
pub(super) fn result() -> Html {
    html! { div #result aria-live="polite" {} }
}

/// Warns that data is incomplete because broker nodes did not respond.
pub(super) fn missing_nodes(names: &[String]) -> Html {
    html! {
        @if !names.is_empty() {
            p .warning { "These broker nodes did not respond, so their clients are not included: " (names.join(", ")) "." }
        }
    }
}

/// Warns that `data` is absent if the message log did not respond.
pub(super) fn missing_log(is_missing: bool, data: &str) -> Html {
    html! { @if is_missing { p .warning { "The message log did not respond, so " (data) " are not included." } } }
}

/// Renders a link to a device's page.
pub(super) fn device(tenant: &str, name: &str) -> Html {
    html! { a href=(link::device(tenant, name)) { (name) } }
}

/// Like [`device`], for a list that can span tenants.
pub(super) fn device_with_tenant(tenant: &str, name: &str) -> Html {
    html! { span .tenant { (tenant) "/" } (device(tenant, name)) }
}

/// Renders a link to the page of a client identifier.
pub(super) fn client(tenant: &str, client_id: &str) -> Html {
    html! { a href=(link::client(tenant, client_id)) { (untrusted(client_id)) } }
}

/// Renders text that a client has chosen, such as its identifier or a topic. Control characters are escaped, because
/// they are invisible or reorder the text around them.
pub(super) fn untrusted(text: &str) -> Html {
    cell(printable(text))
}

/// Renders a description list of names and values, without those that are empty.
pub(super) fn facts(facts: &[(&str, Html)]) -> Html {
    let known = facts.iter().filter(|(_, value)| !is_blank(value));
    html! { dl { @for (name, value) in known { div { dt { (name) } dd { (value) } } } } }
}

/// Renders the link to the next page of a list, if there is one.
pub(super) fn more(path: &str, values: &[(&str, &str)], next: &str) -> Html {
    let address = link::with(path, &[values, &[("cursor", next)]].concat());
    html! { @if !next.is_empty() { p { a .button href=(address) { "More" } } } }
}

/// Renders a download link. The content is embedded as a data URL and never stored.
pub(super) fn download(name: &str, content: &[u8]) -> Html {
    use base64::Engine as _;
    let data = base64::prelude::BASE64_STANDARD.encode(content);
    html! { a .button download=(name) href={ "data:application/octet-stream;base64," (data) } { (name) } }
}

/// Renders an alert for each Raft group that has no leader.
pub(super) fn outages(status: &revoq_api::view::ClusterStatusView) -> Html {
    html! {
        @for outage in status.outages() { p .problem role="alert" { (prose(&super::response::sentence(outage))) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_grouped() {
        for (number, expected) in [(0, "0"), (999, "999"), (1_000, "1,000"), (1_234_567, "1,234,567")] {
            assert_eq!(grouped(number), expected);
        }
    }

    #[test]
    fn only_long_identifiers_are_abbreviated() {
        let id = "06c1b7f9d9c18a0552cf7deb2eabf8b9";
        let shown = short(&format!("certificate {id} of <b>, serial 0x{id}, until 2027")).into_string();
        let cut = |whole: &str| format!("<span title=\"{whole}\">06c1b7f9…</span>");
        let expected =
            format!("certificate {} of &lt;b&gt;, serial {}, until 2027", cut(id), cut(&format!("0x{id},")));
        assert_eq!(shown, expected);
        assert_eq!([counted(2, "authority"), counted(2, "key")], ["2 authorities", "2 keys"]);
        assert_eq!(prose("say `a<b`").into_string(), "say <code>a&lt;b</code>");
    }
}
