//! Applying a command: the one place where the state changes.
//!
//! [`apply`] is a pure function of the rows, the revision and the command, so that all replicas come to the same
//! rows. It has no clock: the time is the proposer's, in the command. The rows, the audit entries and the event come
//! from one call. A refusal writes an audit entry and nothing else. The command of a request that was carried out before
//! writes nothing.
//!
//! Each command about credentials prunes a few members of the denied set that expired [`DENIED_AFTER_EXPIRY_MS`] before
//! its time, and with them the certificates that are deleted.
//!
//! [`DENIED_AFTER_EXPIRY_MS`]: crate::limits::DENIED_AFTER_EXPIRY_MS

mod administrators;
mod audit_entries;
mod certificates;
mod denials;
mod drain;
mod first_use;
mod kept_fences;
mod links;
mod nodes;
mod once;
mod passwords;
mod policies;
mod restore;
mod settings;
mod sign_ins;
mod tenants;
mod tokens;
mod transitions;
mod usage;

use crate::command::{COMMAND_VERSION, Command, Operation};
use crate::event::Event;
use crate::ids::{CertificateId, NodeId, Revision, TokenId};
use crate::keys;
use crate::limits::ACTOR_BYTES_MAX;
use crate::outcome::{Error, Outcome, Refusal};
use crate::query;
use crate::transaction::{Draft, Transaction};
use revoq_rows::{ReadError, Reader, Write};

/// What a command comes to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The rows to write, in one batch, in key order.
    pub writes: Vec<Write>,
    /// For the one who asked.
    pub result: Result<Outcome, Refusal>,
    /// For the brokers and for whoever watches.
    pub event: Option<Event>,
}

/// What an operation came to, when it was not refused.
#[derive(Debug, Default)]
struct Done {
    changed: u64,
    unchanged: u64,
    node: Option<NodeId>,
    certificate: Option<CertificateId>,
    token: Option<TokenId>,
    /// Whether there is an event, be it without changes for brokers.
    announce: bool,
}

impl Done {
    /// One row changed, and an event says so.
    fn one() -> Done {
        Done { changed: 1, announce: true, ..Done::default() }
    }

    /// One row that changed, or that was so already.
    fn one_if(changed: bool) -> Done {
        if changed { Done::one() } else { Done { unchanged: 1, ..Done::default() } }
    }
}

/// Applies a command. The writes are to be committed before anything else at a higher revision is applied; an error
/// is the store's, and nothing was applied.
pub fn apply(reader: &dyn Reader, revision: Revision, command: &Command) -> Result<Applied, ReadError> {
    match attempt(reader, revision, command) {
        Ok(applied) => Ok(applied),
        Err(Error::Read(error)) => Err(error),
        Err(Error::Refused(refusal)) => refuse(reader, revision, command, refusal),
    }
}

fn attempt(reader: &dyn Reader, revision: Revision, command: &Command) -> Result<Applied, Error> {
    if let Some(once) = &command.once
        && let Some(outcome) = query::answered(reader, once, command.time)?
    {
        return Ok(Applied { writes: Vec::new(), result: Ok(outcome), event: None });
    }
    let mut transaction = Transaction::new(reader, revision, command.time);
    let done = perform(&mut transaction, command)?;
    Ok(finish(transaction, command, &done)?)
}

fn perform(transaction: &mut Transaction<'_>, command: &Command) -> Result<Done, Error> {
    check(transaction, command)?;
    if command.once.is_some() {
        once::make_room(transaction)?;
    }
    let mut done = carry_out(transaction, &command.operation)?;
    if is_about_credentials(&command.operation) {
        denials::prune(transaction)?;
        done.announce |= !transaction.changes.is_empty();
    }
    Ok(done)
}

