//! Applying a command: the one place where the state changes.
//!
//! [`apply`] is a pure function of the rows, the revision and the command, so all replicas produce the same
//! rows. It reads no clock: the command carries the proposer's time. One call yields the rows, the audit
//! entries and the event. A refusal changes no state, but is audited. A retry of a completed request writes
//! nothing.
//!
//! The wording of refusals and audit entries in these modules is frozen. It enters the hash-chained audit
//! log, which must be identical on replicas of different releases.
//!
//! Each command that concerns credentials also prunes a few denials of credentials that expired at least
//! [`DENIED_AFTER_EXPIRY_MS`] earlier, together with the rows of the deleted certificates among them.
//!
//! [`DENIED_AFTER_EXPIRY_MS`]: revoq_credentials::limits::DENIED_AFTER_EXPIRY_MS

mod audit_retention;
mod batch;
mod key_rotation;

use revoq_credentials::{Event, Outcome, Refusal, Revision, Transition};
use revoq_rows::{ReadError, Reader, Write};

use crate::admission::device_quota;
use crate::cluster::apply::{
    administrators, authority, drain, idempotency, kept_fences, node_fences, nodes, settings, sign_ins,
};
use crate::command::audit_entries::record_refusal;
use crate::command::{COMMAND_VERSION, Command, Operation, audit_entries};
use crate::error::Error;
use crate::formats::apply::{format_4, recall, repair, settings as released_settings};
use crate::formats::format_4::unknown_issuers;
use crate::lifecycle::authorities::{first_use, links, subordinates};
use crate::lifecycle::certificates::{expiry, renewals, usage};
use crate::lifecycle::logins::{jwt, passwords, tokens};
use crate::lifecycle::revocation::{
    compromised, crl_discovery, crls, denials, publication, serials, suspensions, transitions, undo,
};
use crate::limits::{ACTOR_BYTES_MAX, PRUNE_MAX};
use crate::recovery::apply::{lost_certificates, restore};
use crate::tenants::apply::labels;
use crate::transaction::{AuditEntryDraft, CommandTransaction, OperationResult, RevisionTime};
use crate::{cluster, keys, lifecycle, policies, recovery, sso, tenants, webhooks};
pub use batch::BatchDryRun;

/// The effects of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedCommand {
    /// The rows to write, in one batch, in key order.
    pub writes: Vec<Write>,
    /// The response to the caller.
    pub result: Result<Outcome, Refusal>,
    /// The event for broker nodes and other watchers.
    pub event: Option<Event>,
}

/// Applies a command. The caller must commit the writes before it applies a higher revision. An error means
/// that reading the store failed, and nothing was applied.
pub fn apply(
    reader: &dyn Reader,
    revision: Revision,
    command: &Command,
) -> Result<AppliedCommand, ReadError> {
    match attempt(reader, revision, command) {
        Ok(applied) => Ok(applied),
        Err(Error::Read(error)) => Err(error),
        Err(Error::Refused(refusal)) => refuse(reader, revision, command, refusal),
    }
}

fn attempt(reader: &dyn Reader, revision: Revision, command: &Command) -> Result<AppliedCommand, Error> {
    if let Some(once) = &command.idempotency
        && let Some(outcome) = cluster::query::stored_outcome(reader, once, command.time)?
    {
        return Ok(AppliedCommand { writes: Vec::new(), result: Ok(outcome), event: None });
    }
    let mut transaction = CommandTransaction::new(reader, revision, command.time);
    transaction.effective_time = command.original_time.unwrap_or(command.time);
    let run = command.run.map(|run| (run, command.operation.target().tenant.unwrap_or_default()));
    transaction.is_declared = run.is_some();
    transaction.condition = command.condition;
    if let Some((run, tenant)) = &run {
        run.refusal(&transaction, tenant)?.map_or(Ok(()), Err)?;
    }
    let done = perform(&mut transaction, command)?;
    if let Some((run, tenant)) = &run {
        policies::runs::store(&mut transaction, tenant, Some(run.id));
    }
    Ok(finish(transaction, command, &done)?)
}

