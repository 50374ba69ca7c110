//! Translates one `connection` block. Each step takes the lines that it uses, and the rest is reported.

use std::net::Ipv6Addr;

use revoq_credentials::bridge::{BridgeRule, OfflineQueue};
use revoq_credentials::limits::{BRIDGE_CREDENTIAL_BYTES_MAX, BRIDGE_RULES_MAX};
use revoq_credentials::pem;
use revoq_proto::v1;

use super::{ImportedBridge, options};
use crate::mosquitto::config::{Directive, Section};
use crate::mosquitto::directives::is_among;
use crate::mosquitto::findings::Findings;
use crate::mosquitto::users::digest;
use crate::mosquitto::{SourceFiles, policies, trust};

/// The length of a name that leaves room for the prefix of its policy.
const NAME_MAX: usize = 47;
/// The places where Linux distributions keep the public CAs.
const SYSTEM_CAS: &str = "/etc/ssl/certs /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-bundle.crt \
                          /etc/ssl/cert.pem /etc/pki/tls/certs /etc/pki/tls/certs/ca-bundle.crt";

/// The result must not be used if `findings` has errors.
pub(super) fn translate(
    files: &dyn SourceFiles,
    connection: &Directive,
    section: &Section,
    queues_qos_0: bool,
    findings: &mut Findings,
) -> ImportedBridge {
    let mut block = BlockReader { files, connection, rest: section.0.clone(), findings };
    let name = block.name();
    let rules = block.rules();
    let ca = block.authorities();
    let (certificate, key) = if ca.is_some() { block.identity() } else { Default::default() };
    let username = block.take("remote_username username");
    let password = username.as_ref().and_then(|_| block.take("remote_password password"));
    let request = v1::ConfigureBridgeRequest {
        name: format!("{}{name}", trust::PREFIX),
        url: block.address().map(|at| format!("{}://{at}", if ca.is_some() { "mqtts" } else { "mqtt" })),
        protocol: Some(block.protocol().to_owned()),
        client_id: Some(block.client_id()),
        username: Some(username.map_or_default(|it| it.value)),
        password: Some(password.map_or_default(|it| it.value)),
        certificate: Some(certificate),
        key: Some(key),
        ca: Some(ca.unwrap_or_default()),
        ..Default::default()
    };
    let options = block.options(&request, queues_qos_0);
    options::report(&block.rest, block.findings);
    let device = format!("{}{name}", policies::BRIDGE);
    let mut policy = None;
    if rules.iter().any(BridgeRule::is_inbound) {
        let filters = rules.iter().filter(|rule| rule.is_inbound()).map(BridgeRule::local_filter);
        policy =
            findings.require(policies::of_bridge(&device, filters).ok_or("no policy can allow its topics"));
    }
    ImportedBridge { connection: connection.clone(), request, options, rules, device, policy }
}

struct BlockReader<'a> {
    files: &'a dyn SourceFiles,
    connection: &'a Directive,
    /// The lines that no step has taken.
    rest: Vec<Directive>,
    findings: &'a mut Findings,
}

