//! The form control for each kind of setting.

use maud::{Markup, html};
use revoq_credentials::settings::ValueKind;

use super::parts;

/// Renders the field `value`, and for a quantity also `unit`.
pub(super) fn render(key: &str, value: &str) -> Markup {
    match ValueKind::of(key) {
        ValueKind::Keywords(all) => html! {
            select name="value" aria-label=(key) { (parts::options(all.iter().map(|word| (&**word, &**word)), value)) }
        },
        ValueKind::Quantity { units, keywords } => {
            let (number, unit) =
                value.split_at(value.find(|c: char| !c.is_ascii_digit()).unwrap_or(value.len()));
            html! {
                input type="number" name="value" value=(number) min="0" aria-label=(key);
                select name="unit" aria-label={ "Unit of " (key) } {
                    (parts::options(units, unit))
                    @for word in keywords { option data-keyword selected[*word == unit] { (word) } }
                }
            }
        }
        ValueKind::Text => html! { input name="value" value=(value) aria-label=(key); },
    }
}

/// Joins the submitted fields into the setting's text form.
pub(super) fn submitted(key: &str, value: &str, unit: &str) -> String {
    match ValueKind::of(key) {
        ValueKind::Quantity { keywords, .. } if keywords.contains(&unit) => unit.to_owned(),
        _ => format!("{}{unit}", value.trim()),
    }
}
