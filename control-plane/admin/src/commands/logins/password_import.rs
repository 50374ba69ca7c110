//! `revoqctl password import`: sets passwords in bulk.
//!
//! The whole list is validated before anything changes, including against the existing passwords. The
//! passwords are then hashed on all CPUs and set by concurrent calls.
use std::cell::Cell;
use std::collections::HashMap;
use std::future::ready;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::thread;

use clap::builder::PossibleValue;
use clap::{Args, ValueEnum};
use futures_util::{StreamExt as _, stream};
use revoq_credentials::limits::{ITERATIONS_DEFAULT, PASSWORDS_PER_DEVICE_MAX};
use revoq_credentials::{DeviceName, Username, Verifier, check_iterations};
use revoq_proto::v1;
use revoq_proto::v1::passwords_client::PasswordsClient;
use tokio::task::spawn_blocking;

use super::{password, prerequisites};
use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::error::Error;
use crate::password_list::{
    ColumnRole, PasswordList, PasswordListEntry, PasswordListErrors, PasswordListOptions, PasswordOrHash,
};
use crate::progress::ProgressIndicator;
use crate::view::{List, PasswordsImported, plural};
use crate::{files, scram};

/// The maximum number of calls in flight. The control plane batches the writes of concurrent calls.
const IN_FLIGHT_MAX: usize = 32;

/// The arguments of `password import`.
#[derive(Debug, Args)]
pub struct ImportPasswordsArgs {
    /// A file with one username:password per line, a table with username, password and device columns, a
    /// mosquitto password file, or EMQX's users as CSV or JSON; - for standard input
    pub file: PathBuf,
    /// If a row names no device, name it with this prefix followed by the username [default: no prefix]
    #[arg(long, value_name = "PREFIX")]
    pub device_prefix: Option<DeviceName>,
    /// The list has a header row [default: detect it]
    #[arg(long, conflicts_with = "no_header")]
    pub header: bool,
    /// The list has no header row: every row is a login
    #[arg(long)]
    pub no_header: bool,
    /// The columns in order, such as username,password,ignore,device [default: from the header]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LIST", ignore_case = true)]
    pub columns: Vec<ColumnRole>,
    /// Replace existing passwords, and cut the sessions of those that change [default: skip them]
    #[arg(long)]
    pub replace: bool,
    /// Validate the list and count the passwords that would be set, but change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Hash iterations, 4096 to 1000000, as for `password set`; mosquitto hashes are imported unchanged
    #[arg(long, value_name = "COUNT", default_value_t = ITERATIONS_DEFAULT)]
    pub iterations: u32,
}

impl ImportPasswordsArgs {
    fn options(&self) -> PasswordListOptions<'_> {
        let has_header = (self.header || self.no_header).then_some(self.header);
        PasswordListOptions { device_prefix: self.device_prefix.as_ref(), has_header, columns: &self.columns }
    }
}

/// Runs the command.
///
/// # Errors
/// [`Error::File`], [`Error::PasswordList`], [`Error::Import`], [`Error::Value`] and [`Error::Status`].
pub(crate) async fn run(app: &mut CommandContext<'_>, arguments: &ImportPasswordsArgs) -> Result<(), Error> {
    check_iterations(arguments.iterations)
        .map_err(|error| Error::value("--iterations", &error.value, error.rule))?;
    let api = app.api()?.quiet();
    let wrong = |problems| Error::PasswordList { path: arguments.file.clone(), problems };
    let text = files::read_list(&arguments.file)?;
    let list = PasswordList::parse(&text, &arguments.options()).map_err(wrong)?;
    print_notes(app, &list);
    let tenant = app.tenant().await?.to_string();
    let request = v1::ListPasswordsRequest { tenant: tenant.clone(), ..Default::default() };
    let known = ExistingPasswords::from(password::collect(&api, &request, None).await?);
    known.check_denied(&list.denied).map_err(wrong)?;
    let listed = list.entries.len();
    let entries = known.select(list.entries, arguments.replace).map_err(wrong)?;
    let mut imported = PasswordsImported {
        dry_run: arguments.dry_run,
        revision: None,
        set: entries.len(),
        replaced: entries.iter().filter(|entry| known.has(&entry.username)).count(),
        unchanged: listed - entries.len(),
    };
    if !arguments.dry_run {
        let import = PasswordImporter { api: &api, tenant, iterations: arguments.iterations, known: &known };
        imported.revision = import.run(entries).await?;
    }
    app.output.document_or_text(&imported, || imported.summary())?;
    prerequisites::warn(app, "password").await;
    Ok(())
}