fn carry_out(transaction: &mut Transaction<'_>, operation: &Operation) -> Result<Done, Error> {
    match operation {
        Operation::Initialize { cluster, node, administrator, ticket_keys } => {
            nodes::initialize(transaction, cluster, node, administrator, ticket_keys)
        }
        Operation::CreateTenant { name } => tenants::create_tenant(transaction, name),
        Operation::CreateAuthority { authority } => tenants::create_authority(transaction, authority),
        Operation::CreateDevice { tenant, name, labels } => {
            tenants::create_device(transaction, tenant, name, labels)
        }
        Operation::AddCertificate { certificate } => certificates::add(transaction, certificate),
        Operation::Transition { selector, transition, comment } => {
            transitions::change(transaction, selector, *transition, comment)
        }
        Operation::SetSetting { key, value, before } => {
            settings::set(transaction, key, value.as_deref(), before.as_deref())
        }
        Operation::WithholdPayloads { before } => settings::withhold_payloads(transaction, before.as_deref()),
        Operation::RecordUsage { used, time } => usage::record(transaction, used, *time),
        Operation::CreateJoinToken { token } => nodes::create_token(transaction, token),
        Operation::JoinNode { token, node } => nodes::join(transaction, token, node),
        Operation::RemoveNode { node } => nodes::remove(transaction, *node),
        Operation::AddAdministrator { administrator } => administrators::add(transaction, administrator),
        Operation::RemoveAdministrator { name } => administrators::remove(transaction, name),
        Operation::AddAdministratorWithin { administrator } => {
            administrators::add_within(transaction, administrator)
        }
        Operation::RemoveAdministratorWithin { tenant, name } => {
            administrators::remove_within(transaction, tenant.as_ref(), name)
        }
        Operation::RotateTicketKeys { keys } => settings::rotate_ticket_keys(transaction, keys),
        Operation::RecordRefusal { subject, code, detail, .. } => {
            let (subject, outcome, detail) = (subject.clone(), code.clone(), detail.clone());
            transaction.entries.push(Draft { subject, outcome, detail, ..Draft::default() });
            Ok(Done::default())
        }
        Operation::SetPassword { password } => passwords::set(transaction, password),
        Operation::LinkCertificates { tenant, authority, certificates } => {
            links::link(transaction, tenant, authority, certificates)
        }
        Operation::SetNodeAddress { node, address } => {
            nodes::set_address(transaction, *node, address.as_deref())
        }
        Operation::AddToken { token } => tokens::add(transaction, token),
        Operation::ApplyPolicy { tenant, policy, attachment, beside } => {
            policies::apply(transaction, tenant, policy, attachment.as_ref(), beside.as_ref())
        }
        Operation::SetAttachment { tenant, policy, attachment, attached } => {
            policies::set_attachment(transaction, tenant, policy, attachment, *attached)
        }
        Operation::SetTopicMap { tenant, map, set } => {
            policies::set_topic_map(transaction, tenant, map, *set)
        }
        Operation::DeletePolicy { tenant, policy } => policies::delete(transaction, tenant, policy),
        Operation::SetFirstUse { tenant, authority, first_use } => {
            first_use::set(transaction, tenant, authority, first_use.as_ref())
        }
        Operation::FoundMessages { replica } => nodes::found_messages(transaction, *replica),
        Operation::Resize { replicas } => nodes::resize(transaction, replicas),
        Operation::SetDrain { node, duration_ms: Some(duration_ms) } => {
            drain::drain(transaction, node, *duration_ms)
        }
        Operation::SetDrain { node, duration_ms: None } => drain::undrain(transaction, node),
        Operation::Rebalance { share, duration_ms } => drain::rebalance(transaction, *share, *duration_ms),
        Operation::Restore { node, replicas, ticket_keys, revision, time } => {
            restore::restore(transaction, node, replicas, ticket_keys, (*revision, *time))
        }
        Operation::Recall { certificate } => restore::recall(transaction, certificate),
        Operation::NoteReplay { until, is_complete } => restore::note(transaction, *until, *is_complete),
        Operation::SignIn { step } => sign_ins::step(transaction, step),
        Operation::KeepFences { fences, until } => kept_fences::keep(transaction, fences, *until),
        Operation::UseFeature { .. } => Ok(Done::default()),
    }
}