impl BlockReader<'_> {
    fn take_all(&mut self, names: &str) -> Vec<Directive> {
        self.rest.extract_if(.., |it| is_among(&it.name, names)).collect()
    }

    /// Takes an option that may occur once, under any of its names.
    fn take(&mut self, names: &str) -> Option<Directive> {
        let mut all = self.take_all(names).into_iter();
        let first = all.next()?;
        if first.value.is_empty() {
            self.findings.refuse(first.finding("the value is missing"));
        }
        if let Some(second) = all.next() {
            self.findings.refuse(second.finding(format!("it is already set at {}", first.place)));
        }
        Some(first)
    }

    fn flag(&mut self, name: &str) -> Option<bool> {
        let line = self.take_all(name).pop()?;
        self.findings.require(line.flag().ok_or_else(|| line.finding("expected true or false")))
    }

    fn options(&mut self, request: &v1::ConfigureBridgeRequest, queues_qos_0: bool) -> v1::BridgeOptions {
        let clean_session = self.flag("cleansession").unwrap_or(false);
        let is_lazy = self.rest.iter().any(|line| line.name == "start_type" && line.word() == "lazy");
        let offline_queue = match self.flag("local_cleansession").unwrap_or(clean_session) {
            true => OfflineQueue::None,
            false if queues_qos_0 || is_lazy => OfflineQueue::All,
            false => OfflineQueue::Qos1,
        };
        let alpn = request.url().starts_with("mqtts").then(|| self.take("bridge_alpn")).flatten();
        v1::BridgeOptions {
            clean_session: Some(clean_session),
            retain: Some(self.flag("bridge_outgoing_retain").unwrap_or(true)),
            rate: None,
            alpn: Some(alpn.map_or_default(|line| line.word().to_owned())),
            state_topic: Some(self.state_topic(request.client_id()).unwrap_or_default()),
            offline_queue: Some(offline_queue.to_string()),
        }
    }

    fn state_topic(&mut self, client_id: &str) -> Option<String> {
        let given = self.take("notification_topic");
        let is_local = self.flag("notifications_local_only");
        if self.flag("notifications") == Some(false) {
            return None;
        }
        let default = (!client_id.is_empty()).then(|| format!("$SYS/broker/connection/{client_id}/state"));
        let topic = given.map(|line| line.word().to_owned()).or(default).filter(|_| is_local != Some(true));
        self.findings.differ(self.connection.finding(match topic {
            Some(_) => "the connection state is published only at the peer; here, use `revoqctl bridge show`",
            None => "the bridge publishes no connection state; use `revoqctl bridge show`",
        }));
        topic
    }

    /// Converts the connection's name to one that is valid for a bridge, a device and a policy.
    fn name(&mut self) -> String {
        let given = self.connection.word();
        if given.is_empty() {
            self.findings.refuse("its name is missing");
        }
        let is_valid = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        let name = given.to_ascii_lowercase().replace(|c| !is_valid(c), "-");
        if given.is_ascii() && name.len() <= NAME_MAX {
            name
        } else {
            format!("{name:.38}-{:.8}", digest(given))
        }
    }

    fn rules(&mut self) -> Vec<BridgeRule> {
        let mut rules = Vec::new();
        for line in self.take_all("topic") {
            match parse_rule(&line.value) {
                Ok(rule) => {
                    self.findings
                        .differences
                        .extend((rule.qos == 2).then(|| line.finding("QoS 2 becomes QoS 1")));
                    rules.push(rule);
                }
                Err(why) => {
                    self.findings.skip_forwarding(line.finding(format!("it is not forwarded: {why}")));
                }
            }
        }
        if !(1..=BRIDGE_RULES_MAX).contains(&rules.len()) {
            self.findings.refuse(format!("it needs 1 to {BRIDGE_RULES_MAX} valid `topic` lines"));
        }
        // mosquitto maps a topic by the first matching line that has a prefix.
        rules.sort_by_key(|rule| rule.local_prefix.is_empty() && rule.remote_prefix.is_empty());
        rules
    }

    fn address(&mut self) -> Option<String> {
        let line = self.take("address addresses");
        let line = self.findings.require(line.ok_or("it has no `address`"))?;
        if line.value.split_ascii_whitespace().nth(1).is_some_and(|word| !word.starts_with('#')) {
            self.findings.differ(line.finding("only the first address is used"));
        }
        self.findings
            .require(parse_address(line.word()).ok_or_else(|| line.finding("expected HOST or HOST:PORT")))
    }

    fn protocol(&mut self) -> &'static str {
        if let Some(line) = self.take("bridge_protocol_version") {
            match line.word() {
                "mqttv50" => return "5",
                "mqttv311" => {}
                "mqttv31" => self.findings.differ(line.finding("the bridge uses MQTT 3.1.1")),
                _ => self.findings.refuse(line.finding("expected mqttv31, mqttv311 or mqttv50")),
            }
        }
        "3.1.1"
    }

    fn client_id(&mut self) -> String {
        let Some(line) = self.take("remote_clientid clientid") else {
            let reason = "the bridge starts a new session at the peer; to resume mosquitto's, add \
                          `remote_clientid HOSTNAME.NAME`";
            self.findings.differ(self.connection.finding(reason));
            return String::new();
        };
        let reason =
            "the bridge takes over this session at the peer; while mosquitto runs, give --no-bridges";
        self.findings.differ(line.finding(reason));
        line.value
    }

    /// Returns the CAs in PEM, which is empty for the system's, or `None` if the bridge does not use TLS.
    fn authorities(&mut self) -> Option<String> {
        let lines = self.take("bridge_cafile").into_iter().chain(self.take("bridge_capath"));
        let (mut system, own): (Vec<_>, Vec<_>) =
            lines.partition(|it| is_among(it.value.trim_end_matches('/'), SYSTEM_CAS));
        system.extend(self.take("bridge_tls_use_os_certs").filter(|it| it.flag() != Some(false)));
        let reason = if own.is_empty() {
            "the bridge trusts the system CAs of the replicas"
        } else {
            "the bridge trusts only the other CAs of this block"
        };
        self.findings.differences.extend(system.iter().map(|line| line.finding(reason)));
        let text: String = own.iter().map(|line| self.certificates(line)).collect();
        (!own.is_empty() || !system.is_empty()).then_some(text)
    }

    /// Returns the client certificate and its key in PEM, or two empty strings.
    fn identity(&mut self) -> (String, String) {
        match (self.take("bridge_certfile"), self.take("bridge_keyfile")) {
            (Some(certificate), Some(key)) => {
                (self.certificates(&certificate), self.key(&key).unwrap_or_default())
            }
            (one, other) => {
                if let Some(line) = one.or(other) {
                    self.findings.refuse(line.finding("give both bridge_certfile and bridge_keyfile"));
                }
                Default::default()
            }
        }
    }

    fn certificates(&mut self, line: &Directive) -> String {
        let blocks = trust::blocks(self.files, line, self.findings).into_iter();
        let chain: Vec<_> =
            blocks.filter(|(_, it)| it.label == pem::CERTIFICATE).map(|(_, it)| it.der).collect();
        match chain.iter().map(Vec::len).sum::<usize>() {
            0 => self.findings.refuse(line.finding("found no certificate in PEM format")),
            1..=BRIDGE_CREDENTIAL_BYTES_MAX => {}
            _ => self.findings.refuse(line.finding("it has too many certificates; keep those for this peer")),
        }
        pem::encode_certificates(&chain)
    }

    fn key(&mut self, line: &Directive) -> Option<String> {
        let (path, text) = self.findings.require(line.read(self.files))?;
        let key = pem::private_key(&path.display().to_string(), &text);
        let key = self.findings.require(key.map_err(|error| line.finding(error.to_string())))?;
        Some(pem::encode(&key.label, &key.der))
    }
}

fn parse_rule(value: &str) -> Result<BridgeRule, &'static str> {
    // After the filter, a word that starts with `#` begins a comment.
    let end = [" #", "\t#"].into_iter().filter_map(|start| value.find(start)).min();
    let rule = value[..end.unwrap_or(value.len())].parse::<BridgeRule>().map_err(|error| error.rule)?;
    if rule.is_inbound() && rule.local_filter().contains("${") {
        return Err("`${` starts a variable in a policy");
    }
    Ok(rule)
}

/// As in mosquitto, the port follows the last colon, and its default is 1883 even with TLS.
fn parse_address(word: &str) -> Option<String> {
    let (host, port) = word.rsplit_once(':').unwrap_or((word, "1883"));
    let port = port.parse::<u16>().ok().filter(|port| *port != 0)?;
    if let Ok(ip) = host.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        return Some(format!("[{ip}]:{port}"));
    }
    let is_name = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    is_name.then(|| format!("{host}:{port}"))
}
