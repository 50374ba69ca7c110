//! Lists the keys and values of a declaration, as the file has them.

use std::time::Duration;

use revoq_credentials::bridge::BridgeRule;
use revoq_credentials::pem;
use revoq_credentials::settings::format_duration;
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_proto::v1::policy_clients::Clients;

/// The value of a key.
#[derive(Clone, PartialEq)]
pub(super) enum Field {
    Text(String),
    /// A number or a boolean.
    Literal(String),
    /// In PEM.
    Certificates(String),
    Secret,
    List(Vec<Field>),
    Labels(Vec<v1::Label>),
}

/// The keys of one object, in the order of the file.
#[derive(Default)]
pub(super) struct Fields(pub(super) Vec<(&'static str, Field)>);

impl Fields {
    pub(super) fn of(object: Object) -> Fields {
        let mut fields = Fields::default();
        match object {
            Object::TenantOptions(tenant) => fields.literal("crl_discovery", tenant.crl_discovery),
            Object::Setting(value) | Object::TopicMap(value) => fields.text("value", Some(value)),
            Object::Device(device) => {
                fields.literal("backend", device.is_backend.then_some(true));
                fields.labels(device.labels);
            }
            Object::Policy(policy) => fields.policy(policy),
            Object::Authority(authority) => fields.authority(authority),
            Object::CrlSource(source) => fields.crl_source(source),
            Object::JwtIssuer(issuer) => fields.jwt_issuer(issuer),
            Object::Login(login) => {
                let v1::SetPasswordRequest { username, device, client_id, .. } =
                    login.password.unwrap_or_default();
                fields.secret("password", true);
                fields.text("device", Some(device).filter(|device| *device != username));
                fields.text("client_id", Some(client_id));
            }
            Object::Webhook(declared) => {
                let webhook = declared.webhook.unwrap_or_default();
                fields.text("filter", Some(webhook.filter));
                fields.text("url", Some(webhook.url));
                fields.literal("batch_size", webhook.batch_size);
                fields.secret("secret", true);
                fields.secret("authorization", declared.authorization.is_some());
            }
            Object::Bridge(bridge) => fields.bridge(bridge),
        }
        fields
    }

    pub(super) fn get(&self, key: &str) -> Option<&Field> {
        self.0.iter().find(|(other, _)| *other == key).map(|(_, field)| field)
    }

    fn policy(&mut self, policy: v1::PolicyDeclaration) {
        let mut devices = Vec::new();
        let mut labels = Vec::new();
        let mut is_for_all = false;
        for clients in policy.clients.into_iter().filter_map(|one| one.clients) {
            match clients {
                Clients::Device(name) => devices.push(name),
                Clients::Label(label) => labels.push(match label.value {
                    Some(value) => format!("{}={value}", label.key),
                    None => label.key,
                }),
                Clients::All(_) => is_for_all = true,
            }
        }
        self.literal("all", is_for_all.then_some(true));
        self.list("labels", labels.into_iter().map(Field::Text));
        self.list("devices", devices.into_iter().map(Field::Text));
        self.text("text", Some(policy.text));
    }

    fn authority(&mut self, authority: v1::TrustAuthorityRequest) {
        if let Some(rule) = authority.first_use {
            let mode = if rule.needs_approval { "on-approval" } else { "on-first-use" };
            self.text("registration", Some(mode.to_owned()));
            self.text("device_name", Some(rule.device));
            self.labels(rule.labels);
            self.literal("existing_devices", rule.existing_devices.then_some(true));
            self.literal("direct_only", rule.direct_only.then_some(true));
            self.literal("several_keys", rule.several_keys);
            self.list("accepted_defects", rule.accepted_defects.into_iter().map(Field::Text));
        }
        self.certificates("certificate", Some(pem::encode(pem::CERTIFICATE, &authority.certificate)));
    }

    fn crl_source(&mut self, source: v1::ConfigureCrlSourceRequest) {
        self.text("url", source.url);
        self.text("delta_url", source.delta_url);
        self.duration("interval", source.interval_ms);
        self.duration("lockout_after", source.lockout_after_ms);
        self.certificates("issuer", Some(pem::encode(pem::CERTIFICATE, &source.issuer)));
    }

    fn jwt_issuer(&mut self, declared: v1::SetJwtIssuerRequest) {
        let issuer = declared.issuer.unwrap_or_default();
        self.text("issuer", issuer.issuer);
        self.list("audiences", issuer.audiences.into_iter().map(Field::Text));
        self.text("audience_claim", declared.audience_claim);
        self.list("algorithms", issuer.algorithms.into_iter().map(Field::Text));
        self.text("device_claim", issuer.device_claim);
        self.text("device_format", declared.device_format);
        self.literal("create_devices", issuer.create_devices);
        self.text("jwks_url", issuer.jwks_url);
        self.duration("interval", issuer.interval_ms);
        self.secret("authorization", declared.authorization.is_some());
        let keys = issuer.keys.iter().map(|jwk| match String::from_utf8_lossy(jwk).into_owned() {
            text if text.is_empty() => Field::Secret,
            text => Field::Text(text),
        });
        self.list("keys", keys);
        self.list("secrets", issuer.secrets.iter().map(|_| Field::Secret));
        self.certificates("jwks_ca", issuer.jwks_ca);
    }

    fn bridge(&mut self, declared: v1::BridgeWithOptions) {
        let bridge = declared.bridge.unwrap_or_default();
        let options = declared.options.unwrap_or_default();
        let rules = bridge.rules.into_iter().filter_map(|rule| BridgeRule::try_from(rule).ok());
        self.text("url", bridge.url);
        self.list("topics", rules.map(|rule| Field::Text(rule.to_string())));
        self.text("device", bridge.device);
        self.text("protocol", bridge.protocol);
        self.text("client_id", bridge.client_id);
        self.text("username", bridge.username);
        self.secret("password", bridge.password.is_some());
        self.literal("clean_session", options.clean_session);
        self.literal("retain", options.retain);
        self.literal("rate", options.rate);
        self.text("offline_queue", options.offline_queue);
        self.text("state_topic", options.state_topic);
        self.text("alpn", options.alpn);
        self.secret("key", bridge.key.is_some());
        self.certificates("certificate", bridge.certificate);
        self.certificates("ca", bridge.ca);
    }

    fn text(&mut self, key: &'static str, text: Option<String>) {
        self.0.extend(text.filter(|text| !text.is_empty()).map(|text| (key, Field::Text(text))));
    }

    fn literal(&mut self, key: &'static str, value: Option<impl ToString>) {
        self.0.extend(value.map(|value| (key, Field::Literal(value.to_string()))));
    }

    fn duration(&mut self, key: &'static str, ms: Option<u64>) {
        self.text(key, ms.map(Duration::from_millis).map(format_duration));
    }

    fn certificates(&mut self, key: &'static str, text: Option<String>) {
        self.0.extend(text.map(|text| (key, Field::Certificates(text))));
    }

    fn secret(&mut self, key: &'static str, is_present: bool) {
        self.0.extend(is_present.then_some((key, Field::Secret)));
    }

    fn list(&mut self, key: &'static str, items: impl Iterator<Item = Field>) {
        let items: Vec<_> = items.collect();
        self.0.extend((!items.is_empty()).then_some((key, Field::List(items))));
    }

    fn labels(&mut self, labels: Vec<v1::Label>) {
        self.0.extend((!labels.is_empty()).then_some(("labels", Field::Labels(labels))));
    }
}
