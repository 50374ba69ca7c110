//! The devices and passwords of backends.
//!
//! A fleet has passwords too, so a label tells them apart: `service`, which the built-in policies use, or else one
//! that a declaration adds.

use std::collections::BTreeSet;

use revoq_api::view::plural;
use revoq_credentials::policy::built_in::{DECLARED_LABEL, SERVICE_LABEL};
use revoq_credentials::settings::table::REVOCATION_THRESHOLD;
use revoq_credentials::{
    DeviceName, LabelKey, Labels, Password, Selector, State, TenantName, Transition, Username, Verifier,
};
use revoq_proto::convert::parse;
use revoq_proto::convert::values::to_label;
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};
use revoq_state::{NewPassword, Operation, query};

use super::export::TenantExport;
use super::rehearsal::{Commit, Compared, Difference, Obstacle, Rehearsal, Target, check_not_denied, denial};
use crate::admin::AdminOperations;
use crate::admin::logins::passwords::check_is_no_token;

/// The comment in the audit log for a deletion.
pub(super) const REMOVAL_COMMENT: &str = "removed from the configuration file";

pub(super) fn export(export: &mut TenantExport<'_>) -> Result<(), ReadError> {
    let reader = export.reader;
    let tenant = export.tenant;
    let mut names = BTreeSet::new();
    for key in [SERVICE_LABEL, DECLARED_LABEL] {
        names.extend(query::devices_with_label_key(reader, tenant, &label_key(key))?);
    }
    let mut others = query::tenant_counts(reader, tenant)?.passwords;
    for name in names {
        let passwords = query::passwords_of_device(reader, tenant, &name)?;
        if let Some(device) = query::device(reader, tenant, &name)?.filter(|_| !passwords.is_empty()) {
            export.add(name.as_str(), describe_device(&device.labels), None);
        }
        for password in passwords {
            others = others.saturating_sub(1);
            export.add(password.username.as_str(), describe(&password), login_denial(reader, &password)?);
        }
    }
    if others > 0 {
        export.note(&format!(
            "left out {} of fleet devices; to include those of a backend, run `revoqctl device label NAME \
             {DECLARED_LABEL}=yes`",
            plural(others, "password")
        ));
    }
    Ok(())
}

pub(super) fn compare_device<'a>(
    rehearsal: &mut Rehearsal,
    target: &Target<'a>,
    declared: &v1::DeviceDeclaration,
) -> Compared<'a> {
    let tenant = target.tenant.clone();
    let name: DeviceName = parse("device", &target.name)?;
    if target.remove {
        return Err(Error::Precondition("delete a device with `revoqctl device delete`".to_owned()).into());
    }
    check_not_deleted(rehearsal, &tenant, &name)?;
    let stored = query::device(rehearsal, &tenant, &name)?.map(|device| device.labels);
    let mut labels = stored.clone().unwrap_or_default();
    if declared.is_backend {
        labels.retain(|key, _| {
            key.as_str() == DECLARED_LABEL || !(rehearsal.prune || key.as_str() == SERVICE_LABEL)
        });
        let mut omitted: BTreeSet<_> =
            labels.keys().filter(|key| key.as_str() != DECLARED_LABEL).cloned().collect();
        for label in &declared.labels {
            let key: LabelKey = parse("labels", &label.key)?;
            omitted.remove(&key);
            labels.insert(key, parse("labels", &label.value)?);
        }
        check_grant_nothing(rehearsal, &tenant, &name, &labels, &omitted)?;
        if !is_backend(&labels) {
            labels.insert(label_key(DECLARED_LABEL), "yes".parse().expect("a label value"));
        }
    }
    let before = stored.as_ref().map(describe_device);
    let after = Some(describe_device(&labels));
    rehearsal.stage(match stored {
        Some(old) if old == labels => return Ok(None),
        Some(old) => {
            let remove = old.into_keys().filter(|key| !labels.contains_key(key)).collect();
            Operation::SetLabels { tenant, name, set: labels, remove }
        }
        None => Operation::CreateDevice { tenant, name, labels },
    })?;
    if before.is_none() && !declared.is_backend {
        let text = "the device is created for an attachment; a first-use rule registers certificates for it only \
                    with `existing_devices`";
        rehearsal.warnings.push(text.to_owned());
    }
    Ok(Some(Difference::new(before, after, Commit::Staged)))
}

