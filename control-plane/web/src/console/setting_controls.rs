//! The form control for each kind of setting.

use maud::{Html, html};
use revoq_credentials::settings::{ValueType, table};

use super::parts;

/// Renders the field `value`, and for a quantity also `unit`.
pub(super) fn render(key: &str, value: &str) -> Html {
    match value_type(key) {
        ValueType::Keywords(all) => html! {
            select name="value" aria-label=(key) { (parts::options(all.iter().map(|word| (*word, *word)), value)) }
        },
        quantity @ (ValueType::Count(_) | ValueType::Size(_) | ValueType::Duration(_)) => {
            let (number, unit) =
                value.split_at(value.find(|c: char| !c.is_ascii_digit()).unwrap_or(value.len()));
            html! {
                input type="number" name="value" value=(number) min="0" aria-label=(key);
                select name="unit" aria-label={ "Unit of " (key) } {
                    (parts::options(quantity.units(), unit))
                    @for word in quantity.keywords() { option data-keyword selected[*word == unit] { (word) } }
                }
            }
        }
        ValueType::Text => html! { input name="value" value=(value) aria-label=(key); },
    }
}

/// Joins the submitted fields into the setting's text form.
pub(super) fn submitted(key: &str, value: &str, unit: &str) -> String {
    if value_type(key).keywords().contains(&unit) {
        unit.to_owned()
    } else {
        format!("{}{unit}", value.trim())
    }
}

fn value_type(key: &str) -> ValueType {
    table::find(key).map_or(ValueType::Text, |setting| setting.value_type)
}
