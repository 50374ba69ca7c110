//! State shared by all commands.
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use clap::Args;
use revoq_credentials::{NameError, TenantName};
use revoq_proto::secret::Secret;

use crate::api::ControlPlaneClient;
use crate::error::Error;
use crate::output::{OutputFormat, OutputPrinter};
use crate::view::{LAST_USED_NOTE, Timestamp, printable};
use crate::{contexts, parse};

const TENANT_VARIABLE: &str = "REVOQ_TENANT";

/// Options that every command accepts.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct GlobalOptions {
    /// Context to use, a bundle file (administrator.toml), or a replica's data directory [default: the current context]
    #[arg(long, global = true, env = "REVOQ_CONTEXT", hide_env_values = true, value_name = "NAME|FILE")]
    pub context: Option<String>,
    /// The contexts file [default: ~/.config/revoq/contexts.toml]
    #[arg(long, global = true, env = "REVOQ_CONFIG", hide_env_values = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Connect to this replica instead of those in the context; repeatable
    #[arg(long, global = true, value_name = "HOST:PORT")]
    pub endpoint: Vec<String>,
    /// Limit the command to this tenant [env: REVOQ_TENANT] [default: your own tenant; for cluster
    /// administrators, `default` where a tenant is needed and all tenants otherwise]
    #[arg(long, global = true, value_name = "NAME")]
    #[expect(clippy::doc_markdown, reason = "this is help text")]
    pub tenant: Option<TenantName>,
    /// Output format: table, json or yaml
    #[arg(
        long,
        short,
        global = true,
        value_enum,
        default_value_t,
        value_name = "FORMAT",
        hide_possible_values = true
    )]
    pub output: OutputFormat,
    /// How long to keep retrying while no replica responds
    #[arg(long, global = true, value_parser = parse::duration, default_value = "10s", value_name = "DURATION")]
    pub timeout: Duration,
}

/// One invocation of `revoqctl`.
pub struct CommandContext<'a> {
    /// Standard output.
    pub output: OutputPrinter<'a>,
    notes: &'a mut dyn Write,
    global: GlobalOptions,
    /// The tenant that every call of the command is limited to.
    scope: Option<TenantName>,
    /// The tenant that the caller is bound to, cached after the first query.
    own_tenant: OnceLock<Option<TenantName>>,
    /// The replicas' secret, if it takes the place of a context.
    secret: Option<Secret>,
}

impl<'a> CommandContext<'a> {
    /// Creates a `CommandContext` that writes results to `out` and diagnostics to `notes`.
    pub fn new(
        global: GlobalOptions,
        out: &'a mut dyn Write,
        notes: &'a mut dyn Write,
    ) -> CommandContext<'a> {
        CommandContext {
            output: OutputPrinter::new(out, global.output),
            notes,
            global,
            scope: None,
            own_tenant: OnceLock::new(),
            secret: None,
        }
    }

    /// Takes the scope from `--tenant` or `REVOQ_TENANT`. Cluster-wide commands reject the flag and ignore
    /// the variable.
    pub(crate) fn choose_scope(&mut self, is_cluster_wide: bool) -> Result<(), Error> {
        self.scope = match (self.global.tenant.clone(), is_cluster_wide) {
            (Some(_), true) => {
                return Err(Error::Usage("--tenant does not apply to this command; leave it out".to_owned()));
            }
            (None, false) => tenant_from_environment()?,
            (given, _) => given,
        };
        Ok(())
    }

    /// Authenticates with `REVOQ_CONTROL_SECRET` if the command has `--endpoint`, but no `--context`.
    pub(crate) fn accept_replicas_secret(&mut self) -> Result<(), Error> {
        let is_wanted = self.global.context.is_none() && !self.global.endpoint.is_empty();
        if is_wanted {
            self.secret = crate::replica_secret::from_environment()?;
        }
        Ok(())
    }

    /// The tenant that the command is limited to: the tenant that the user gave, or else the caller's own
    /// tenant.
    ///
    /// `None` means the whole cluster.
    pub(crate) async fn scope(&self) -> Result<Option<TenantName>, Error> {
        if self.scope.is_some() {
            return Ok(self.scope.clone());
        }
        if let Some(own) = self.own_tenant.get() {
            return Ok(own.clone());
        }
        let own = self.api()?.confirmed_scope().await?;
        Ok(self.own_tenant.get_or_init(|| own).clone())
    }

    /// The tenant of a command that needs exactly one.
    pub(crate) async fn tenant(&self) -> Result<TenantName, Error> {
        Ok(self.scope().await?.unwrap_or_default())
    }

    /// The global options.
    #[must_use]
    pub fn global(&self) -> &GlobalOptions {
        &self.global
    }

    /// Prints a diagnostic to standard error, which keeps it apart from the results.
    pub fn note(&mut self, text: &str) {
        // The text may contain strings that a peer controls.
        for line in text.lines() {
            // A closed standard error must not fail the command.
            let _ = writeln!(self.notes, "{}", printable(line));
        }
    }

    /// States the precision of a table's "last used" column, unless the column is empty.
    pub(crate) fn note_last_used(&mut self, mut times: impl Iterator<Item = Timestamp>) {
        if self.output.format() == OutputFormat::Table && times.any(|time| time.0.is_some()) {
            self.note(LAST_USED_NOTE);
        }
    }

    /// Prints the warnings of an operation to standard error.
    pub fn warn(&mut self, warnings: &[String]) {
        for warning in warnings {
            self.note(&format!("Warning: {warning}"));
        }
    }

    /// The path of the contexts file.
    ///
    /// # Errors
    /// [`Error::Context`] if no path is given and there is no home directory.
    pub fn contexts_path(&self) -> Result<PathBuf, Error> {
        let home = std::env::var_os("HOME").map(PathBuf::from);
        contexts::path(self.global.config.as_deref(), home.as_deref())
    }

    /// Creates a client for the control plane of the selected context.
    ///
    /// # Errors
    /// Fails if the context cannot be read or is invalid.
    pub fn api(&self) -> Result<ControlPlaneClient, Error> {
        if let Some(secret) = self.secret.clone() {
            let api = ControlPlaneClient::with_secret(&self.global.endpoint, secret, self.global.timeout)?;
            return Ok(api.limited_to(self.scope.clone()));
        }
        let mut bundle = match self.global.context.as_deref() {
            // A bundle file must work without a home directory, as in a container.
            Some(file) if contexts::looks_like_path(file) => contexts::read_bundle(Path::new(file))?,
            choice => contexts::resolve(choice, &self.contexts_path()?)?.1,
        };
        if !self.global.endpoint.is_empty() {
            bundle.endpoints.clone_from(&self.global.endpoint);
        }
        Ok(ControlPlaneClient::new(bundle, self.global.timeout)?.limited_to(self.scope.clone()))
    }
}

fn tenant_from_environment() -> Result<Option<TenantName>, Error> {
    let invalid = |error: NameError| Error::value(TENANT_VARIABLE, &error.value, error.rule);
    std::env::var_os(TENANT_VARIABLE).map(|name| name.to_string_lossy().parse().map_err(invalid)).transpose()
}