/// Such commands prune the denied set.
fn is_about_credentials(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::AddCertificate { .. }
            | Operation::SetPassword { .. }
            | Operation::AddToken { .. }
            | Operation::Transition { .. }
    )
}

/// What holds for every command.
fn check(transaction: &Transaction<'_>, command: &Command) -> Result<(), Error> {
    if command.version == 0 || command.version > COMMAND_VERSION {
        let remedy = format!("this replica knows versions 1 to {COMMAND_VERSION}; upgrade it");
        return Err(Refusal::invalid("command version", &command.version, remedy).into());
    }
    if command.actor.len() > ACTOR_BYTES_MAX {
        let remedy = format!("give at most {ACTOR_BYTES_MAX} bytes");
        return Err(Refusal::invalid("actor", &command.actor, remedy).into());
    }
    let initializes = matches!(command.operation, Operation::Initialize { .. });
    if !initializes && !transaction.exists(&keys::cluster())? {
        return Err(
            Refusal::precondition("the cluster", "is not initialized", "start its first replica").into()
        );
    }
    Ok(())
}

fn finish(mut transaction: Transaction<'_>, command: &Command, done: &Done) -> Result<Applied, ReadError> {
    put_in_use(&mut transaction, command)?;
    audit_entries::append(&mut transaction, command)?;
    let event = done.announce.then(|| Event {
        revision: transaction.revision,
        time: command.time,
        actor: command.actor.clone(),
        action: command.operation.action().to_owned(),
        changes: std::mem::take(&mut transaction.changes),
    });
    let Done { changed, unchanged, node, certificate, token, .. } = *done;
    let (revision, time) = (transaction.revision, transaction.time);
    let outcome = Outcome { revision, changed, unchanged, node, certificate, time, token };
    if let Some(once) = &command.once {
        once::keep(&mut transaction, once, outcome)?;
    }
    Ok(Applied { writes: transaction.into_writes(), result: Ok(outcome), event })
}

/// Starts over with nothing but the audit entry.
fn refuse(
    reader: &dyn Reader,
    revision: Revision,
    command: &Command,
    refusal: Refusal,
) -> Result<Applied, ReadError> {
    let mut transaction = Transaction::new(reader, revision, command.time);
    transaction.entries.push(Draft {
        subject: command.operation.subject(),
        detail: refusal.to_string(),
        outcome: refusal.code().to_owned(),
        ..Draft::default()
    });
    put_in_use(&mut transaction, command)?;
    audit_entries::append(&mut transaction, command)?;
    Ok(Applied { writes: transaction.into_writes(), result: Err(refusal), event: None })
}

/// Notes the features that a command needs. Of a refused one too: a replica without them would leave out its audit entry.
fn put_in_use(transaction: &mut Transaction<'_>, command: &Command) -> Result<(), ReadError> {
    for feature in command.features() {
        let key = keys::feature(feature.name());
        if !transaction.exists(&key)? {
            let revision = transaction.revision;
            transaction.put(key, &revision);
        }
    }
    Ok(())
}

/// Refuses a text or byte string that is too long.
fn check_length(field: &str, length: usize, most: usize) -> Result<(), Refusal> {
    if length > most {
        return Err(Refusal::invalid(
            field,
            &format!("{length} bytes"),
            format!("give at most {most} bytes"),
        ));
    }
    Ok(())
}

/// Refuses one more of something than there may be.
fn check_limit(name: &str, there_are: u64, limit: u64, remedy: &str) -> Result<(), Refusal> {
    if there_are >= limit { Err(Refusal::limit(name, limit, remedy)) } else { Ok(()) }
}
