//! `revoqctl password`: what devices authenticate with that cannot hold a certificate.
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use console::Term;
use revoq_credentials::limits::ITERATIONS_DEFAULT;
use revoq_credentials::{DeviceName, Selector, TenantName, Transition, Username};
use revoq_proto::v1;
use revoq_proto::v1::passwords_client::PasswordsClient;

use crate::api::Api;
use crate::app::App;
use crate::commands::arguments::LimitArg;
use crate::commands::certificate::StateName;
use crate::commands::import::{self, ImportArgs};
use crate::commands::pages::{self, Page};
use crate::commands::transition::{self, Named, RevocationArgs, TransitionArgs};
use crate::error::Error;
use crate::fence::{WaitArgs, demand_effective};
use crate::screen::{details, rows};
use crate::view::{List, Password, PasswordSet};
use crate::{files, scram};

/// Passwords: devices send them in CONNECT, or prove them by SCRAM-SHA-256
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Give a username a password, the first or another; another one cuts the sessions of the one before
    Set(SetArgs),
    /// Give many usernames their passwords, from a list or from mosquitto's password file
    Import(ImportArgs),
    /// List passwords
    List(ListArgs),
    /// Show a password: all but itself, which is stored nowhere
    Show(UsernameArgs),
    /// Refuse a password until it is reactivated, and cut its sessions
    Suspend(Named<UsernameArgs, TransitionArgs>),
    /// Undo a suspension
    Reactivate(Named<UsernameArgs, TransitionArgs>),
    /// Refuse a password for ever, and cut its sessions
    Revoke(Named<UsernameArgs, RevocationArgs>),
    /// Remove a password, and cut its sessions; the username is free again
    Delete(Named<UsernameArgs, TransitionArgs>),
}

/// A username.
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

/// `password set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    /// Whose.
    #[command(flatten)]
    pub name: UsernameArgs,
    /// The device that it authenticates; created where it does not exist
    #[arg(long)]
    pub device: DeviceName,
    /// The only client identifier that may use it [default: any]
    #[arg(long)]
    pub client_id: Option<String>,
    /// How often its hash is iterated, 4096 to 1000000: what a guess costs, and each connect of the device
    #[arg(long, value_name = "COUNT", default_value_t = ITERATIONS_DEFAULT)]
    pub iterations: u32,
    /// The file with the password, - for standard input [default: ask on the terminal, or else read standard input]
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Fence.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// `password list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Only those of this device
    #[arg(long)]
    pub device: Option<DeviceName>,
    /// Only those whose own state this is, whatever their device or tenant is in
    #[arg(long, value_enum)]
    pub state: Option<StateName>,
    /// How many.
    #[command(flatten)]
    pub limit: LimitArg,
}

/// Does it.
///
/// # Errors
/// [`Error::Status`], [`Error::File`], [`Error::Value`], and those of [`transition::run`].
pub async fn run(app: &mut App<'_>, command: Command) -> Result<(), Error> {
    match command {
        Command::Set(arguments) => set(app, &arguments).await,
        Command::Import(arguments) => import::run(app, &arguments).await,
        Command::List(arguments) => list(app, &arguments).await,
        Command::Show(name) => {
            let call = |channel, request| async move { PasswordsClient::new(channel).show(request).await };
            let answer = app.api()?.read(name.wire(&app.tenant().await?), call).await?;
            app.screen.one(&Password::from(answer))
        }
        Command::Suspend(of) => change(app, of.name, Transition::Suspend, &of.how).await,
        Command::Reactivate(of) => change(app, of.name, Transition::Reactivate, &of.how).await,
        Command::Revoke(of) => change(app, of.name, Transition::Revoke(of.how.reason), &of.how.how).await,
        Command::Delete(of) => change(app, of.name, Transition::Delete, &of.how).await,
    }
}

