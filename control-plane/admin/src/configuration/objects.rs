//! Reads the tables of the file into declarations.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::str::FromStr;

use revoq_credentials::bridge::{BridgeRule, OfflineQueue};
use revoq_credentials::login::jwt::JwtAlgorithm;
use revoq_credentials::login::scram;
use revoq_credentials::names::{BridgeName, WebhookName};
use revoq_credentials::{
    Attachment, AuthorityName, CrlSourceName, DeviceName, FirstUse, JwtIssuerName, LabelKey, LabelValue,
    Policy, PolicyName, Template, TenantName, Username, pem,
};
use revoq_proto::convert::policies::topic_map;
use revoq_proto::v1::declaration::Object;
use revoq_proto::{input, v1};

use super::values::{Table, Value};
use super::{ConfigurationFile, Entry};
use crate::parse;

/// The values of `registration`, each with whether it needs approval.
const REGISTRATIONS: [(&str, Option<bool>); 3] =
    [("required", None), ("on-first-use", Some(false)), ("on-approval", Some(true))];

pub(super) fn read(mut root: Table<'_>) -> ConfigurationFile {
    let mut entries = Vec::new();
    let has_settings = root.get("settings").is_some();
    entries.extend(root.named("settings").into_iter().filter_map(|value| setting("", value)));
    for value in root.named("tenants") {
        if let (Some(name), Some(table)) = (value.name::<TenantName>(), value.table()) {
            entries.extend(TenantReader::read(&name, table));
        }
    }
    root.finish(Entry::default());
    ConfigurationFile { entries, has_settings }
}

fn setting(tenant: &str, value: Value<'_>) -> Option<Entry> {
    Some(Entry::new(tenant, value.key, Object::Setting(value.scalars()?), value.line))
}

/// Collects the objects of one tenant.
struct TenantReader<'t> {
    tenant: &'t str,
    entries: Vec<Entry>,
    /// The devices that logins and attachments need, each with the first line that names it.
    devices: BTreeMap<String, (v1::DeviceDeclaration, usize)>,
    /// The certificates of the authorities, by name.
    certificates: BTreeMap<String, Vec<u8>>,
    /// The password of the login that is being read.
    password: Option<String>,
}

