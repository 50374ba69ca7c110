//! `revoqctl import`: takes over the configuration of another broker.

mod apply;
mod report;
mod source;
mod state;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};

use super::revocation::threshold;
use super::revocation::transition::{is_interactive, prompt_yes};
use crate::api::ControlPlaneClient;
use crate::app::CommandContext;
use crate::error::Error;
use crate::files;
use crate::mosquitto::findings::Findings;
use crate::mosquitto::{Installation, bridges, conflicts, steps};
use crate::output::OutputFormat;
use report::ImportReport;
use source::LocalFiles;

/// Import the configuration of another broker
#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    /// Import mosquitto's passwords, ACLs, CAs, CRLs and bridges, and write its listeners for revoq-broker
    Mosquitto(ImportMosquittoArgs),
}

/// The arguments of `import mosquitto`.
#[derive(Debug, Args)]
pub struct ImportMosquittoArgs {
    /// The main configuration file, such as /etc/mosquitto/mosquitto.conf
    file: PathBuf,
    /// The configuration file to write for revoq-broker
    #[arg(long, value_name = "FILE", default_value = "broker.toml")]
    out: PathBuf,
    /// Overwrite that file if its content differs
    #[arg(long)]
    force: bool,
    /// Read the paths below FROM from the directory TO; repeatable [default: /mosquitto/config is the
    /// directory of FILE]
    #[arg(long, value_name = "FROM=TO", value_parser = source::mapping)]
    map_path: Vec<(PathBuf, PathBuf)>,
    /// Continue even if the import widens access in other tenants or on the listeners of existing nodes
    #[arg(long)]
    allow_wider_access: bool,
    /// Leave out the `connection` blocks, for as long as mosquitto runs those bridges itself
    #[arg(long)]
    no_bridges: bool,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Fail unless this many passwords are deleted. The setting `revocation_threshold` can require this
    #[arg(long, value_name = "COUNT", value_parser = crate::parse::number(0_u64, None))]
    expect: Option<u64>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// Runs the command.
///
/// # Errors
/// [`Error::ImportRefused`] and [`Error::Declined`] if nothing was changed, and [`Error::BulkInterrupted`].
pub async fn run(app: &mut CommandContext<'_>, command: ImportCommand) -> Result<(), Error> {
    let ImportCommand::Mosquitto(arguments) = command;
    let local = LocalFiles::new(&arguments.file, &arguments.map_path)?;
    let tenant = app.tenant().await?;
    let mut findings = Findings::default();
    let source = Installation::read(&local, &arguments.file, &tenant, &mut findings);
    let api = app.api()?.quiet().limited_to(None);
    let mut batches = Vec::new();
    let mut bridge_plans = Vec::new();
    let mut wider_access = Vec::new();
    if findings.errors.is_empty() {
        let cluster = state::read(&api, &tenant).await?;
        batches = steps::plan(&source, &cluster);
        wider_access = conflicts::wider_access(&source, &cluster);
        if arguments.no_bridges {
            bridges::skip_all(&source, &mut findings);
        } else {
            bridge_plans = bridges::plan(&source, &cluster, &mut findings);
        }
        findings.errors.extend(conflicts::find(&source, &cluster));
        findings.errors.extend(too_many_deletions(&api, &batches, arguments.expect).await?);
        let unaccepted = wider_access.iter().filter(|_| !arguments.allow_wider_access);
        findings
            .errors
            .extend(unaccepted.map(|risk| format!("{risk}; accept this with --allow-wider-access")));
        findings
            .errors
            .extend(overwrites(&arguments.out, &source.broker_config).filter(|_| !arguments.force));
    }
    let changes = batches.iter().flatten().chain(bridge_plans.iter().flat_map(|plan| &plan.steps));
    let mut report = ImportReport {
        tenant: tenant.to_string(),
        dry_run: arguments.dry_run,
        applied: false,
        revision: None,
        files: local.into_read(),
        listeners: source.listeners(),
        changes: changes.filter(|step| !matches!(step, steps::Step::Fence)).collect(),
        wider_access,
        findings,
        broker_config_file: arguments.out.display().to_string(),
        broker_config: &source.broker_config,
    };
    if !report.findings.errors.is_empty() {
        // The refusal matters more than a closed pipe.
        let _ = app.output.document_or_text(&report, || report.plan());
        return Err(Error::ImportRefused(report.findings.errors.iter().cloned().collect()));
    }
    if arguments.dry_run {
        app.output.document_or_text(&report, || report.plan() + "\nDry run: nothing was changed.\n")?;
    } else {
        confirm(app, &report, arguments.yes)?;
        report.revision = apply::run(&api, tenant.as_str(), &batches).await?;
        // Only now, so that no node opens these listeners before the policies exist.
        files::write(&arguments.out, &source.broker_config, files::PUBLIC, true)?;
        let bridged = apply::run_bridges(&api, tenant.as_str(), &bridge_plans, &mut report.findings).await?;
        report.revision = report.revision.max(bridged);
        report.applied = true;
        app.output.document_or_text(&report, || report.result())?;
    }
    app.warn(&report.findings.warnings());
    Ok(())
}

async fn too_many_deletions(
    api: &ControlPlaneClient,
    batches: &[Vec<steps::Step>],
    expect: Option<u64>,
) -> Result<Option<String>, Error> {
    let count =
        batches.iter().flatten().filter(|step| matches!(step, steps::Step::DeletePassword { .. })).count();
    let threshold = if count > 0 { threshold::read(api).await? } else { None };
    Ok(threshold::problem(threshold, expect, count as u64, 0))
}

fn overwrites(path: &Path, content: &str) -> Option<String> {
    let differs = path.exists() && !files::read_text(path).is_ok_and(|old| old == content);
    differs.then(|| {
        format!(
            "{} exists with other content; give another --out to keep it, or --force to replace it",
            path.display()
        )
    })
}

fn confirm(app: &mut CommandContext<'_>, report: &ImportReport<'_>, is_confirmed: bool) -> Result<(), Error> {
    if !is_confirmed && is_interactive() {
        return prompt_yes(app, &report.plan());
    }
    if app.output.format() == OutputFormat::Table {
        app.note(&report.plan());
    }
    Ok(())
}
