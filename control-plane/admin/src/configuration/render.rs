//! Writes declarations as a file, and their differences as lines with `-` and `+`.

use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::pem;
use revoq_credentials::x509;
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;

use super::fields::{Field, Fields};
use super::plan::Kind;

/// A longer list gets a line for each item.
const LIST_CHARACTERS_MAX: usize = 80;
/// The keys that may contain a token, which a diff hides unless the file itself shows them.
const SENSITIVE_KEYS: [&str; 4] = ["url", "delta_url", "jwks_url", "username"];

/// The text of an export.
pub(crate) struct ExportedFile {
    pub(crate) text: String,
    /// The variables that the secrets refer to.
    pub(crate) variables: BTreeSet<String>,
    pub(crate) notes: Vec<String>,
}

/// Writes the declarations of an export, in which those of each tenant and kind are consecutive.
pub(crate) fn file(declarations: &[v1::Declaration], has_settings: bool) -> ExportedFile {
    let text = if has_settings { "[settings]\n" } else { "" }.to_owned();
    let mut file = ExportedFile { text, variables: BTreeSet::new(), notes: Vec::new() };
    let mut section = None;
    let mut labels = None;
    let mut authorities = BTreeMap::new();
    for declaration @ v1::Declaration { tenant, name, excluded, .. } in declarations {
        let (Some(object), kind) = (declaration.object.clone(), Kind::of(declaration)) else {
            file.notes.push(format!("left out {tenant}/{name}, which needs a newer revoqctl"));
            continue;
        };
        let mut fields = Fields::of(object.clone());
        let path = format!("tenants.{}{}", key(tenant), kind.table());
        match object {
            Object::Device(_) => labels = fields.get("labels").cloned(),
            _ if !excluded.is_empty() => {
                file.notes.push(format!("left out {}: {excluded}", subject(declaration)));
            }
            Object::Setting(value) | Object::TopicMap(value) => {
                if !tenant.is_empty() && section.replace(path.clone()).as_ref() != Some(&path) {
                    file.text += &format!("\n[{path}]\n");
                }
                file.text += &format!("{} = {}\n", key(name), quoted(&value));
            }
            Object::TenantOptions(_) => file.table(&path, declaration, &fields),
            object => {
                match object {
                    Object::Login(_) => fields.0.extend(labels.clone().map(|labels| ("labels", labels))),
                    Object::Authority(of) => authorities.extend([((tenant, of.certificate), name)]),
                    Object::CrlSource(of) => {
                        refer_to_authority(&mut fields, authorities.get(&(tenant, of.issuer)).copied());
                    }
                    Object::Webhook(of) if of.webhook.as_ref().is_some_and(|it| has_path(&it.url)) => {
                        file.notes.push(format!(
                            "if the URL of {} contains a token, replace it with a reference",
                            subject(declaration)
                        ));
                    }
                    _ => {}
                }
                file.table(&format!("{path}.{}", key(name)), declaration, &fields);
            }
        }
    }
    file.text = file.text.trim_start().to_owned();
    file
}

impl ExportedFile {
    fn table(&mut self, path: &str, declaration: &v1::Declaration, fields: &Fields) {
        self.text += &format!("\n[{path}]\n");
        for (name, field) in &fields.0 {
            let value = value(field, &mut |field| match field {
                Field::Certificates(text) => quoted(text),
                _ => format!("{{ env = \"{}\" }}", new_variable(&mut self.variables, declaration, name)),
            });
            self.text += &format!("{name} = {value}\n");
        }
    }
}

fn refer_to_authority(fields: &mut Fields, authority: Option<&String>) {
    if let Some(name) = authority {
        fields.0.retain(|(key, _)| *key != "issuer");
        fields.0.insert(0, ("authority", Field::Text(name.clone())));
    }
}

fn has_path(url: &str) -> bool {
    url.splitn(4, '/').nth(3).is_some_and(|path| !path.is_empty())
}

/// Returns an unused name, such as `ACME_BACKEND_PASSWORD`.
fn new_variable(used: &mut BTreeSet<String>, declaration: &v1::Declaration, key: &str) -> String {
    let name = format!("{}_{}_{key}", declaration.tenant, declaration.name).to_ascii_uppercase();
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    let stem = if name.starts_with(|c: char| c.is_ascii_digit()) { format!("_{name}") } else { name };
    let mut name = stem.clone();
    let mut number = 1;
    while !used.insert(name.clone()) {
        number += 1;
        name = format!("{stem}_{number}");
    }
    name
}

