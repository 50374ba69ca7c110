//! `revoqctl password`: passwords, for devices that cannot use a certificate.
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use console::Term;
use revoq_credentials::limits::ITERATIONS_DEFAULT;
use revoq_credentials::{DeviceName, Selector, TenantName, Transition, Username};
use revoq_proto::v1;
use revoq_proto::v1::passwords_client::PasswordsClient;

use super::password_import::{self, ImportPasswordsArgs};
use super::{declared, prerequisites};
use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::commands::arguments::LimitArg;
use crate::commands::certificates::CredentialStateArg;
use crate::commands::pages::{self, FetchedPage};
use crate::commands::revocation::transition::{self, NamedTransitionArgs, RevocationArgs, TransitionArgs};
use crate::error::Error;
use crate::fence::{WaitArgs, require_effective};
use crate::output::{details, rows};
use crate::view::{List, Password, SetPasswordResult};
use crate::{files, scram};

/// Manage passwords, which devices send in CONNECT or prove with SCRAM-SHA-256
#[derive(Debug, Subcommand)]
pub enum PasswordCommand {
    /// Set or replace a username's password; a different one cuts the sessions that used the old one
    Set(SetPasswordArgs),
    /// Import passwords from a list or a mosquitto password file
    Import(ImportPasswordsArgs),
    /// List passwords
    List(ListPasswordsArgs),
    /// Show a password's details; the password itself is never stored
    Show(UsernameArgs),
    /// Reject a password until it is reactivated, and cut its sessions
    Suspend(NamedTransitionArgs<UsernameArgs, TransitionArgs>),
    /// Undo a suspension
    Reactivate(NamedTransitionArgs<UsernameArgs, TransitionArgs>),
    /// Permanently reject a password, and cut its sessions
    Revoke(NamedTransitionArgs<UsernameArgs, RevocationArgs>),
    /// Delete a password, and cut its sessions; the username can be reused
    Delete(NamedTransitionArgs<UsernameArgs, TransitionArgs>),
}

/// The argument that names a password.
#[derive(Debug, Args)]
pub struct UsernameArgs {
    /// The username
    pub username: Username,
}

impl UsernameArgs {
    fn wire(&self, tenant: &TenantName) -> v1::PasswordName {
        v1::PasswordName { tenant: tenant.to_string(), username: self.username.to_string() }
    }
}