fn perform(transaction: &mut CommandTransaction<'_>, command: &Command) -> Result<OperationResult, Error> {
    check(transaction, command)?;
    mark_features_in_use(transaction, command)?;
    if let Some(once) = &command.idempotency {
        idempotency::make_room(transaction, once)?;
    }
    if matches!(
        command.operation,
        Operation::AddAdministrator { .. } | Operation::AddAdministratorWithin { .. }
    ) {
        lifecycle::administrators::make_room(transaction)?;
    }
    let mut done = match &command.operation {
        Operation::Batch { tenant, operations, part_of } => {
            transaction.part_of = *part_of;
            let done = batch::apply(transaction, command, operations)?;
            if let Some(id) = part_of {
                suspensions::note_part(transaction, tenant, *id, &done)?;
            }
            done
        }
        operation => run(transaction, operation)?,
    };
    if is_about_credentials(&command.operation) {
        denials::prune(transaction, PRUNE_MAX)?;
        done.announce |= !transaction.changes.is_empty();
    }
    Ok(done)
}

/// Applies one operation, alone or in a batch.
fn run(transaction: &mut CommandTransaction<'_>, operation: &Operation) -> Result<OperationResult, Error> {
    let mut done = dispatch(transaction, operation)?;
    let with_same_key = compromised::revoke_certificates(transaction)?;
    done.changed += with_same_key;
    done.announce |= with_same_key > 0;
    if let Some(tenant) = transaction.grown_tenant.take()
        && let Some(refusal) = device_quota::refusal(transaction, &tenant, 0)?
    {
        return Err(refusal.into());
    }
    Ok(done)
}

