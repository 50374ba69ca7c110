//! Decides which listeners are imported, and whom each accepts.
//!
//! A tenant has one set of passwords and authorities, one ACL for its devices and one for anonymous clients.
//! The first listener that needs each of them supplies it. A listener that needs another is left out.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::config::{Configuration, Directive, Section};
use super::directives::{Treatment, treatment};
use super::findings::{Finding, Findings};

const TRUST_DIRECTIVES: [&str; 3] = ["cafile", "capath", "crlfile"];

/// The values of a listener's `login` key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Login {
    Optional,
    Required,
    Ignored,
}

/// An imported listener.
pub(super) struct Listener {
    pub(super) kind: &'static str,
    pub(super) address: SocketAddr,
    pub(super) is_secure: bool,
    pub(super) requires_certificate: bool,
    pub(super) login: Login,
    /// The broker's directives, followed by the listener's own.
    pub(super) section: Section,
}

/// The imported listeners, and the files that they share.
#[derive(Default)]
pub(super) struct Listeners {
    pub(super) imported: Vec<Listener>,
    pub(super) password_file: Option<Directive>,
    /// `cafile`, `capath` and `crlfile`. Empty if no listener requires a certificate.
    pub(super) trust: Vec<Directive>,
    /// The `acl_file`, if any, of authenticated clients. `None` if no listener accepts such clients.
    pub(super) user_acl: Option<Option<Directive>>,
    /// The same for anonymous clients.
    pub(super) anonymous_acl: Option<Option<Directive>>,
}

impl Listeners {
    pub(super) fn translate(config: &Configuration, findings: &mut Findings) -> Listeners {
        let mut all = Listeners::default();
        for own in &config.listeners {
            let section = Section([&config.broker.0[..], &own.0].concat());
            let restrictions = restrictions(&section);
            let added = match restrictions.first() {
                Some(first) => Err(format!("{first}")),
                None => Listener::translate(section).and_then(|listener| all.add(listener)),
            };
            if let Err(reason) = added {
                leave_out(own, &reason, findings);
            }
            findings.not_imported.extend(restrictions);
        }
        for listener in &all.imported {
            listener.report(findings);
        }
        for file in config.listeners.iter().chain([&config.broker]).filter_map(|it| it.get("password_file")) {
            if all.password_file.as_ref().is_none_or(|used| used.value != file.value) {
                findings.skip(file.finding("no imported listener checks these passwords"));
            }
        }
        if all.imported.is_empty() {
            findings.refuse("no listener can be imported; resolve the directives that the plan lists");
        }
        all
    }

    fn add(&mut self, listener: Listener) -> Result<(), String> {
        let section = &listener.section;
        let acl = section.get("acl_file").cloned();
        let passwords = section.get("password_file").filter(|_| listener.login != Login::Ignored).cloned();
        let trust = TRUST_DIRECTIVES.into_iter().filter(|_| listener.requires_certificate);
        let trust: Vec<_> = trust.filter_map(|name| section.get(name).cloned()).collect();
        let has_users = passwords.is_some() || listener.requires_certificate;
        let has_anonymous = !listener.requires_certificate && listener.login != Login::Required;
        let differ =
            |a: &[Directive], b: &[Directive]| !a.iter().map(|it| &it.value).eq(b.iter().map(|it| &it.value));
        let clash = |a: &[Directive], b: &[Directive]| !a.is_empty() && !b.is_empty() && differ(a, b);
        let has_other = |used: &Option<Option<Directive>>| {
            used.iter().any(|used| differ(used.as_slice(), acl.as_slice()))
        };
        let conflicts = [
            ("password_file", clash(self.password_file.as_slice(), passwords.as_slice())),
            ("cafile, capath or crlfile", clash(&self.trust, &trust)),
            (
                "acl_file",
                (has_users && has_other(&self.user_acl)) || (has_anonymous && has_other(&self.anonymous_acl)),
            ),
        ];
        if let Some((name, _)) = conflicts.iter().find(|(_, conflicts)| *conflicts) {
            return Err(format!(
                "its {name} differs from an earlier listener's; use the same, or import it into another tenant"
            ));
        }
        if self.imported.iter().any(|other| other.address == listener.address) {
            return Err("an earlier listener has the same address".to_owned());
        }
        self.password_file = self.password_file.take().or(passwords);
        self.user_acl = self.user_acl.take().or(has_users.then(|| acl.clone()));
        self.anonymous_acl = self.anonymous_acl.take().or(has_anonymous.then_some(acl));
        if self.trust.is_empty() {
            self.trust = trust;
        }
        self.imported.push(listener);
        Ok(())
    }
}

