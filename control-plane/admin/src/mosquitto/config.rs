//! Parses `mosquitto.conf`, and assigns each directive to the broker, a listener or a bridge.

use std::path::{Path, PathBuf};

use super::SourceFiles;
use super::directives::{Scope, Treatment, is_bridge_option, treatment};
use super::findings::{DEFAULT_LISTENER_ONLY, Finding, Findings, Place};

/// The index of the default listener, which `port` and `bind_address` configure.
const DEFAULT_LISTENER: usize = 0;

/// A line of a configuration or ACL file.
#[derive(Clone, Debug)]
pub(super) struct Directive {
    pub(super) place: Place,
    pub(super) name: String,
    pub(super) value: String,
}

impl Directive {
    /// Splits the lines of a file, except comments and blank lines. Only ASCII white space separates words.
    pub(super) fn lines<'a>(path: &'a Path, text: &'a str) -> impl Iterator<Item = Directive> + 'a {
        let lines = (1..).zip(text.lines().map(str::trim_ascii));
        lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(move |(number, line)| {
            let (name, value) = line.split_once([' ', '\t']).unwrap_or((line, ""));
            Directive { place: Place::new(path, number), name: name.into(), value: value.trim_ascii().into() }
        })
    }

    pub(super) fn finding(&self, reason: impl Into<String>) -> Finding {
        // An unknown name may be a line of a password file that was given by mistake.
        let name: String = self.name.chars().take_while(|c| !matches!(c, ':' | '=')).take(40).collect();
        Finding::new(&self.place, &name, reason)
    }

    /// The first word of the value. mosquitto ignores the rest of a line with a flag or a number.
    pub(super) fn word(&self) -> &str {
        self.value.split_ascii_whitespace().next().unwrap_or_default()
    }

    pub(super) fn flag(&self) -> Option<bool> {
        match self.word() {
            "true" | "1" => Some(true),
            "false" | "0" => Some(false),
            _ => None,
        }
    }

    pub(super) fn number(&self) -> Option<i64> {
        self.word().parse().ok()
    }

    /// Reads the file that the value names.
    pub(super) fn read(&self, files: &dyn SourceFiles) -> Result<(PathBuf, String), Finding> {
        let path = files.locate(&self.value);
        let text = files.text(&path).map_err(|error| self.finding(error))?;
        Ok((path, text))
    }
}

/// The directives of the broker, one listener or one bridge.
#[derive(Clone, Debug, Default)]
pub(super) struct Section(pub(super) Vec<Directive>);

impl Section {
    /// The last directive with this name, which overrides earlier ones.
    pub(super) fn get(&self, name: &str) -> Option<&Directive> {
        self.0.iter().rfind(|directive| directive.name == name)
    }

    /// The flag with this name, if it is true.
    pub(super) fn enabled(&self, name: &str) -> Option<&Directive> {
        self.get(name).filter(|directive| directive.flag() == Some(true))
    }

    /// The directive that creates this listener.
    pub(super) fn opening(&self) -> Option<&Directive> {
        ["listener", "port", "bind_address"].into_iter().find_map(|name| self.get(name))
    }
}

/// A configuration file with the files that it includes.
pub(super) struct Configuration {
    pub(super) broker: Section,
    /// Never empty. A listener without an opening directive is the one of mosquitto's local-only mode.
    pub(super) listeners: Vec<Section>,
    /// Each `connection` line with its options.
    pub(super) bridges: Vec<(Directive, Section)>,
    /// How many directives of the default listener precede the first `listener` line.
    leading: usize,
}

impl Configuration {
    pub(super) fn read(files: &dyn SourceFiles, path: &Path, findings: &mut Findings) -> Configuration {
        let mut config = Configuration {
            broker: Section::default(),
            listeners: vec![Section::default()],
            bridges: Vec::new(),
            leading: 0,
        };
        config.read_file(files, path, false, findings);
        if config.listeners.len() > 1 && config.listeners[DEFAULT_LISTENER].opening().is_none() {
            for (index, stray) in config.listeners.remove(DEFAULT_LISTENER).0.iter().enumerate() {
                report_stray(stray, index < config.leading, findings);
            }
        }
        config
    }

