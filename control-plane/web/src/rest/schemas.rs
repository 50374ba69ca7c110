//! Rewrites derived schemas into equivalent ones from which generators make one plain class each.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

const PREFIX: &str = "#/components/schemas/";

/// Returns the name of the component that a schema refers to.
pub(super) fn referenced(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.strip_prefix(PREFIX)
}

/// Follows a reference into the components `schemas`.
pub(super) fn resolve<'a>(schemas: &'a Value, schema: &'a Value) -> &'a Value {
    referenced(schema).map_or(schema, |name| &schemas[name])
}

/// Simplifies every component, and removes those that nothing refers to afterwards.
pub(super) fn simplify(document: &mut Value) {
    let derived = document["components"]["schemas"].take();
    let mut schemas = derived.clone();
    for (name, schema) in derived.as_object().into_iter().flatten() {
        if let Some(object) = as_one_object(&derived, schema) {
            schemas[name] = object;
        }
        // A generic list contains a copy of its item's schema.
        if let Some(item) = schemas[name].pointer_mut("/properties/items/items")
            && let Some((name, _)) =
                derived.as_object().into_iter().flatten().find(|(_, known)| **known == *item)
        {
            *item = json!({"$ref": format!("{PREFIX}{name}")});
        }
    }
    let mut used = BTreeSet::new();
    collect_references(&schemas, document, &mut used);
    if let Some(schemas) = schemas.as_object_mut() {
        schemas.retain(|name, _| used.contains(name));
    }
    document["components"]["schemas"] = schemas;
}

/// Merges the parts of a struct with flattened fields, or the variants of an enum that are objects with one field.
fn as_one_object(schemas: &Value, schema: &Value) -> Option<Value> {
    let schema = resolve(schemas, schema);
    if schema["type"] == "object" {
        return Some(schema.clone());
    }
    let is_choice = schema["oneOf"].is_array();
    let mut properties = Map::new();
    let mut required = Vec::new();
    for part in schema[if is_choice { "oneOf" } else { "allOf" }].as_array()? {
        let object = if is_choice { part.clone() } else { as_one_object(schemas, part)? };
        let fields = object["properties"].as_object().filter(|fields| !is_choice || fields.len() == 1)?;
        properties.extend(fields.clone());
        required.extend(object["required"].as_array().into_iter().flatten().cloned());
    }
    let mut object = match is_choice {
        true => json!({"minProperties": 1, "maxProperties": 1, "additionalProperties": false}),
        false => json!({"required": required}),
    };
    object["type"] = "object".into();
    object["properties"] = properties.into();
    if let Some(description) = schema.get("description") {
        object["description"] = description.clone();
    }
    Some(object)
}

fn collect_references(schemas: &Value, value: &Value, used: &mut BTreeSet<String>) {
    if let Some(name) = referenced(value)
        && used.insert(name.to_owned())
    {
        collect_references(schemas, &schemas[name], used);
    }
    match value {
        Value::Object(fields) => fields.values().for_each(|value| collect_references(schemas, value, used)),
        Value::Array(items) => items.iter().for_each(|value| collect_references(schemas, value, used)),
        _ => {}
    }
}
