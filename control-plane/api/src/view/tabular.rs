//! The text form of records.

use serde::Serialize;

/// A record that can be printed as a table row, or in detail with one field per line.
pub trait Tabular: Serialize {
    /// The fields that a list shows.
    const COLUMNS: &'static [&'static str];

    /// Returns the name and text of every field, in display order.
    fn fields(&self) -> Vec<(&'static str, String)>;
}

/// Builds the result of [`Tabular::fields`]. An entry is a field of the record, or `"name" => value`. A field
/// in brackets is optional, and its text is empty if it is absent.
macro_rules! fields {
    ($record:ident: $($name:tt $(=> $value:expr)?),+ $(,)?) => {
        vec![$(fields!(@entry $record $name $($value)?)),+]
    };
    (@entry $record:ident $field:ident) => { (stringify!($field), $record.$field.to_string()) };
    (@entry $record:ident [$field:ident]) => {
        (stringify!($field), $record.$field.as_ref().map(ToString::to_string).unwrap_or_default())
    };
    (@entry $record:ident $name:literal $value:expr) => { ($name, $value.to_string()) };
}
pub(super) use fields;
