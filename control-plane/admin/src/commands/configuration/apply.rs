//! `revoqctl apply`.

use std::cell::RefCell;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use revoq_api::ApiError;
use revoq_credentials::TenantName;
use revoq_credentials::limits::ITERATIONS_DEFAULT;
use revoq_limits::Backoff;
use revoq_proto::v1::declaration::Object;
use revoq_proto::{CONFIGURATION_CHANGED, input, v1};
use tonic::Status;

use super::report::ApplyReport;
use crate::api::ControlPlaneClient;
use crate::api::random_id;
use crate::app::CommandContext;
use crate::commands::logins::password;
use crate::commands::revocation::transition::{is_interactive, prompt_yes};
use crate::commands::steps;
use crate::configuration::plan::{self, Step};
use crate::configuration::render::subject;
use crate::configuration::{self, ConfigurationFile, Entry, References};
use crate::error::Error;
use crate::output::OutputFormat;
use crate::{files, scram};

/// The number of plans that a run makes while others overtake it.
const ATTEMPTS_MAX: u32 = 6;
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(16));

/// Make the cluster's configuration match a file
///
/// The whole file is checked first, and the differences are printed. Applying the same file again changes nothing.
/// No suspension or revocation is ever lifted. The command returns once every broker node has confirmed the changes.
///
/// With --endpoint and without --context, it authenticates with the replicas' secret if `REVOQ_CONTROL_SECRET` is set.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// The file in TOML, or - for standard input; `revoqctl export` writes one
    file: PathBuf,
    /// Print the differences and the sessions that would be cut, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Like --dry-run with --prune, but exit with code 10 if the cluster differs from the file
    #[arg(long)]
    fail_on_drift: bool,
    /// Also remove what the file omits from its tenants, and from the settings if it has that table
    #[arg(long)]
    prune: bool,
    /// Do not ask for confirmation before removing an object or cutting a session
    #[arg(long, short)]
    yes: bool,
}

/// Resolves paths relative to the directory of the file.
struct LocalReferences<'a>(&'a Path);

impl References for LocalReferences<'_> {
    fn file(&self, path: &str) -> Result<Vec<u8>, String> {
        let path = self.0.parent().unwrap_or(Path::new("")).join(path);
        input::read(&path).map_err(|error| Error::file("read", &path)(error).to_string())
    }

    fn variable(&self, name: &str) -> Option<Vec<u8>> {
        let is_valid = !name.is_empty() && !name.contains(['=', '\0']);
        is_valid.then(|| std::env::var_os(name)).flatten().map(OsString::into_vec)
    }
}

/// Runs the command.
///
/// # Errors
/// [`Error::BulkInput`], [`Error::Declined`] and [`Error::Drift`] if nothing was changed, and
/// [`Error::BulkInterrupted`] and [`Error::Unconfirmed`].
pub async fn apply(app: &mut CommandContext<'_>, arguments: &ApplyArgs) -> Result<(), Error> {
    app.accept_replicas_secret()?;
    let path = arguments.file.as_path();
    let file = configuration::parse(&files::read_list(path)?, &LocalReferences(path));
    let file = file.map_err(|problems| invalid(path, &problems))?;
    check_scope(path, &file.entries, app.scope().await?.as_ref())?;
    let mut attempts = 1;
    loop {
        match plan_and_apply(app, arguments, &file).await {
            Err(error) if is_overtaken(&error) && attempts < ATTEMPTS_MAX => attempts += 1,
            result => return result,
        }
        app.note("Someone else has changed the configuration meanwhile, so the changes are planned again.");
        // Two runs that keep overtaking each other must get out of step.
        tokio::time::sleep(BACKOFF.after(attempts - 2, random_id()?)).await;
    }
}

fn is_overtaken(error: &Error) -> bool {
    match error {
        Error::BulkInterrupted { source, .. } | Error::Declared { source, .. } => is_overtaken(source),
        Error::Status(status) => {
            ApiError::from(Status::clone(status)).details.reason.as_deref() == Some(CONFIGURATION_CHANGED)
        }
        _ => false,
    }
}

async fn plan_and_apply(
    app: &mut CommandContext<'_>,
    arguments: &ApplyArgs,
    file: &ConfigurationFile,
) -> Result<(), Error> {
    let path = arguments.file.as_path();
    // An object that was added by hand is drift too.
    let [prune, dry_run] = [arguments.prune, arguments.dry_run].map(|flag| flag || arguments.fail_on_drift);
    let api = app.api()?.quiet();
    let existing = match super::read(&api).await {
        // The tenant of the scope is yet to be created.
        Err(Error::Status(status)) if status.code() == tonic::Code::NotFound => Default::default(),
        stored => stored?,
    };
    let run = Some(v1::ConfigurationRun { id: random_id()?, planned_revision: existing.revision });
    let options = v1::ApplyConfigurationRequest { prune, run, ..Default::default() };
    let mut omitted = plan::removals(file, &existing.declarations);
    let mut entries = file.entries.clone();
    configuration::built_in::resolve(file, &existing.declarations, &mut entries, &mut omitted);
    if prune {
        entries.append(&mut omitted);
    }
    plan::sort(&mut entries);
    for entry in &mut entries {
        derive_verifiers(&api, entry).await?;
    }
    let rehearsal = v1::ApplyConfigurationRequest { dry_run: true, ..request(&entries, &options) };
    let mut response = super::send(&api, rehearsal).await?;
    let results: Vec<_> = entries.into_iter().zip(std::mem::take(&mut response.results)).collect();
    check_results(path, &results)?;
    let mut report = ApplyReport::new(dry_run, &results, &omitted, response);
    if dry_run {
        let printed = app.output.document_or_text(&report, || report.plan() + &report.result());
        app.warn(&report.warnings);
        // Drift matters more than a closed pipe.
        return if arguments.fail_on_drift && report.differences() > 0 {
            Err(Error::Drift(report.differences()))
        } else {
            printed
        };
    }
    announce(app, &report, arguments.yes)?;
    let changed = results.into_iter().filter(|(_, result)| result.before.is_some() || result.after.is_some());
    let batches = plan::batches(changed.map(|(entry, result)| (entry, result.before.is_none())).collect());
    let warnings = RefCell::new(Vec::new());
    let done =
        steps::run(&batches, async |step: &Step| send_step(&api, step, &options, &warnings).await).await;
    let new: Vec<_> =
        warnings.into_inner().into_iter().filter(|text| !report.warnings.contains(text)).collect();
    app.warn(&new);
    report.warnings.extend(new);
    report.revision = done?;
    report.applied = true;
    let confirmed = steps::wait(&api).await;
    let printed = app.output.document_or_text(&report, || report.result());
    confirmed.and(printed)
}