fn leave_out(own: &Section, reason: &str, findings: &mut Findings) {
    let Some(opening) = own.opening() else {
        return findings.refuse(format!("the default listener is left out: {reason}"));
    };
    findings.skip(opening.finding(format!("the listener is left out: {reason}")));
    let is_listed = |it: &&Directive| {
        it.place == opening.place || matches!(treatment(&it.name), Some(Treatment::Restriction(..)))
    };
    for directive in own.0.iter().filter(|it| !is_listed(it)) {
        findings.skip(directive.finding("its listener is left out"));
    }
}

/// The directives that restrict a listener's clients, and that Revoq cannot enforce.
fn restrictions(section: &Section) -> Vec<Finding> {
    let listed = section.0.iter().filter_map(|directive| match treatment(&directive.name)? {
        Treatment::Restriction(_, reason) => Some(directive.finding(reason)),
        _ => None,
    });
    let client_id = section.enabled("use_username_as_clientid").map(|directive| {
        directive
            .finding("clients choose their identifiers in Revoq; replace %c by %u in the ACL, and remove it")
    });
    let has_subject_rules =
        section.get("acl_file").is_some() && section.enabled("use_identity_as_username").is_none();
    let subject = section.enabled("use_subject_as_username").filter(|_| has_subject_rules).map(|directive| {
        directive.finding("Revoq names devices by common name; rewrite the ACL for use_identity_as_username")
    });
    listed.chain(client_id).chain(subject).collect()
}

fn identity(section: &Section) -> Option<&Directive> {
    section.enabled("use_identity_as_username").or_else(|| section.enabled("use_subject_as_username"))
}

impl Listener {
    /// The error is the reason to leave the listener out.
    fn translate(section: Section) -> Result<Listener, String> {
        let has = |name| section.get(name).is_some();
        let is_secure = has("certfile");
        if is_secure != has("keyfile") {
            return Err("TLS needs both certfile and keyfile".to_owned());
        }
        let kind = match (section.get("protocol").map_or("mqtt", Directive::word), is_secure) {
            ("mqtt", false) => "tcp",
            ("mqtt", true) => "tls",
            ("websockets", false) => "ws",
            ("websockets", true) => "wss",
            _ => return Err("its protocol is neither mqtt nor websockets".to_owned()),
        };
        let requires_certificate = is_secure && section.enabled("require_certificate").is_some();
        if requires_certificate && !has("cafile") && !has("capath") {
            return Err("require_certificate needs cafile or capath".to_owned());
        }
        let login = login(&section, is_secure, requires_certificate)?;
        Ok(Listener { kind, address: address(&section)?, is_secure, requires_certificate, login, section })
    }