fn dispatch(txn: &mut CommandTransaction<'_>, operation: &Operation) -> Result<OperationResult, Error> {
    use Operation::*;
    match operation {
        CreateTenant { name } => tenants::apply::create_tenant(txn, name),
        CreateTenantWithPolicies { name, policies } => {
            lifecycle::defaults::create_tenant(txn, name, policies)
        }
        AdoptDefaults { initial, open } => lifecycle::defaults::adopt(txn, initial, open),
        IndexKeys {} => compromised::build_index(txn),
        CreateAuthority { authority } => lifecycle::authorities::create_authority(txn, authority),
        CreateDevice { tenant, name, labels } => tenants::apply::create_device(txn, tenant, name, labels),
        SetLabels { tenant, name, set, remove } => labels::set(txn, tenant, name, set, remove),
        AddCertificate { certificate } => lifecycle::certificates::add(txn, certificate),
        Transition { .. } | TransitionRange { .. } | UndoSuspension { .. } => dispatch_state(txn, operation),
        ChangeSetting(change) => match change.released_operation() {
            Some(released) => released_settings::dispatch(txn, &released),
            None => settings::store(txn, change),
        },
        SetSetting { .. }
        | SetQuota { .. }
        | WithholdPayloads { .. }
        | SetTopicToken { .. }
        | SetControlSetting(_)
        | SetSwitch(_)
        | SetTenantMessageAccess(_)
        | SetEvents(_) => released_settings::dispatch(txn, operation),
        SetCrlDiscovery { tenant, enabled } => crl_discovery::set(txn, tenant, *enabled),
        RecordUsage { used, time } => usage::record(txn, used, *time),
        CreateJoinToken { .. } | JoinNode { .. } | RemoveNode { .. } => dispatch_node(txn, operation),
        FenceNode { .. } | SetNodeAddress { .. } | Resize { .. } => dispatch_node(txn, operation),
        Initialize { .. } | SetDrain { .. } | Rebalance { .. } => dispatch_node(txn, operation),
        AddAdministrator { administrator } => administrators::add(txn, administrator),
        RemoveAdministrator { name } => administrators::remove(txn, name),
        AddAdministratorWithin { administrator } => administrators::add_within(txn, administrator),
        RemoveAdministratorWithin { tenant, name } => administrators::remove_in(txn, tenant.as_ref(), name),
        RotateTicketKeys { keys, replaces } => settings::replace_ticket_keys(txn, keys, *replaces),
        RotateKey { step } => key_rotation::step(txn, step),
        ClusterAuthority(step) => authority::step(txn, step),
        RecordRefusal { subject, code, detail, .. } => Ok(record_refusal(txn, subject, code, detail)),
        SetPassword { password } => passwords::set(txn, password),
        LinkCertificates { tenant, authority, certificates: ids } => links::link(txn, tenant, authority, ids),
        AddToken { token } => tokens::add(txn, token),
        ApplyPolicy { .. } | SetAttachment { .. } | SetTopicMap { .. } | DeletePolicy { .. } => {
            dispatch_policy(txn, operation)
        }
        ConfirmIssuers { tenant, authority } => unknown_issuers::confirm(txn, tenant, authority),
        SetFirstUse { tenant, authority: ca, first_use: to } => first_use::set(txn, tenant, ca, to.as_ref()),
        FoundMessages { replica } => nodes::bootstrap_message_log(txn, *replica),
        Restore { .. } | Recall { .. } | RestoreCertificate { .. } | NoteReplay { .. } => {
            dispatch_restore(txn, operation)
        }
        RecordCertificate { certificate } => lost_certificates::record(txn, certificate),
        Recovery(step) => recovery::apply::step(txn, step),
        SignIn { step } => sign_ins::step(txn, step),
        Sso(step) => sso::apply::step(txn, step),
        KeepFences { fences, until } => kept_fences::store(txn, fences, *until),
        Repair {} => repair::step(txn),
        MigrateToFormat4 { has_unknown_brokers } => format_4::step(txn, *has_unknown_brokers),
        Crl { tenant, source, step } => crls::step(txn, tenant, source, step),
        Jwt { tenant, issuer, step } => jwt::step(txn, tenant, issuer, step),
        Subordinate(_) | ExternalKey(_) | NoteUnrecorded(_) => dispatch_issuer(txn, operation),
        Webhook(operation) => webhooks::apply::apply(txn, operation),
        Bridge(operation) => lifecycle::bridges::apply(txn, operation),
        PublishCrl(new) => publication::add_edition(txn, new),
        Renewal { command } => renewals::apply(txn, command),
        Expiry(command) => expiry::apply(txn, command),
        PruneAudit { until } => audit_retention::prune(txn, *until),
        Batch { .. } => Err(batch::nested()),
        RevokeUnseenSerial { serial, comment } => serials::revoke_unseen(txn, serial, comment),
        FinishLinking { tenant, authority, scanned } => links::finish(txn, tenant, authority, *scanned),
        RevokeSerial { serial, comment } => serials::revoke(txn, serial, comment),
        UseFeature { .. } => Ok(OperationResult::default()),
    }
}

fn dispatch_issuer(
    txn: &mut CommandTransaction<'_>,
    operation: &Operation,
) -> Result<OperationResult, Error> {
    use Operation::*;
    match operation {
        Subordinate(step) => subordinates::apply(txn, step),
        ExternalKey(step) => lifecycle::authorities::external_keys::apply(txn, step),
        NoteUnrecorded(found) => lifecycle::authorities::unrecorded::note(txn, found),
        _ => unreachable!("`dispatch` passes only the operations above"),
    }
}

fn dispatch_state(txn: &mut CommandTransaction<'_>, operation: &Operation) -> Result<OperationResult, Error> {
    use Operation::*;
    match operation {
        Transition { selector, transition: to, comment } => transitions::change(txn, selector, *to, comment),
        TransitionRange { selector, range, transition: to, comment } => {
            transitions::change_range(txn, selector, range, *to, comment)
        }
        UndoSuspension { tenant, target, change, comment } => {
            undo::apply(txn, tenant, target, *change, comment)
        }
        _ => unreachable!("`dispatch` passes only the operations above"),
    }
}