impl TenantReader<'_> {
    fn read(tenant: &str, mut table: Table<'_>) -> Vec<Entry> {
        let entries =
            table.named("settings").into_iter().filter_map(|value| setting(tenant, value)).collect();
        let mut reader = TenantReader {
            tenant,
            entries,
            devices: BTreeMap::new(),
            certificates: BTreeMap::new(),
            password: None,
        };
        reader.each(table.named("logins"), Value::name::<Username>, TenantReader::login);
        reader.each(table.named("policies"), Value::name::<PolicyName>, TenantReader::policy);
        reader.each(table.named("authorities"), Value::name::<AuthorityName>, TenantReader::authority);
        reader.each(table.named("crl_sources"), Value::name::<CrlSourceName>, |reader, _, of| {
            reader.crl_source(of)
        });
        reader.each(table.named("jwt_issuers"), Value::name::<JwtIssuerName>, |_, _, of| jwt_issuer(of));
        reader.each(table.named("webhooks"), Value::name::<WebhookName>, |_, _, of| webhook(of));
        reader.each(table.named("bridges"), Value::name::<BridgeName>, |_, _, of| bridge(of));
        let TenantReader { mut entries, devices, .. } = reader;
        entries.extend(table.named("topic_maps").into_iter().filter_map(|value| map(tenant, value)));
        for (name, (device, line)) in devices {
            entries.push(Entry::new(tenant, &name, Object::Device(device), line));
        }
        let options = v1::TenantDeclaration { crl_discovery: table.read("crl_discovery", Value::boolean) };
        let own = Entry::new(tenant, tenant, Object::TenantOptions(options), table.line);
        entries.push(table.finish(own));
        entries
    }

    /// Reads the tables of one kind of object.
    fn each<'a>(
        &mut self,
        values: Vec<Value<'a>>,
        name_of: fn(Value<'a>) -> Option<String>,
        read: impl Fn(&mut Self, &str, &mut Table<'a>) -> Object,
    ) {
        let mut names = BTreeSet::new();
        for value in values {
            let (Some(name), Some(mut table)) = (name_of(value), value.table()) else { continue };
            if !names.insert(name.clone()) {
                value.report("another spelling of this name is declared too");
            }
            let object = read(self, &name, &mut table);
            let entry = Entry {
                password: self.password.take(),
                ..Entry::new(self.tenant, &name, object, value.line)
            };
            self.entries.push(table.finish(entry));
        }
    }

    fn login(&mut self, username: &str, table: &mut Table<'_>) -> Object {
        self.password = table.read("password", |value| {
            let password = value.secret()?;
            value.check(scram::prepare(&password).map(drop)).map(|()| password)
        });
        let device = match table.get("device") {
            Some(value) => value.parsed::<DeviceName>(),
            None => username
                .parse::<DeviceName>()
                .map_err(|error| table.report(format!("give `device`: {error}")))
                .ok(),
        };
        let device = device.map_or_default(|device| device.to_string());
        let declared = v1::DeviceDeclaration { is_backend: true, labels: labels::<LabelValue>(table) };
        let (first, line) =
            self.devices.entry(device.clone()).or_insert_with(|| (declared.clone(), table.line));
        if *first != declared {
            table.report(format!("the login in line {line} has the same device; give both the same labels"));
        }
        let client_id = table.read("client_id", Value::line_of_text).unwrap_or_default();
        let password = v1::SetPasswordRequest { device, client_id, ..Default::default() };
        Object::Login(v1::PasswordUpdate { password: Some(password), with_stored_salt: None })
    }

    fn policy(&mut self, name: &str, table: &mut Table<'_>) -> Object {
        let text = table.require("text").and_then(|value| {
            let text = value.text()?;
            if let Err(error) = Policy::parse(name.parse().ok()?, &text) {
                value.report_within(error.line, format_args!("at {}: {}", error.found, error.remedy));
            }
            Some(text)
        });
        let mut clients = table.list("devices", |value| {
            let device: DeviceName = value.parsed()?;
            self.devices
                .entry(device.to_string())
                .or_insert_with(|| (v1::DeviceDeclaration::default(), value.line));
            Some(Attachment::Device(device))
        });
        let labels = table.list("labels", |value| value.check(parse::label_or_key(&value.string()?)));
        clients.extend(labels.into_iter().map(|(key, value)| Attachment::Label(key, value)));
        clients.extend((table.read("all", Value::boolean) == Some(true)).then_some(Attachment::Tenant));
        let clients = clients.iter().map(v1::PolicyClients::from).collect();
        Object::Policy(v1::PolicyDeclaration { text: text.unwrap_or_default(), clients })
    }

    fn authority(&mut self, name: &str, table: &mut Table<'_>) -> Object {
        let certificate = table.require("certificate").and_then(Value::certificate).unwrap_or_default();
        self.certificates.insert(name.to_owned(), certificate.clone());
        let needs_approval = table.read("registration", |value| {
            let found = REGISTRATIONS.iter().find(|(mode, _)| value.is(mode));
            value.check(found.ok_or("give \"required\", \"on-first-use\" or \"on-approval\""))?.1
        });
        let rule = v1::FirstUse {
            needs_approval: needs_approval == Some(true),
            device: table.read("device_name", Value::parsed::<Template>).map_or_default(|it| it.to_string()),
            labels: labels::<Template>(table),
            existing_devices: table.read("existing_devices", Value::boolean).unwrap_or_default(),
            direct_only: table.read("direct_only", Value::boolean).unwrap_or_default(),
            several_keys: table.read("several_keys", Value::boolean),
            accepted_defects: table.list("accepted_defects", Value::name::<revoq_credentials::CaDefect>),
        };
        if needs_approval.is_none() && rule != v1::FirstUse::default() {
            table.report(
                "the options of a rule need registration = \"on-first-use\" or \"on-approval\"".to_owned(),
            );
        } else if let Err(error) = FirstUse::try_from(rule.clone()) {
            table.report(error.to_string());
        }
        let first_use = needs_approval.map(|_| rule);
        Object::Authority(v1::TrustAuthorityRequest {
            certificate: certificate.into(),
            first_use,
            ..Default::default()
        })
    }

    fn crl_source(&self, table: &mut Table<'_>) -> Object {
        let issuer = match (table.get("authority"), table.get("issuer")) {
            (Some(value), None) => value.string().and_then(|name| {
                let problem =
                    "this tenant declares no such authority; declare it, or give its certificate as `issuer`";
                value.check(self.certificates.get(&name).cloned().ok_or(problem))
            }),
            (None, Some(value)) => value.certificate(),
            _ => {
                table.report("give either `authority`, or the CA's certificate as `issuer`".to_owned());
                None
            }
        };
        Object::CrlSource(v1::ConfigureCrlSourceRequest {
            issuer: issuer.unwrap_or_default().into(),
            url: table.read("url", Value::line_of_text),
            delta_url: table.read("delta_url", Value::line_of_text),
            interval_ms: table.read("interval", Value::milliseconds),
            lockout_after_ms: table
                .get("lockout_after")
                .filter(|value| !value.is("never"))
                .and_then(Value::milliseconds),
            ..Default::default()
        })
    }
}