/// Reports interpretations of the list that the user may not have intended.
fn print_notes(app: &mut CommandContext<'_>, list: &PasswordList) {
    if let Some(line) = list.header {
        let columns: Vec<_> = list.columns.iter().filter_map(ValueEnum::to_possible_value).collect();
        let columns = columns.iter().map(PossibleValue::get_name).collect::<Vec<_>>().join(",");
        app.note(&format!("Line {line} is the header and is not imported. Using --columns {columns}."));
    }
    if let Some(first) = list.skipped.first() {
        let lines = plural(list.skipped.len() as u64, "line");
        app.note(&format!("Skipped {lines} above the header or repeating it, starting at line {first}."));
    }
    if let Some((line, _)) = list.denied.first() {
        let logins = plural(list.denied.len() as u64, "login");
        app.note(&format!(
            "Skipped {logins} that the list marks as disabled or revoked, starting at line {line}."
        ));
    }
    if list.entries.iter().any(|entry| matches!(&entry.secret, PasswordOrHash::Hash(Verifier::Imported(hash)) if hash.is_salted_digest())) {
        app.note(
            "The hashes are read as one round of SHA over salt and password. PBKDF2 looks the same but does not work, \
             so test one login.",
        );
    }
    let mut lookalikes = list.entries.iter().filter(|entry| entry.username.has_lookalike());
    if let Some(PasswordListEntry { line, .. }) = lookalikes.next() {
        let usernames = plural(1 + lookalikes.count() as u64, "username");
        app.note(&format!(
            "Found {usernames} with a no-break space or a decomposed accent, starting at line {line}. Clients must \
             send the same bytes."
        ));
    }
    let has_space = |entry: &&PasswordListEntry| matches!(&entry.secret, PasswordOrHash::Password(password) if password.trim() != password);
    let mut spaces = list.entries.iter().filter(has_space);
    if let Some(PasswordListEntry { line, .. }) = spaces.next() {
        let more = match spaces.count() {
            0 => String::new(),
            more => format!(" The same applies to {more} more."),
        };
        app.note(&format!(
            "The password in line {line} begins or ends with a space, which is part of the password.{more}"
        ));
    }
}

/// An existing password.
struct ExistingPassword {
    username: String,
    device: String,
    state: v1::State,
}

impl From<v1::Password> for ExistingPassword {
    fn from(wire: v1::Password) -> ExistingPassword {
        let state = wire.state();
        ExistingPassword { username: wire.username, device: wire.device, state }
    }
}

impl ExistingPassword {
    /// Returns the reason why `entry` cannot replace this password, if there is one.
    fn refusal(&self, entry: &PasswordListEntry) -> Option<String> {
        if self.device != entry.device.as_str() {
            let device = &self.device;
            return Some(format!("the username belongs to device {device}: delete its password first"));
        }
        (self.state == v1::State::Revoked)
            .then(|| "the password of this username is revoked: delete it first".to_owned())
    }
}

/// The passwords of a tenant, by username.
struct ExistingPasswords(HashMap<String, ExistingPassword>);

impl From<List<ExistingPassword>> for ExistingPasswords {
    fn from(list: List<ExistingPassword>) -> ExistingPasswords {
        ExistingPasswords(list.items.into_iter().map(|present| (present.username.clone(), present)).collect())
    }
}

impl ExistingPasswords {
    fn has(&self, username: &Username) -> bool {
        self.0.contains_key(username.as_str())
    }

    /// Fails if a login that the list denies is accepted here, because skipping it would leave it that way.
    fn check_denied(&self, denied: &[(usize, Username)]) -> Result<(), PasswordListErrors> {
        let mut problems = PasswordListErrors::default();
        for (line, username) in denied {
            let state = self.0.get(username.as_str()).map(|present| present.state);
            if matches!(state, Some(v1::State::Inactive | v1::State::Active)) {
                problems.add(
                    *line,
                    "the list denies this login, but it is accepted here: run `revoqctl password suspend`",
                );
            }
        }
        problems.into_result(())
    }