/// The arguments of `password set`.
#[derive(Debug, Args)]
pub struct SetPasswordArgs {
    /// The username.
    #[command(flatten)]
    pub name: UsernameArgs,
    /// The device that the password authenticates; created if it does not exist
    #[arg(long)]
    pub device: DeviceName,
    /// Restrict the password to this client identifier [default: any]
    #[arg(long)]
    pub client_id: Option<String>,
    /// Hash iterations, 4096 to 1000000; more iterations slow down both guessing and each login
    #[arg(long, value_name = "COUNT", default_value_t = ITERATIONS_DEFAULT)]
    pub iterations: u32,
    /// Read the password from this file, or - for standard input [default: prompt on a terminal, otherwise
    /// standard input]
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Whether to wait for the fence.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// The arguments of `password list`.
#[derive(Debug, Args)]
pub struct ListPasswordsArgs {
    /// List only this device's passwords
    #[arg(long)]
    pub device: Option<DeviceName>,
    /// List only passwords in this state, regardless of the state of their device or tenant
    #[arg(long, value_enum)]
    pub state: Option<CredentialStateArg>,
    /// The maximum number of results.
    #[command(flatten)]
    pub limit: LimitArg,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::File`], [`Error::Value`], and those of [`transition::run`].
pub async fn run(app: &mut CommandContext<'_>, command: PasswordCommand) -> Result<(), Error> {
    match command {
        PasswordCommand::Set(arguments) => set(app, &arguments).await,
        PasswordCommand::Import(arguments) => password_import::run(app, &arguments).await,
        PasswordCommand::List(arguments) => list(app, &arguments).await,
        PasswordCommand::Show(name) => {
            let answer =
                app.api()?.read(name.wire(&app.tenant().await?), rpc!(PasswordsClient::show)).await?;
            app.output.one(&Password::from(answer))
        }
        PasswordCommand::Suspend(of) => change(app, of.name, Transition::Suspend, &of.how).await,
        PasswordCommand::Reactivate(of) => change(app, of.name, Transition::Reactivate, &of.how).await,
        PasswordCommand::Revoke(of) => {
            change(app, of.name, Transition::Revoke(of.how.reason), &of.how.how).await
        }
        PasswordCommand::Delete(of) => {
            let name = of.name.wire(&app.tenant().await?);
            let warning = declared::of_password(&app.api()?, name).await;
            app.warn(warning.as_slice());
            change(app, of.name, Transition::Delete, &of.how).await
        }
    }
}

async fn set(app: &mut CommandContext<'_>, arguments: &SetPasswordArgs) -> Result<(), Error> {
    let api = app.api()?;
    let password = read(arguments.password_file.as_deref())?;
    if password.trim() != password {
        app.note("The password begins or ends with a space, which is part of the password.");
    }
    let verifier = scram::verifier(&password, arguments.iterations)?;
    let name = arguments.name.wire(&app.tenant().await?);
    let warning = declared::of_password(&api, name.clone()).await;
    let v1::PasswordName { tenant, username } = name;
    let request = v1::SetPasswordRequest {
        tenant,
        username,
        device: arguments.device.to_string(),
        verifier: Some(v1::Verifier::from(&verifier)),
        client_id: arguments.client_id.clone().unwrap_or_default(),
        ..Default::default()
    };
    let (answer, is_unchanged) = update(&api, request, &password).await?;
    if is_unchanged {
        app.note("The password is the same as before, so no session was cut.");
    } else {
        app.warn(warning.as_slice());
    }
    let password = answer.password.ok_or(Error::IncompleteResponse("the password"))?.into();
    let mut set = SetPasswordResult { revision: answer.revision, text: None, password, fence: None };
    let waited = arguments.wait.run(&api, set.revision).await;
    // The change is committed even if waiting fails, so print it before the error.
    let failed = waited.map(|fence| set.fence = fence).err();
    app.output.document_or_text(&set, || {
        let nodes = set.fence.as_ref().map_or(String::new(), |fence| rows(&fence.nodes));
        details(&set.password) + &nodes
    })?;
    prerequisites::warn(app, "password").await;
    failed.map_or_else(|| require_effective(set.fence.as_ref()), Err)
}

/// Sets a password, given its text and a request with a new verifier. Also returns whether it was the stored one.
pub(super) async fn update(
    api: &ControlPlaneClient,
    request: v1::SetPasswordRequest,
    text: &str,
) -> Result<(v1::SetPasswordResponse, bool), Error> {
    let name = v1::PasswordName { tenant: request.tenant.clone(), username: request.username.clone() };
    let Some(stored) = salt(api, name).await? else {
        return Ok((api.change(request, rpc!(PasswordsClient::set)).await?, false));
    };
    let iterations = request.verifier.as_ref().map_or(0, |verifier| verifier.iterations);
    let with_stored_salt = scram::with_salt(text, &stored, iterations);
    let response = api
        .change(v1::SetPasswordRequest { with_stored_salt, ..request }, rpc!(PasswordsClient::set))
        .await?;
    let is_unchanged = response.password.as_ref().is_some_and(|new| new.fingerprint == stored.fingerprint);
    Ok((response, is_unchanged))
}

/// Returns `None` if the username has no SCRAM verifier.
pub(crate) async fn salt(
    api: &ControlPlaneClient,
    name: v1::PasswordName,
) -> Result<Option<v1::PasswordSalt>, Error> {
    api.check_version().await?;
    Ok(Some(api.read(name, rpc!(PasswordsClient::salt)).await?).filter(|stored| !stored.salt.is_empty()))
}

/// Reads the password from a one-line file, without the line ending, or prompts for it.
pub(crate) fn read(file: Option<&Path>) -> Result<String, Error> {
    let stdin = Path::new("-");
    if file.is_none() && std::io::stdin().is_terminal() {
        return prompt_password();
    }
    let text = files::read_text(file.unwrap_or(stdin))?;
    let (password, rest) = text.split_once('\n').unwrap_or((text.as_str(), ""));
    if !rest.trim().is_empty() {
        return Err(Error::value("password", "…", "the file has several lines; give only the password"));
    }
    Ok(password.to_owned())
}

/// Prompts for the password twice, because the input is not echoed.
fn prompt_password() -> Result<String, Error> {
    let terminal = Term::stderr();
    let question = |text: &str| {
        let typed = terminal.write_str(text).and_then(|()| terminal.read_secure_line());
        typed.map_err(Error::file("read", Path::new("the terminal")))
    };
    let password = question("Password: ")?;
    if question("Repeat the password: ")? == password {
        return Ok(password);
    }
    Err(Error::value("password", "…", "the passwords do not match; try again"))
}

async fn list(app: &mut CommandContext<'_>, arguments: &ListPasswordsArgs) -> Result<(), Error> {
    let api = app.api()?;
    let state = arguments.state.map_or(v1::State::Unspecified, v1::State::from);
    let request = v1::ListPasswordsRequest {
        tenant: app.tenant().await?.to_string(),
        device: arguments.device.as_ref().map_or_default(ToString::to_string),
        state: state.into(),
        ..Default::default()
    };
    let list: List<Password> = collect(&api, &request, arguments.limit.limit).await?;
    app.note_last_used(list.items.iter().map(|password| password.last_used));
    app.output.list(&list)
}

/// Fetches all pages of the passwords that match `request`.
pub(crate) async fn collect<T: From<v1::Password>>(
    api: &ControlPlaneClient,
    request: &v1::ListPasswordsRequest,
    limit: Option<usize>,
) -> Result<List<T>, Error> {
    let fetch = async |page_size, page_token| {
        let request = v1::ListPasswordsRequest { page_size, page_token, ..request.clone() };
        let answer = api.read(request, rpc!(PasswordsClient::list)).await?;
        let items = answer.passwords.into_iter().map(T::from).collect();
        Ok(FetchedPage { items, next_page_token: answer.next_page_token, revision: answer.revision })
    };
    pages::collect("passwords", limit, fetch).await
}

async fn change(
    app: &mut CommandContext<'_>,
    name: UsernameArgs,
    transition: Transition,
    options: &TransitionArgs,
) -> Result<(), Error> {
    let selector = Selector::Password { tenant: app.tenant().await?, username: name.username };
    transition::run(app, selector, transition, options).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_files_are_read_regardless_of_encoding_and_line_ending() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("password");
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        for content in [
            " Schl\u{fc}ssel ".as_bytes().to_vec(),
            " Schl\u{fc}ssel \n".as_bytes().to_vec(),
            " Schl\u{fc}ssel \r\n".as_bytes().to_vec(),
            " Schl\u{fc}ssel \r".as_bytes().to_vec(),
            " Schl\u{fc}ssel \n\n  \n".as_bytes().to_vec(),
            "\u{feff} Schl\u{fc}ssel \r\n".as_bytes().to_vec(),
            utf16("\u{feff} Schl\u{fc}ssel \r\n"),
        ] {
            std::fs::write(&path, &content).expect("written");
            assert_eq!(read(Some(&path)).expect("read"), " Schl\u{fc}ssel ", "{content:?}");
        }
        for (content, expected) in
            [(&b"user\nSecret\n"[..], "several lines"), (b"Schl\xfcssel", "line 1 is neither UTF-8")]
        {
            std::fs::write(&path, content).expect("written");
            let error = read(Some(&path)).expect_err(expected).to_string();
            assert!(error.contains(expected) && !error.contains("Secret"), "{error}");
        }
        let device = read(Some(Path::new("/dev/zero"))).expect_err("endless input").to_string();
        assert!(device.contains("/dev/zero: larger than 1 MiB"), "{device}");
    }
}