    /// Reports the directives that have no effect, or another effect than in mosquitto.
    fn report(&self, findings: &mut Findings) {
        let section = &self.section;
        if !self.requires_certificate {
            let files = TRUST_DIRECTIVES.map(|name| section.get(name)).into_iter();
            for unused in files.chain([identity(section), section.enabled("require_certificate")]).flatten() {
                findings.skip(unused.finding("the listener does not ask for client certificates"));
            }
        }
        let has_login = self.login != Login::Ignored;
        let has_certificate = self.requires_certificate;
        let trusts_names = !has_login && section.get("acl_file").is_some();
        let differences = [
            (
                "require_certificate",
                has_certificate && has_login,
                "a client's username must equal the common name of its certificate",
            ),
            (
                "require_certificate",
                has_certificate && self.login == Login::Required && allows_anonymous(section),
                "clients without a username are rejected",
            ),
            (
                "require_certificate",
                has_certificate && trusts_names && identity(section).is_none(),
                "the ACL applies to the certificate's common name, not to the unverified username",
            ),
            (
                "acl_file",
                !has_certificate && trusts_names,
                "on a listener without password_file, a client that sends a username is anonymous",
            ),
        ];
        for (name, _, text) in differences.into_iter().filter(|(_, applies, _)| *applies) {
            findings.differences.extend(section.get(name).map(|directive| directive.finding(text)));
        }
    }
}

fn allows_anonymous(section: &Section) -> bool {
    let given = section.get("listener_allow_anonymous").or_else(|| section.get("allow_anonymous"));
    given
        .and_then(Directive::flag)
        .unwrap_or(section.opening().is_none() && section.get("password_file").is_none())
}

fn login(section: &Section, is_secure: bool, requires_certificate: bool) -> Result<Login, &'static str> {
    if is_secure && identity(section).is_some() {
        let nobody = "it accepts no client, because it takes usernames from certificates but requires none";
        return if requires_certificate { Ok(Login::Ignored) } else { Err(nobody) };
    }
    match (section.get("password_file").is_some(), allows_anonymous(section)) {
        (false, false) => Err("it accepts no client in mosquitto 2; set password_file or allow_anonymous"),
        (false, true) => Ok(Login::Ignored),
        (true, false) => Ok(Login::Required),
        // A certificate alone would get the rights of the user with its name, instead of the anonymous ones.
        (true, true) if requires_certificate && section.get("acl_file").is_some() => Ok(Login::Required),
        (true, true) => Ok(Login::Optional),
    }
}

fn address(section: &Section) -> Result<SocketAddr, &'static str> {
    let word = |name| section.get(name).map(Directive::word);
    let (port, host) = match section.get("listener") {
        Some(line) => {
            (line.word(), line.value.split_ascii_whitespace().nth(1).filter(|it| !it.starts_with('#')))
        }
        None if section.opening().is_none() => ("1883", Some("localhost")),
        None => (word("port").unwrap_or("1883"), word("bind_address")),
    };
    let port = match port.parse() {
        Ok(0) => return Err("Revoq does not listen on Unix sockets"),
        Ok(port) => port,
        Err(_) => return Err("its port is not a number from 1 to 65535"),
    };
    let ip: IpAddr = match (host, word("socket_domain")) {
        (Some("localhost"), Some("ipv6")) => Ipv6Addr::LOCALHOST.into(),
        (Some("localhost"), _) => Ipv4Addr::LOCALHOST.into(),
        (Some(host), _) => host.parse().map_err(|_| "it names a host; give an IP address instead")?,
        (None, None) => return Ok((Ipv6Addr::UNSPECIFIED, port).into()),
        (None, Some("ipv4")) => Ipv4Addr::UNSPECIFIED.into(),
        (None, Some(_)) => Ipv6Addr::UNSPECIFIED.into(),
    };
    if ip == Ipv6Addr::UNSPECIFIED {
        return Err("it accepts only IPv6, but Revoq's [::] also accepts IPv4; give one address, or none");
    }
    Ok((ip, port).into())
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let clients = match (self.requires_certificate, self.login) {
            (true, Login::Required) => "certificate and password",
            (true, _) => "certificate",
            (false, Login::Required) => "password",
            (false, Login::Optional) => "password or anonymous",
            (false, Login::Ignored) => "anonymous",
        };
        write!(f, "{} {}: {clients}", self.kind, self.address)
    }
}
