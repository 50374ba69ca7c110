//! Loads the configuration. In order of precedence: flags, environment, file, defaults.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use revoq_credentials::NodeName;
use revoq_process::config;

use super::keys::LOADER;
use super::{Config, Limits, memory, tables};
use crate::error::Error;

/// The parsed command line of `revoq-broker`.
#[derive(Clone, Debug)]
pub struct CommandLine {
    /// The configuration from all sources.
    pub config: Config,
    /// Whether to [check](crate::Broker::check) the configuration instead of starting.
    pub check: bool,
}

impl CommandLine {
    /// Loads the configuration from the command line, the environment and the configuration file.
    ///
    /// # Errors
    /// [`Error::Config`] and related variants, which name the source, key and value. `--help` is returned as
    /// [`Error::CommandLine`].
    pub fn load(arguments: impl IntoIterator<Item: Into<OsString> + Clone>) -> Result<CommandLine, Error> {
        let check = Arg::new("check").long("check").action(ArgAction::SetTrue).display_order(0).help(
            "Check the configuration and the files that it names, and exit. Binds no port and contacts no replica",
        );
        let matches = command().arg(check).try_get_matches_from(arguments)?;
        Ok(CommandLine { config: from_matches(&matches)?, check: matches.get_flag("check") })
    }
}

fn from_matches(matches: &ArgMatches) -> Result<Config, Error> {
    let mut config = apply_sources(matches, Limits::default())?;
    LOADER.warn_of_unknown_variables();
    if config.limits_by_memory
        && let Some(memory) = revoq_resources::memory::available()
    {
        // Load again, so that explicit settings override the scaled defaults.
        config = apply_sources(matches, memory::limits(memory))?;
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
    let is_flag = |key: &str| matches.value_source(key) == Some(ValueSource::CommandLine);
    let flag = |key: &str| matches.get_one::<String>(key).filter(|_| is_flag(key));
    LOADER.apply_overrides(&mut config, flag, |name| std::env::var_os(name))?;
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
    let keys = LOADER.keys().map(|key| {
        Arg::new(key.name)
            .long(&*key.flag().leak())
            .env(&*LOADER.variable(key).leak())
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

pub(super) fn read_file(config: &mut Config, path: &Path) -> Result<(), Error> {
    let table = config::read(path)?;
    if let Some(listeners) = table.get(tables::NAME) {
        config.listeners = tables::read(listeners, &path.display().to_string())?;
        // Listener tables replace the default TLS listener.
        config.tls_listen.clear();
    }
    Ok(LOADER.apply_file(config, path, &table)?)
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