async fn set(app: &mut App<'_>, arguments: &SetArgs) -> Result<(), Error> {
    let api = app.api()?;
    let password = read(arguments.password_file.as_deref())?;
    if password.trim() != password {
        app.note("The password begins or ends with a space, which is part of it.");
    }
    let verifier = scram::verifier(&password, arguments.iterations)?;
    let v1::PasswordName { tenant, username } = arguments.name.wire(&app.tenant().await?);
    let request = v1::SetPasswordRequest {
        tenant,
        username,
        device: arguments.device.to_string(),
        verifier: Some(v1::Verifier::from(&verifier)),
        client_id: arguments.client_id.clone().unwrap_or_default(),
    };
    let call = |channel, request| async move { PasswordsClient::new(channel).set(request).await };
    let answer = api.change(request, call).await?;
    let password = answer.password.ok_or(Error::Answer("the password"))?.into();
    let mut set = PasswordSet { revision: answer.revision, text: None, password, fence: None };
    let waited = arguments.wait.run(&api, set.revision).await;
    // The change stands whatever becomes of the waiting: it is shown before an error.
    let failed = waited.map(|fence| set.fence = fence).err();
    app.screen.either(&set, || {
        let nodes = set.fence.as_ref().map_or(String::new(), |fence| rows(&fence.nodes));
        details(&set.password) + &nodes
    })?;
    failed.map_or_else(|| demand_effective(set.fence.as_ref()), Err)
}

/// The password: the one line of a file, without its end, or asked for.
fn read(file: Option<&Path>) -> Result<String, Error> {
    let stdin = Path::new("-");
    if file.is_none() && std::io::stdin().is_terminal() {
        return ask();
    }
    let mut text = files::read_text(file.unwrap_or(stdin))?;
    text.truncate(text.trim_end_matches('\n').len());
    if text.contains('\n') {
        return Err(Error::value("password", "…", "the file has several lines; write the password alone"));
    }
    Ok(text)
}

/// Twice, as nobody sees what they type.
fn ask() -> Result<String, Error> {
    let terminal = Term::stderr();
    let question = |text: &str| {
        let typed = terminal.write_str(text).and_then(|()| terminal.read_secure_line());
        typed.map_err(Error::file("read", Path::new("the terminal")))
    };
    let password = question("Password: ")?;
    if question("Once more: ")? == password {
        return Ok(password);
    }
    Err(Error::value("password", "…", "the two are not the same; try again"))
}

async fn list(app: &mut App<'_>, arguments: &ListArgs) -> Result<(), Error> {
    let api = app.api()?;
    let state = arguments.state.map_or(v1::State::Unspecified, v1::State::from);
    let request = v1::ListPasswordsRequest {
        tenant: app.tenant().await?.to_string(),
        device: arguments.device.as_ref().map(ToString::to_string).unwrap_or_default(),
        state: state.into(),
        ..Default::default()
    };
    let list: List<Password> = collect(&api, &request, arguments.limit.limit).await?;
    app.screen.list(&list)
}

/// The passwords that a request asks for, page by page.
pub(super) async fn collect<T: From<v1::Password>>(
    api: &Api,
    request: &v1::ListPasswordsRequest,
    limit: Option<usize>,
) -> Result<List<T>, Error> {
    let fetch = |page_size, page_token| {
        let request = v1::ListPasswordsRequest { page_size, page_token, ..request.clone() };
        let call = |channel, request| async move { PasswordsClient::new(channel).list(request).await };
        let answer = api.read(request, call);
        async {
            let answer = answer.await?;
            let items = answer.passwords.into_iter().map(T::from).collect();
            Ok(Page { items, next_page_token: answer.next_page_token, revision: answer.revision })
        }
    };
    pages::collect("passwords", limit, fetch).await
}

async fn change(
    app: &mut App<'_>,
    name: UsernameArgs,
    transition: Transition,
    how: &TransitionArgs,
) -> Result<(), Error> {
    let selector = Selector::Password { tenant: app.tenant().await?, username: name.username };
    transition::run(app, selector, transition, how).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_same_in_each_form_in_which_its_file_is_saved() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path().join("password");
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        for content in [
            " Schl\u{fc}ssel ".as_bytes().to_vec(),
            " Schl\u{fc}ssel \n".as_bytes().to_vec(),
            " Schl\u{fc}ssel \r\n".as_bytes().to_vec(),
            " Schl\u{fc}ssel \r".as_bytes().to_vec(),
            " Schl\u{fc}ssel \n\n".as_bytes().to_vec(),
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
        let device = read(Some(Path::new("/dev/zero"))).expect_err("it never ends").to_string();
        assert!(device.contains("/dev/zero: larger than 1 MiB"), "{device}");
    }
}