/// Refuses to keep an undeclared label that gives the device a right. Removing it could lift a restriction instead.
fn check_grant_nothing(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: &DeviceName,
    labels: &Labels,
    omitted: &BTreeSet<LabelKey>,
) -> Result<(), Error> {
    if omitted.is_empty() {
        return Ok(());
    }
    let policies = query::policies_of_client(reader, tenant, Some(device), labels)?;
    let granting = policies.granting_labels(device, labels);
    let Some(key) = omitted.intersection(&granting).next() else { return Ok(()) };
    Err(Error::Precondition(format!(
        "without --prune, the label {key} would keep its rights, although the file omits it; add it to `labels`, or use --prune"
    )))
}

impl AdminOperations {
    pub(super) async fn compare_login<'a>(
        &'a self,
        rehearsal: &mut Rehearsal,
        target: &Target<'a>,
        declared: v1::PasswordUpdate,
    ) -> Compared<'a> {
        let tenant = target.tenant.clone();
        let username: Username = parse("username", &target.name)?;
        let stored = query::password(rehearsal, &tenant, &username)?;
        let denial = stored.as_ref().map(|stored| login_denial(&*rehearsal, stored)).transpose()?.flatten();
        let before = stored.as_ref().map(describe);
        if target.remove {
            if stored.is_none() {
                return Ok(None);
            }
            check_not_denied(denial)?;
            let commit =
                self.rehearse_deletion(rehearsal, target, Selector::Password { tenant, username }).await?;
            return Ok(Some(Difference::new(before, None, commit)));
        }
        rehearsal.warnings.extend(denial.map(|denial| format!("{denial}, and stays so")));
        let request = declared.password.unwrap_or_default();
        let device: DeviceName = parse("device", &request.device)?;
        let repeated =
            declared.with_stored_salt.or(request.with_stored_salt).map(Verifier::try_from).transpose()?;
        let verifier = match (stored.as_ref(), request.verifier) {
            (Some(stored), given) if given.is_none() || repeated.as_ref() == Some(&stored.verifier) => {
                stored.verifier.clone()
            }
            (_, Some(given)) => Verifier::try_from(given)?,
            (_, None) => return Err(Error::Precondition("a new login needs `password`".to_owned()).into()),
        };
        let client_id = Some(request.client_id).filter(|client_id| !client_id.is_empty());
        let is_replaced = stored.as_ref().is_some_and(|stored| stored.verifier != verifier);
        if !is_replaced
            && stored.as_ref().is_some_and(|old| old.device == device && old.client_id == client_id)
        {
            return Ok(None);
        }
        check_not_deleted(rehearsal, &tenant, &device)?;
        let states =
            [query::device(rehearsal, &tenant, &device)?.map(|it| it.status), stored.map(|it| it.status)];
        if states.iter().flatten().any(|status| status.state == State::Revoked) {
            return Err(Obstacle::Withheld("the password or its device is revoked".to_owned()));
        }
        let as_token = Some(self.as_token(&username));
        let new = NewPassword {
            tenant: tenant.clone(),
            username: username.clone(),
            device,
            verifier,
            client_id,
            as_token,
        };
        check_is_no_token(rehearsal, target.permit, &new)?;
        let commit = rehearsal.propose(vec![Operation::SetPassword { password: Box::new(new) }])?;
        let after = query::password(rehearsal, &tenant, &username)?.as_ref().map(describe);
        Ok(Some(Difference {
            before,
            after,
            secrets: Vec::from_iter(is_replaced.then_some("password")),
            commit,
        }))
    }

    /// Rehearses the deletion of a password or an authority.
    pub(super) async fn rehearse_deletion<'a>(
        &'a self,
        rehearsal: &mut Rehearsal,
        target: &Target<'a>,
        selector: Selector,
    ) -> Result<Commit<'a>, Obstacle> {
        let comment = REMOVAL_COMMENT.to_owned();
        let request = v1::TransitionRequest {
            transition: v1::Transition::Delete.into(),
            selector: Some(v1::Selector::from(&selector)),
            comment: comment.clone(),
            ..Default::default()
        };
        let operation = Operation::Transition { selector, transition: Transition::Delete, comment };
        if let Some((threshold, count)) = self.threshold_and_count(target.permit, operation.clone()).await? {
            count_deletion(rehearsal, threshold, count)?;
        }
        if rehearsal.dry_run {
            let trial = v1::TransitionRequest { dry_run: true, ..request.clone() };
            let tried = Box::pin(self.transition(trial)).await;
            rehearsal
                .warnings
                .extend(tried.map_err(|error| Error::Precondition(error.message().to_owned()))?.warnings);
        }
        rehearsal.perform(&operation)?;
        Ok(Commit::Call(Box::pin(async move {
            let done = self.transition(request).await?;
            Ok(v1::ChangeResponse { revision: done.revision, warnings: done.warnings })
        })))
    }
}