fn map(tenant: &str, value: Value<'_>) -> Option<Entry> {
    let wire =
        v1::TopicMap { tenant: tenant.to_owned(), theirs: value.key.to_owned(), ours: value.string()? };
    let (_, map) = value.check(topic_map(&wire))?;
    Some(Entry::new(tenant, &map.theirs(), Object::TopicMap(map.ours()), value.line))
}

/// Returns the labels, sorted by key.
fn labels<T: FromStr<Err: Display> + Display>(table: &mut Table<'_>) -> Vec<v1::Label> {
    let label =
        |of: Value<'_>| Some(v1::Label { key: of.name::<LabelKey>()?, value: of.parsed::<T>()?.to_string() });
    let mut labels: Vec<_> = table.named("labels").into_iter().filter_map(label).collect();
    labels.sort_by(|one, other| one.key.cmp(&other.key));
    labels
}

fn jwt_issuer(table: &mut Table<'_>) -> Object {
    let issuer = v1::ConfigureJwtIssuerRequest {
        issuer: table.require("issuer").and_then(Value::line_of_text),
        audiences: table.list("audiences", Value::line_of_text),
        algorithms: table.list("algorithms", |value| value.parsed::<JwtAlgorithm>().map(|it| it.to_string())),
        device_claim: table.read("device_claim", Value::line_of_text),
        create_devices: table.read("create_devices", Value::boolean),
        jwks_url: table.read("jwks_url", Value::line_of_text),
        interval_ms: table.read("interval", Value::milliseconds),
        jwks_ca: table.read("jwks_ca", Value::pem),
        keys: table.list("keys", |value| jwt_key(value).map(Into::into)),
        secrets: table.list("secrets", |value| jwt_secret(value).map(Into::into)),
        ..Default::default()
    };
    table.require("audiences");
    Object::JwtIssuer(v1::SetJwtIssuerRequest {
        issuer: Some(issuer),
        audience_claim: table.read("audience_claim", Value::line_of_text),
        device_format: table.read("device_format", Value::line_of_text),
        authorization: table.read("authorization", Value::secret),
    })
}

fn jwt_key(value: Value<'_>) -> Option<Vec<u8>> {
    let content = value.content()?;
    // A symmetric JWK is a secret.
    if input::text(&content).is_ok_and(|text| text.contains("\"oct\"")) {
        value.reference()?;
    }
    Some(content)
}

fn jwt_secret(value: Value<'_>) -> Option<String> {
    let secret = value.secret()?;
    value.check(if secret.trim() == secret { Ok(secret) } else { Err("a secret has no spaces around it") })
}

fn webhook(table: &mut Table<'_>) -> Object {
    let webhook = v1::CreateWebhookRequest {
        filter: table.require("filter").and_then(Value::string).unwrap_or_default(),
        url: table.require("url").and_then(Value::line_of_text).unwrap_or_default(),
        batch_size: table.read("batch_size", Value::number),
        secret: table.read("secret", Value::secret),
        ..Default::default()
    };
    let authorization = table.read("authorization", Value::secret);
    Object::Webhook(v1::CreateAuthorizedWebhookRequest { webhook: Some(webhook), authorization })
}

fn bridge(table: &mut Table<'_>) -> Object {
    let bridge = v1::ConfigureBridgeRequest {
        url: table.require("url").and_then(Value::line_of_text),
        rules: table.list("topics", |value| value.parsed::<BridgeRule>().map(Into::into)),
        device: table.read("device", Value::parsed::<DeviceName>).map(|device| device.to_string()),
        protocol: table.read("protocol", Value::scalars),
        client_id: table.read("client_id", Value::line_of_text),
        username: table.read("username", Value::line_of_text),
        password: table.read("password", Value::secret),
        certificate: table.read("certificate", Value::pem),
        key: table.read("key", |value| {
            let key = value.check(pem::private_key(
                "the value",
                &value.check(input::pem_text(&value.reference()?.content()?))?,
            ))?;
            Some(pem::encode(&key.label, &key.der))
        }),
        ca: table.read("ca", Value::pem),
        ..Default::default()
    };
    table.require("topics");
    let options = v1::BridgeOptions {
        clean_session: table.read("clean_session", Value::boolean),
        retain: table.read("retain", Value::boolean),
        rate: table.read("rate", Value::number),
        alpn: table.read("alpn", Value::line_of_text),
        state_topic: table.read("state_topic", Value::line_of_text),
        offline_queue: table.read("offline_queue", Value::parsed::<OfflineQueue>).map(|it| it.to_string()),
    };
    Object::Bridge(v1::BridgeWithOptions { bridge: Some(bridge), options: Some(options) })
}