fn dispatch_node(txn: &mut CommandTransaction<'_>, operation: &Operation) -> Result<OperationResult, Error> {
    use Operation::*;
    match operation {
        Initialize { cluster, node, administrator, ticket_keys } => {
            nodes::initialize(txn, cluster, node, administrator, ticket_keys)
        }
        CreateJoinToken { token } => nodes::create_token(txn, token),
        JoinNode { token, node } => nodes::join(txn, token, node),
        RemoveNode { node } => nodes::remove(txn, *node),
        FenceNode { node, step } => node_fences::step(txn, *node, step),
        SetNodeAddress { node, address } => nodes::set_address(txn, *node, address.as_deref()),
        Resize { replicas } => nodes::resize(txn, replicas),
        SetDrain { node, duration_ms } => drain::set(txn, node, *duration_ms),
        Rebalance { share, duration_ms } => drain::rebalance(txn, *share, *duration_ms),
        _ => unreachable!("`dispatch` passes only the operations above"),
    }
}

fn dispatch_policy(
    txn: &mut CommandTransaction<'_>,
    operation: &Operation,
) -> Result<OperationResult, Error> {
    use Operation::*;
    let attached = match operation {
        ApplyPolicy { tenant, policy, attachment: Some(_), .. } => Some((tenant, &policy.name)),
        SetAttachment { tenant, policy, attached: true, .. } => Some((tenant, policy)),
        _ => None,
    };
    if let (ApplyPolicy { tenant, policy, .. }, Some(_)) = (operation, txn.condition) {
        let stored = policies::query::policy(txn, tenant, &policy.name)?;
        txn.check_condition(|| policies::query::policy_digest(stored.as_ref()))?;
    }
    let yielding =
        attached.map(|(tenant, name)| policies::allow_all::yielding_to(txn, tenant, name)).transpose()?;
    let mut done = match operation {
        ApplyPolicy { tenant, policy, attachment, beside } => {
            policies::apply::apply(txn, tenant, policy, attachment.as_ref(), beside.as_ref())
        }
        SetAttachment { tenant, policy, attachment, attached } => {
            policies::apply::set_attachment(txn, tenant, policy, attachment, *attached)
        }
        SetTopicMap { tenant, map, set } => policies::apply::set_topic_map(txn, tenant, map, *set),
        DeletePolicy { tenant, policy } => policies::apply::delete(txn, tenant, policy),
        _ => unreachable!("`dispatch` passes only the operations above"),
    }?;
    if let Some(((tenant, name), yielding)) = attached.zip(yielding)
        && policies::allow_all::detach(txn, tenant, &yielding, name)?
    {
        done = OperationResult::one();
    }
    if let Some(tenant) = operation.target().tenant.filter(|_| done.changed > 0) {
        policies::runs::note_change(txn, &tenant)?;
    }
    Ok(done)
}

fn dispatch_restore(
    txn: &mut CommandTransaction<'_>,
    operation: &Operation,
) -> Result<OperationResult, Error> {
    use Operation::*;
    match operation {
        Restore { node, replicas, ticket_keys, revision, time, archive } => {
            let backup = RevisionTime { revision: *revision, time: *time };
            restore::restore(txn, node, replicas, ticket_keys, backup, *archive)
        }
        Recall { certificate } => recall::certificate(txn, certificate),
        RestoreCertificate { certificate, issued } => recall::from_record(txn, certificate, *issued),
        NoteReplay { until, is_complete, progress } => restore::advance(txn, *until, *is_complete, *progress),
        _ => unreachable!("`dispatch` passes only the operations above"),
    }
}