    /// Returns the entries to set.
    ///
    /// # Errors
    /// Lists the entries that the control plane would reject.
    fn select(
        &self,
        entries: Vec<PasswordListEntry>,
        replace: bool,
    ) -> Result<Vec<PasswordListEntry>, PasswordListErrors> {
        let mut problems = PasswordListErrors::default();
        let mut of_device: HashMap<&str, usize> = HashMap::new();
        for present in self.0.values() {
            *of_device.entry(&present.device).or_default() += 1;
        }
        let mut selected = entries;
        selected.retain(|entry| replace || !self.has(&entry.username));
        for entry in &selected {
            let refusal = match self.0.get(entry.username.as_str()) {
                Some(present) => present.refusal(entry),
                None => {
                    let count = of_device.entry(entry.device.as_str()).or_default();
                    *count += 1;
                    (*count > PASSWORDS_PER_DEVICE_MAX).then(|| {
                        format!("its device would have more than {PASSWORDS_PER_DEVICE_MAX} passwords")
                    })
                }
            };
            if let Some(refusal) = refusal {
                problems.add(entry.line, refusal);
            }
        }
        problems.into_result(selected)
    }
}

struct PasswordImporter<'a> {
    api: &'a ControlPlaneClient,
    tenant: String,
    iterations: u32,
    known: &'a ExistingPasswords,
}

impl PasswordImporter<'_> {
    /// Sets all passwords, and returns the last revision. After a failure, it starts no further calls and
    /// waits for those in flight.
    async fn run(&self, entries: Vec<PasswordListEntry>) -> Result<Option<u64>, Error> {
        let wanted = entries.len();
        let progress = ProgressIndicator::bar(wanted as u64, "passwords set");
        let has_failed = Cell::new(false);
        let cpus = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let mut answers = stream::iter(entries)
            .map(|entry| self.hash(entry))
            .buffered(cpus)
            .take_while(|_| ready(!has_failed.get()))
            .map(|(username, update)| self.set(username, update))
            .buffer_unordered(IN_FLIGHT_MAX);
        let mut set = 0;
        let mut revision = None;
        let mut failure = None;
        while let Some((username, answer)) = answers.next().await {
            match answer {
                Ok(at) => {
                    set += 1;
                    revision = revision.max(Some(at));
                    progress.set(set as u64);
                }
                Err(error) => {
                    has_failed.set(true);
                    failure.get_or_insert((username, error));
                }
            }
        }
        let Some((username, error)) = failure else { return Ok(revision) };
        Err(Error::Import { set, wanted, username, source: Box::new(error) })
    }

    async fn hash(&self, entry: PasswordListEntry) -> (Username, Result<v1::SetPasswordRequest, Error>) {
        let PasswordListEntry { username, device, secret, .. } = entry;
        let update = self.verifiers(&username, secret).await.map(|(verifier, with_stored_salt)| {
            v1::SetPasswordRequest {
                tenant: self.tenant.clone(),
                username: username.to_string(),
                device: device.to_string(),
                verifier: Some(v1::Verifier::from(&verifier)),
                client_id: String::new(),
                with_stored_salt,
            }
        });
        (username, update)
    }

    /// Returns the new verifier and, for an existing username, one with which a replica recognizes the same password.
    async fn verifiers(
        &self,
        username: &Username,
        secret: PasswordOrHash,
    ) -> Result<(Verifier, Option<v1::Verifier>), Error> {
        let text = match secret {
            PasswordOrHash::Hash(hash) => return Ok((hash, None)),
            PasswordOrHash::Password(text) => text,
        };
        let name = v1::PasswordName { tenant: self.tenant.clone(), username: username.to_string() };
        let stored = if self.known.has(username) { password::salt(self.api, name).await? } else { None };
        let iterations = self.iterations;
        let derive = move || -> Result<_, Error> {
            let repeated = stored.and_then(|stored| scram::with_salt(&text, &stored, iterations));
            Ok((scram::verifier(&text, iterations)?, repeated))
        };
        spawn_blocking(derive).await.expect("hashing neither panics nor is cancelled")
    }

    async fn set(
        &self,
        username: Username,
        update: Result<v1::SetPasswordRequest, Error>,
    ) -> (Username, Result<u64, Error>) {
        let response = match update {
            Ok(request) => self.api.change(request, rpc!(PasswordsClient::set)).await,
            Err(error) => Err(error),
        };
        (username, response.map(|response| response.revision))
    }
}