/// Names an object, as in `policy acme/devices`.
pub(crate) fn subject(declaration: &v1::Declaration) -> String {
    let kind = Kind::of(declaration);
    let v1::Declaration { tenant, name, .. } = declaration;
    if tenant.is_empty() || kind == Kind::Tenant {
        format!("{} {name}", kind.noun())
    } else {
        format!("{} {tenant}/{name}", kind.noun())
    }
}

/// Returns the lines that differ. `referenced` has the keys whose values the file does not show.
pub(crate) fn diff(result: &v1::DeclarationResult, referenced: &BTreeSet<String>) -> Vec<String> {
    let [before, after] = [&result.before, &result.after]
        .map(|side| side.clone().and_then(|side| side.object).map_or_default(Fields::of));
    if result.after.is_none() {
        return before.get("value").map(|old| format!("- value = {}", summary(old))).into_iter().collect();
    }
    let removed = before.0.iter().filter(|(key, _)| after.get(key).is_none());
    let mut lines = Vec::new();
    for (key, _) in after.0.iter().chain(removed) {
        let old = before.get(key);
        let new = after.get(key);
        if old == new {
            let is_replaced = result.changed_secrets.iter().any(|changed| changed == key);
            lines.extend(is_replaced.then(|| format!("~ {key} = (another secret)")));
        } else if SENSITIVE_KEYS.contains(key) && (new.is_none() || referenced.contains(*key)) {
            let sign = if new.is_none() {
                '-'
            } else if old.is_none() {
                '+'
            } else {
                '~'
            };
            lines.push(format!("{sign} {key} = (hidden)"));
        } else {
            let [old, new] = [old, new].map(|side| side.map(|field| format!("{key} = {}", summary(field))));
            lines.extend(changed_lines(&old.unwrap_or_default(), &new.unwrap_or_default()));
        }
    }
    // A secret can also be an item of `keys`.
    let unshown = result.changed_secrets.iter().filter(|_| lines.is_empty());
    let unshown: Vec<_> = unshown.map(|key| format!("~ {key} = (another secret)")).collect();
    [lines, unshown].concat()
}

/// Shows the lines that both texts start and end with as context.
fn changed_lines(old: &str, new: &str) -> Vec<String> {
    let old: Vec<_> = old.lines().collect();
    let new: Vec<_> = new.lines().collect();
    let start = old.iter().zip(&new).take_while(|(one, other)| one == other).count();
    let end = old[start..]
        .iter()
        .rev()
        .zip(new[start..].iter().rev())
        .take_while(|(one, other)| one == other)
        .count();
    let parts = [
        (' ', &new[..start]),
        ('-', &old[start..old.len() - end]),
        ('+', &new[start..new.len() - end]),
        (' ', &new[new.len() - end..]),
    ];
    parts
        .into_iter()
        .flat_map(|(sign, lines)| lines.iter().map(move |line| format!("{sign} {line}")))
        .collect()
}

fn summary(field: &Field) -> String {
    value(field, &mut |field| {
        let Field::Certificates(text) = field else { return "(secret)".to_owned() };
        let all = pem::decode_all("certificate", pem::CERTIFICATE, text).unwrap_or_default();
        let parsed = all.iter().filter_map(|der| x509::parse(der).ok());
        let described: Vec<_> =
            parsed.map(|one| format!("{}, SHA-256 {}", one.subject_text, one.fingerprint)).collect();
        format!("({})", described.join("; "))
    })
}

/// Writes a value in TOML. `special` writes secrets and certificates.
fn value(field: &Field, special: &mut dyn FnMut(&Field) -> String) -> String {
    match field {
        Field::Text(text) => quoted(text),
        Field::Literal(text) => text.clone(),
        Field::Certificates(_) | Field::Secret => special(field),
        Field::Labels(labels) => {
            let pairs: Vec<_> =
                labels.iter().map(|one| format!("{} = {}", key(&one.key), quoted(&one.value))).collect();
            format!("{{ {} }}", pairs.join(", "))
        }
        Field::List(items) => {
            let items: Vec<_> = items.iter().map(|item| value(item, special)).collect();
            match items.join(", ") {
                line if line.len() <= LIST_CHARACTERS_MAX => format!("[{line}]"),
                _ => format!("[\n  {},\n]", items.join(",\n  ")),
            }
        }
    }
}

fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

fn key(name: &str) -> String {
    let is_bare = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    // A key cannot be a multi-line string, and JSON's escapes are valid in TOML.
    if is_bare { name.to_owned() } else { serde_json::Value::from(name).to_string() }
}