/// Whether an operation concerns credentials, and so prunes the denied set.
fn is_about_credentials(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::AddCertificate { .. }
            | Operation::SetPassword { .. }
            | Operation::AddToken { .. }
            | Operation::Jwt { .. }
            | Operation::Transition { .. }
    )
}

/// The checks common to all commands.
fn check(transaction: &CommandTransaction<'_>, command: &Command) -> Result<(), Error> {
    if command.version == 0 || command.version > COMMAND_VERSION {
        let remedy = format!("this replica knows versions 1 to {COMMAND_VERSION}; upgrade it");
        return Err(Refusal::invalid("command version", &command.version, remedy).into());
    }
    if command.actor.len() > ACTOR_BYTES_MAX {
        let remedy = format!("give at most {ACTOR_BYTES_MAX} bytes");
        return Err(Refusal::invalid("actor", &command.actor, remedy).into());
    }
    let initializes = matches!(command.operation, Operation::Initialize { .. });
    if !initializes && !transaction.exists(&cluster::keys::cluster())? {
        return Err(
            Refusal::precondition("the cluster", "is not initialized", "start its first replica").into()
        );
    }
    Ok(())
}

fn finish(
    mut transaction: CommandTransaction<'_>,
    command: &Command,
    done: &OperationResult,
) -> Result<AppliedCommand, ReadError> {
    audit_entries::append(&mut transaction, command)?;
    publication::record_changes(&mut transaction)?;
    debug_assert!(transaction.entries.is_empty(), "every audit entry is written");
    let event = done.announce.then(|| Event {
        revision: transaction.revision,
        time: command.time,
        actor: command.actor.clone(),
        action: command.operation.action().to_owned(),
        changes: std::mem::take(&mut transaction.changes),
    });
    let OperationResult { changed, unchanged, node, certificate, token, .. } = *done;
    let revision = transaction.revision;
    let time = transaction.time;
    let outcome = Outcome { revision, changed, unchanged, node, certificate, time, token };
    if let Some(once) = &command.idempotency {
        idempotency::store_outcome(&mut transaction, once, outcome)?;
    }
    Ok(AppliedCommand { writes: transaction.into_writes(), result: Ok(outcome), event })
}

/// Keeps a later undo from lifting a suspension that this refused operation has repeated.
fn note_repeat(
    transaction: &mut CommandTransaction<'_>,
    operation: &Operation,
    refusal: &Refusal,
) -> Result<(), ReadError> {
    match (operation, refusal) {
        (
            Operation::Transition { selector, transition: Transition::Suspend, .. },
            Refusal::Illegal { .. },
        ) => suspensions::note_refused(transaction, selector),
        _ => Ok(()),
    }
}

/// Records a refusal, in a new transaction.
fn refuse(
    reader: &dyn Reader,
    revision: Revision,
    command: &Command,
    refusal: Refusal,
) -> Result<AppliedCommand, ReadError> {
    let mut transaction = CommandTransaction::new(reader, revision, command.time);
    transaction.entries.push(AuditEntryDraft {
        subject: command.operation.subject(),
        detail: refusal.to_string(),
        outcome: refusal.code().to_owned(),
        ..AuditEntryDraft::default()
    });
    note_repeat(&mut transaction, &command.operation, &refusal)?;
    mark_features_in_use(&mut transaction, command)?;
    audit_entries::append(&mut transaction, command)?;
    Ok(AppliedCommand { writes: transaction.into_writes(), result: Err(refusal), event: None })
}

/// Records the features that a command needs, even if it is refused: a replica without them would omit its
/// audit entry.
fn mark_features_in_use(
    transaction: &mut CommandTransaction<'_>,
    command: &Command,
) -> Result<(), ReadError> {
    for feature in command.features() {
        let key = keys::feature(feature.name());
        if !transaction.exists(&key)? {
            let revision = transaction.revision;
            transaction.put(key, &revision);
        }
    }
    Ok(())
}