    fn read_file(
        &mut self,
        files: &dyn SourceFiles,
        path: &Path,
        is_included: bool,
        findings: &mut Findings,
    ) {
        let Some(text) = findings.require(files.text(path)) else { return };
        // As in mosquitto, a section never continues in another file.
        let mut current = DEFAULT_LISTENER;
        let mut bridge = None;
        for directive in Directive::lines(path, &text) {
            match directive.name.as_str() {
                "include_dir" if is_included => {
                    findings.skip(directive.finding("mosquitto ignores it in an included file"));
                }
                "include_dir" => {
                    for path in findings.require(included(files, &directive)).unwrap_or_default() {
                        self.read_file(files, &path, true, findings);
                    }
                }
                "listener" => {
                    if let [default] = &self.listeners[..] {
                        self.leading = default.0.len();
                    }
                    current = self.listeners.len();
                    self.listeners.push(Section::default());
                    self.add(directive, current, findings);
                }
                "connection" => {
                    bridge = Some(self.bridges.len());
                    self.bridges.push((directive, Section::default()));
                }
                name if is_bridge_option(name) => match bridge {
                    Some(index) => self.bridges[index].1.0.push(directive),
                    None => findings.skip(directive.finding("no `connection` precedes it in this file")),
                },
                "port" | "bind_address" => self.add(directive, DEFAULT_LISTENER, findings),
                _ => self.add(directive, current, findings),
            }
        }
    }

    fn add(&mut self, directive: Directive, listener: usize, findings: &mut Findings) {
        let scope = match treatment(&directive.name) {
            None => Err("unknown directive, which may restrict access; remove it if it does not"),
            Some(Treatment::Dropped(reason)) => return findings.skip(directive.finding(reason)),
            Some(Treatment::Flag(scope)) => directive.flag().map(|_| scope).ok_or("expected true or false"),
            Some(Treatment::Number(scope)) => directive.number().map(|_| scope).ok_or("expected an integer"),
            Some(_) if directive.value.is_empty() => Err("the value is missing"),
            Some(Treatment::Text(scope) | Treatment::Restriction(scope, _)) => Ok(scope),
        };
        let is_per_listener = self.broker.enabled("per_listener_settings").is_some();
        let has_security = ["allow_anonymous", "password_file", "acl_file"].into_iter().any(|name| {
            self.listeners.iter().chain([&self.broker]).any(|section| section.get(name).is_some())
        });
        if directive.name == "per_listener_settings"
            && has_security
            && directive.flag() != Some(is_per_listener)
        {
            return findings.refuse(directive.finding("it must precede all security settings"));
        }
        let section = match scope {
            Err(reason) => return findings.refuse(directive.finding(reason)),
            Ok(Scope::Listener) => &mut self.listeners[listener],
            Ok(Scope::Security) if is_per_listener => &mut self.listeners[listener],
            Ok(Scope::Security | Scope::Broker) => &mut self.broker,
        };
        let is_path = directive.name.ends_with("file") || directive.name == "capath";
        if let Some(first) = section.get(&directive.name).filter(|_| is_path) {
            return findings.refuse(directive.finding(format!("it is already set at {}", first.place)));
        }
        section.0.push(directive);
    }
}

/// Reports a directive of a default listener that neither `port` nor `bind_address` opens. It does not apply to
/// the other listeners, but most values make mosquitto 2.0 open port 1883 for it.
fn report_stray(stray: &Directive, is_leading: bool, findings: &mut Findings) {
    let treatment = treatment(&stray.name);
    let has_no_effect =
        matches!((&*stray.name, stray.word()), ("protocol", "mqtt") | ("max_connections", "-1"))
            || (matches!(treatment, Some(Treatment::Flag(Scope::Listener))) && stray.flag() == Some(false));
    if has_no_effect {
        findings.skip(stray.finding("it has no effect outside a listener"));
    } else if is_leading || matches!(treatment, Some(Treatment::Number(_))) {
        findings.skip(stray.finding(DEFAULT_LISTENER_ONLY));
    } else {
        // It may be meant to restrict a listener of an earlier file.
        findings.refuse(
            stray.finding("it belongs to no listener; move it below a `listener` line in the same file"),
        );
    }
}

/// The files of an `include_dir`, in mosquitto's order: `A.conf`, `a.conf`, `B.conf`, `_.conf`.
fn included(files: &dyn SourceFiles, directive: &Directive) -> Result<Vec<PathBuf>, Finding> {
    let directory = files.locate(&directive.value);
    let mut names = files.names(&directory).map_err(|error| directive.finding(error))?;
    names.retain(|name| name.strip_suffix(".conf").is_some_and(|stem| !stem.is_empty()));
    names.sort_by_cached_key(|name| {
        name.bytes().map(|byte| (byte.to_ascii_uppercase(), byte)).collect::<Vec<_>>()
    });
    Ok(names.into_iter().map(|name| directory.join(name)).collect())
}