fn invalid(path: &Path, problems: &[String]) -> Error {
    Error::BulkInput(problems.iter().map(|problem| format!("\n  {}: {problem}", path.display())).collect())
}

/// Names an object, with the line of a field if the object is in the file.
fn place(entry: &Entry, field: &str) -> String {
    match entry.line_of(field) {
        0 => format!("removing {}", subject(&entry.declaration)),
        line => format!("line {line}: {}", subject(&entry.declaration)),
    }
}

fn check_scope(path: &Path, entries: &[Entry], scope: Option<&TenantName>) -> Result<(), Error> {
    let Some(scope) = scope else { return Ok(()) };
    let outside = entries.iter().filter(|entry| {
        let v1::Declaration { tenant, object, .. } = &entry.declaration;
        tenant != scope.as_str() && (tenant.is_empty() || matches!(object, Some(Object::TenantOptions(_))))
    });
    let problems: Vec<_> = outside
        .map(|entry| format!("{}: this command is limited to tenant {scope}", place(entry, "")))
        .collect();
    if problems.is_empty() { Ok(()) } else { Err(invalid(path, &problems)) }
}

fn check_results(path: &Path, results: &[(Entry, v1::DeclarationResult)]) -> Result<(), Error> {
    let mut failed: Vec<_> = results.iter().filter(|(_, result)| !result.problem.is_empty()).collect();
    failed.sort_by_key(|(entry, result)| entry.line_of(&result.field));
    let problems: Vec<_> = failed
        .into_iter()
        .map(|(entry, result)| format!("{}: {}", place(entry, &result.field), result.problem))
        .collect();
    if problems.is_empty() { Ok(()) } else { Err(invalid(path, &problems)) }
}

/// Gives a login the verifiers of its password: a new one, and one to compare with the stored one.
async fn derive_verifiers(api: &ControlPlaneClient, entry: &mut Entry) -> Result<(), Error> {
    let v1::Declaration { tenant, name, object, .. } = &mut entry.declaration;
    let (Some(text), Some(Object::Login(login))) = (entry.password.take(), object) else { return Ok(()) };
    let name = v1::PasswordName { tenant: tenant.clone(), username: name.clone() };
    let stored = password::salt(api, name).await?.unwrap_or_default();
    login.with_stored_salt = scram::with_salt(&text, &stored, stored.iterations);
    let verifier = scram::verifier(&text, stored.iterations.max(ITERATIONS_DEFAULT))?;
    login.password.get_or_insert_default().verifier = Some((&verifier).into());
    Ok(())
}

fn request(entries: &[Entry], options: &v1::ApplyConfigurationRequest) -> v1::ApplyConfigurationRequest {
    let declarations = entries.iter().map(|entry| entry.declaration.clone()).collect();
    v1::ApplyConfigurationRequest { declarations, ..options.clone() }
}

/// Prints the changes and the sessions that they cut, before any is made.
fn announce(app: &mut CommandContext<'_>, report: &ApplyReport, is_confirmed: bool) -> Result<(), Error> {
    if app.output.format() == OutputFormat::Table {
        // A closed pipe would otherwise end the command as a success.
        app.output.streamed(report, || report.plan()).map_err(|_| Error::Declined)?;
    } else {
        app.note(&report.plan());
    }
    app.warn(&report.warnings);
    if report.is_destructive() && !is_confirmed && is_interactive() {
        prompt_yes(app, "This removes objects or cuts sessions.")?;
    }
    Ok(())
}

async fn send_step(
    api: &ControlPlaneClient,
    step: &Step,
    options: &v1::ApplyConfigurationRequest,
    warnings: &RefCell<Vec<String>>,
) -> Result<Option<u64>, Error> {
    let Step::Apply(entries) = step else { return steps::wait(api).await.map(|()| None) };
    let at_line = |error: Error| Error::Declared { place: place(&entries[0], ""), source: error.into() };
    let response = super::send(api, request(entries, options)).await.map_err(at_line)?;
    for (entry, result) in entries.iter().zip(response.results) {
        if !result.withheld.is_empty() {
            return Err(at_line(Status::failed_precondition(result.withheld).into()));
        }
        let subject = subject(&entry.declaration);
        warnings.borrow_mut().extend(result.warnings.iter().map(|warning| format!("{subject}: {warning}")));
    }
    Ok(Some(response.revision))
}
