//! Loads the configuration. In order of precedence: flags, environment, file, defaults.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, value_parser};
use revoq_credentials::NodeName;
use revoq_proto::input;

use super::keys::{ConfigKey, keys};
use super::values::flatten;
use super::{Config, Limits, memory, tables};
use crate::error::Error;

const VALUE_SHOWN_MAX: usize = 64;
/// The name of the listener tables, which only the file can contain.
const LISTENERS: &str = "listener";

pub(super) fn load<I, T>(arguments: I) -> Result<Config, Error>
where
    I: IntoIterator<Item = T>,
    T: Into<OsString> + Clone,
{
    let matches = command().try_get_matches_from(arguments)?;
    let mut config = apply_sources(&matches, Limits::default())?;
    if config.limits_by_memory
        && let Some(memory) = revoq_proto::memory::available()
    {
        // Load again, so that explicit settings override the scaled defaults.
        config = apply_sources(&matches, memory::limits(memory))?;
        memory::log_limits(memory, &config.limits);
    }
    if config.name.is_empty() {
        config.name = host_name()?;
    }
    config.check()?;
    check_identity(&config)?;
    Ok(config)
}

/// Applies the file, environment and flags on top of the default configuration with the given `limits`.
fn apply_sources(matches: &ArgMatches, limits: Limits) -> Result<Config, Error> {
    let mut config = Config { limits, ..Config::default() };
    if let Some(path) = matches.get_one::<PathBuf>("config") {
        read_file(&mut config, path)?;
    }
    keys().try_for_each(|key| set_from_matches(&mut config, key, matches))?;
    Ok(config)
}

fn command() -> Command {
    let file = Arg::new("config")
        .long("config")
        .env("REVOQ_BROKER_CONFIG")
        .value_name("FILE")
        .value_parser(value_parser!(PathBuf))
        .help("Configuration file (TOML)");
    // Leaking is harmless, because the command is built once per process.
    let keys = keys().map(|key| {
        Arg::new(key.name)
            .long(&*key.flag().leak())
            .env(&*key.variable().leak())
            .hide_env_values(true)
            .value_name("VALUE")
            .help(key.help)
    });
    Command::new("revoq-broker")
        .version(env!("CARGO_PKG_VERSION"))
        .about("An MQTT broker node that cuts the sessions of revoked certificates")
        .after_help("Each option is also a key in the configuration file: --tls-listen is tls_listen. Flags override the environment, which overrides the file.")
        .arg(file)
        .args(keys)
}

fn set_from_matches(config: &mut Config, key: &ConfigKey, matches: &ArgMatches) -> Result<(), Error> {
    let Some(value) = matches.get_one::<String>(key.name) else { return Ok(()) };
    let (origin, name) = match matches.value_source(key.name) {
        Some(ValueSource::EnvVariable) => ("environment", key.variable()),
        _ => ("command line", format!("--{}", key.flag())),
    };
    set(config, key, value, origin, &name)
}

fn set(config: &mut Config, key: &ConfigKey, value: &str, origin: &str, name: &str) -> Result<(), Error> {
    (key.set)(config, value).map_err(|problem| Error::Config {
        origin: origin.to_owned(),
        key: name.to_owned(),
        value: redacted(key, value),
        problem,
    })
}

fn redacted(key: &ConfigKey, value: &str) -> String {
    if key.secret { "(not shown)".to_owned() } else { truncated(value) }
}

pub(super) fn truncated(value: &str) -> String {
    value.chars().take(VALUE_SHOWN_MAX).collect()
}

pub(super) fn read_file(config: &mut Config, path: &Path) -> Result<(), Error> {
    let wrong = |problem: String| Error::ConfigFile { path: path.to_owned(), problem };
    let text = input::read_text(path).map_err(|error| wrong(error.to_string()))?;
    let table: toml::Table = input::toml(&text).map_err(wrong)?;
    let origin = format!("file {}", path.display());
    if let Some(listeners) = table.get(LISTENERS) {
        config.listeners = tables::read(listeners, &origin)?;
        // Listener tables replace the default TLS listener.
        config.tls_listen.clear();
    }
    for (name, value) in table.iter().filter(|(name, _)| *name != LISTENERS) {
        let Some(key) = keys().find(|key| key.name == name) else {
            let known: Vec<_> = keys().map(|key| key.name).collect();
            return Err(wrong(format!(
                "unknown key {name}; valid keys are {}, and [[{LISTENERS}]] tables",
                known.join(", ")
            )));
        };
        let value = flatten(value).ok_or_else(|| Error::Config {
            origin: origin.clone(),
            key: name.clone(),
            value: value.type_str().to_owned(),
            problem: "expected a string, a number, true or false, or a list of strings".to_owned(),
        })?;
        set(config, key, &value, &origin, name)?;
    }
    Ok(())
}

fn check_identity(config: &Config) -> Result<(), Error> {
    let Some(identity) = &config.identity else { return Ok(()) };
    let paths = [&identity.certificate, &identity.key, &identity.authority];
    if identity.node == 0 || paths.iter().any(|path| path.as_os_str().is_empty()) {
        let all = "identity_node, identity_certificate, identity_key and identity_authority must all be set";
        return Err(Error::Incomplete(all.to_owned()));
    }
    Ok(())
}

fn host_name() -> Result<String, Error> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = name.trim();
    name.parse::<NodeName>().map(|name| name.to_string()).map_err(|_| {
        Error::Incomplete(format!("name is missing, and the host name {name:?} is not a valid node name"))
    })
}