/// Applies `revocation_threshold` to one deletion, and to all deletions together. An excess of the total fails the
/// whole request, because withholding only the rest would let each run delete some more.
fn count_deletion(rehearsal: &mut Rehearsal, threshold: u64, count: u64) -> Result<(), Obstacle> {
    let limit = format!("the {} of {threshold}", REVOCATION_THRESHOLD.key);
    if count > threshold {
        return Err(Obstacle::Withheld(format!(
            "this permanently affects {count} credentials, more than {limit}; use the `delete` command with --expect"
        )));
    }
    rehearsal.deleted += count;
    if rehearsal.deleted > threshold {
        let problem =
            format!("the removals together affect more credentials than {limit}; remove fewer at once");
        return Err(Error::Precondition(problem).into());
    }
    Ok(())
}

/// Whether a device was deleted, and has not been created again.
pub(super) fn was_deleted(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &DeviceName,
) -> Result<bool, ReadError> {
    Ok(query::device(reader, tenant, name)?.is_none() && query::jwt::has_identity(reader, tenant, name)?)
}

pub(super) fn check_not_deleted(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &DeviceName,
) -> Result<(), Obstacle> {
    if was_deleted(reader, tenant, name)? {
        let reason = format!("device {name} was deleted; to accept it again, run `revoqctl device create`");
        return Err(Obstacle::Withheld(reason));
    }
    Ok(())
}

fn login_denial(reader: &dyn Reader, password: &Password) -> Result<Option<String>, ReadError> {
    let device = query::device(reader, &password.tenant, &password.device)?;
    let of_device = device.and_then(|device| denial("its device", device.status.state));
    Ok(of_device.or_else(|| denial("the password", password.status.state)))
}

fn label_key(text: &str) -> LabelKey {
    text.parse().expect("a label key")
}

fn is_backend(labels: &Labels) -> bool {
    labels.keys().any(|key| [SERVICE_LABEL, DECLARED_LABEL].contains(&key.as_str()))
}

fn describe_device(labels: &Labels) -> Object {
    let own = labels.iter().filter(|(key, _)| key.as_str() != DECLARED_LABEL);
    Object::Device(v1::DeviceDeclaration {
        is_backend: is_backend(labels),
        labels: own.map(|(key, value)| to_label(key, value)).collect(),
    })
}

fn describe(password: &Password) -> Object {
    let password = v1::SetPasswordRequest {
        username: password.username.to_string(),
        device: password.device.to_string(),
        client_id: password.client_id.clone().unwrap_or_default(),
        verifier: Some(v1::Verifier::default()),
        ..Default::default()
    };
    Object::Login(v1::PasswordUpdate { password: Some(password), with_stored_salt: None })
}
