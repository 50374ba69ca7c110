//! Warnings for operators, each with its remedy.

use revoq_credentials::limits::MESH_NODES_MAX;
use revoq_credentials::x509::CertificateSummary;
use revoq_credentials::{
    AnonymousClientPolicy, AuthorityView, ClientCertificateMode, DeviceCredential, Drained, Millis, Selector,
    Settings, State, TenantName, Transition,
};
use revoq_proto::v1;
use revoq_replica::diagnostics::unrecorded;
use revoq_rows::{ReadError, Reader};
use revoq_state::query::{self, SelectorMatches};
use revoq_state::{Operation, plan};

/// The maximum number of tenants, authorities or drained nodes that the warnings name.
const NAMES_MAX: usize = 3;

/// Formats the first few items, followed by the number of remaining ones.
pub(crate) fn format_truncated_list(items: impl ExactSizeIterator<Item = impl ToString>) -> String {
    const LISTED_MAX: usize = 10;
    let more = items.len().saturating_sub(LISTED_MAX);
    let listed = items.take(LISTED_MAX).map(|item| item.to_string()).collect::<Vec<_>>().join(", ");
    if more == 0 { listed } else { format!("{listed} and {more} more") }
}

/// Returns the first few warnings, and one that counts the rest.
pub(crate) fn first_few(warnings: impl Iterator<Item = String>, rest: &str) -> Vec<String> {
    let mut warnings: Vec<_> = warnings.collect();
    if warnings.len() > NAMES_MAX {
        let more = warnings.split_off(NAMES_MAX).len();
        warnings.push(format!("{more} more {rest}"));
    }
    warnings
}

/// Warns about the authorities whose key was used outside the cluster.
pub(super) fn of_stolen_keys(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
) -> Result<Vec<String>, ReadError> {
    let mut found = unrecorded::current(reader, scope)?;
    found.dedup_by(|a, b| a.tenant == b.tenant && a.authority == b.authority);
    let each = found.iter().map(|found| {
        format!(
            "the key of authority {}/{} may be stolen, because a client connected with a certificate that this cluster \
             did not issue: see `revoqctl device findings`",
            found.tenant, found.authority
        )
    });
    Ok(first_few(each, "authorities may have a stolen key"))
}

/// Warns about an authority that is trusted although it may not sign certificates. Rejecting it now would
/// lock its devices out.
pub(crate) fn of_key_usage(authority: &AuthorityView) -> Option<String> {
    let is_lacking =
        authority.state != State::Deleted && !CertificateSummary::of(&authority.der)?.may_sign_certificates;
    is_lacking.then(|| {
        format!(
            "the key usage of authority {}/{} lacks keyCertSign, so other software rejects its certificates, and \
             first use needs --accept-defect no-key-cert-sign: have it reissued with keyCertSign, and trust the new \
             certificate",
            authority.tenant, authority.name
        )
    })
}

/// The warning for a denial by time, if cluster time was once ahead.
pub(crate) fn of_future_date(
    reader: &dyn Reader,
    operation: &Operation,
    now: Millis,
) -> Result<Option<String>, ReadError> {
    let Operation::Transition { selector, transition, .. } = operation else { return Ok(None) };
    let date =
        query::future_dates::beyond(reader, selector, now)?.filter(|_| *transition != Transition::Reactivate);
    Ok(date.map(|date| {
        let subject = date.certificate.map_or("a recovery".to_owned(), |id| format!("certificate {id}"));
        format!(
            "this may miss certificates from a period in which cluster time was ahead: {subject} is dated {}. \
             Repeat it with a cutoff after that date",
            date.time
        )
    }))
}

/// Lists the denials of CAs that the migration to format 4 did not apply to renewed certificates.
pub(super) fn of_spared_successors(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
) -> Result<Option<String>, ReadError> {
    let spared = query::lineages::spared_by_upgrade(reader, scope)?;
    Ok((!spared.is_empty()).then(|| {
        format!(
            "these were denied before the upgrade to 0.4.0, and the renewed certificates that descend from them \
             are still accepted: {}. Revoke each CA again, with `--reason superseded` to keep those \
             certificates, or with another reason to cut them. A suspension can be repeated instead",
            format_truncated_list(spared.iter().map(|(subject, count)| format!("{subject} ({count})")))
        )
    }))
}

/// The warning for a transition by label or time that has succeeded without a match, as it can after a recovery.
pub(crate) fn of_empty_selection(operation: &Operation) -> Option<String> {
    let Operation::Transition {
        selector: selector @ (Selector::Label { .. } | Selector::IssuedBefore { .. }),
        ..
    } = operation
    else {
        return None;
    };
    Some(format!(
        "the selection ({selector}) matches no credential, so check it: the change applies only to certificates that \
         a recovery may have lost"
    ))
}

/// Returns the warnings about the authorities and certificates of one tenant, or of all tenants.
pub(super) fn of_certificates(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
) -> Result<Vec<String>, ReadError> {
    let mut authorities = query::all_authorities(reader)?;
    authorities.retain(|authority| !authority.signs && scope.is_none_or(|scope| authority.tenant == *scope));
    let mut warnings = first_few(authorities.iter().filter_map(of_key_usage), "authorities lack keyCertSign");
    let incomplete = plan::incomplete_certificates(reader, scope)?;
    if !incomplete.is_empty() {
        let devices =
            format_truncated_list(incomplete.iter().map(|one| format!("{}/{}", one.tenant, one.device)));
        warnings.push(format!(
            "the certificates of devices {devices} were restored without their contents, and are suspended \
             whenever a denial may affect them: to fix this, run `revoqctl certificate register DEVICE FILE` \
             for each"
        ));
    }
    Ok(warnings)
}

/// Warns if the settings accept unauthenticated clients.
pub(crate) fn of_settings(settings: &Settings) -> Vec<String> {
    let client_certificate = settings.client_certificate;
    let open = match (client_certificate, settings.anonymous) {
        (ClientCertificateMode::Required, _) | (_, AnonymousClientPolicy::Refuse) => return Vec::new(),
        (_, AnonymousClientPolicy::Allow) => "clients without credentials are accepted",
        (_, AnonymousClientPolicy::Unchecked) => {
            "clients without a certificate are accepted, and CONNECT usernames and passwords are not checked"
        }
    };
    vec![format!(
        "client_certificate is {client_certificate}, so {open}: to require credentials, run \
         `revoqctl setting set anonymous refuse`"
    )]
}

/// Warns that the reactivation of a certificate or device does not lift a CRL's hold.
pub(crate) fn of_hold(reader: &dyn Reader, operation: &Operation) -> Result<Option<String>, ReadError> {
    let Operation::Transition { selector, transition: Transition::Reactivate, .. } = operation else {
        return Ok(None);
    };
    if matches!(selector, Selector::Label { .. } | Selector::IssuedBefore { .. }) {
        return Ok(None);
    }
    // The transition reports a wrong selector.
    let Ok(SelectorMatches::Credentials { credentials, .. }) = query::select(reader, selector) else {
        return Ok(None);
    };
    for credential in credentials {
        let DeviceCredential::Certificate(certificate) = credential else { continue };
        if let Some((id, status)) = query::renewals::denied_predecessor(reader, &certificate.id)?
            && status.reason.is_none()
        {
            return Ok(Some(format!(
                "certificate {} stays suspended with its predecessor: run `revoqctl certificate reactivate {id}`",
                certificate.id
            )));
        }
        if let Some(hold) =
            query::crls::listings(reader, &certificate.id)?.first().filter(|one| one.is_hold())
        {
            return Ok(Some(format!(
                "revocation list {}/{} keeps certificate {} on hold: have its CA lift the hold",
                certificate.tenant, hold.source, certificate.id
            )));
        }
    }
    Ok(None)
}

/// Warns if no attached policy allows `connect`.
pub(crate) fn of_policies(reader: &dyn Reader, tenant: &TenantName) -> Result<Option<String>, ReadError> {
    Ok((!query::is_connect_allowed(reader, tenant)?).then(|| {
        format!(
            "no policy in force in tenant {tenant} allows `connect`, so every client is refused; attach one with the \
             line `allow connect`"
        )
    }))
}

/// Warns about the first few drained broker nodes that are not running. When they return, it would not be
/// obvious why they serve no clients.
pub(super) fn of_drained(reader: &dyn Reader) -> Result<Vec<String>, ReadError> {
    let drained = query::drained(reader)?;
    let nodes = if drained.is_empty() { Vec::new() } else { query::nodes(reader)? };
    let gone = drained.into_iter().filter(|drained| !nodes.iter().any(|node| node.name == drained.name));
    let text = |Drained { name, .. }| {
        format!(
            "{name} is drained and not running; it will accept no clients when it starts: to return it to \
             service, run `revoqctl node undrain {name}`"
        )
    };
    Ok(first_few(gone.map(text), "broker nodes are drained and not running"))
}

/// Warns about running broker nodes for which the mesh has no room.
pub(super) fn of_full_mesh(brokers: &[v1::NodeStatus]) -> Option<String> {
    let (mut outside, members): (Vec<_>, Vec<_>) = brokers.iter().partition(|node| node.address.is_empty());
    outside.extend(members.get(MESH_NODES_MAX..)?);
    outside.retain(|node| node.status == "fresh");
    (!outside.is_empty()).then(|| {
        format!(
            "the limit mesh_nodes_max of {MESH_NODES_MAX} broker nodes is reached, so the mesh has no room for \
             {}: run fewer, larger broker nodes",
            format_truncated_list(outside.iter().map(|node| &node.name))
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_beyond_the_first_few_are_counted() {
        let of = |count: u32| first_few((0..count).map(|number| number.to_string()), "nodes");
        assert_eq!(of(3), ["0", "1", "2"]);
        assert_eq!(of(5), ["0", "1", "2", "2 more nodes"]);
    }

    #[test]
    fn nodes_outside_a_full_mesh_are_named() {
        let warning = |members: usize, all: usize| {
            let node = |number| v1::NodeStatus {
                name: format!("b{number}"),
                address: if number <= members { "host:1".to_owned() } else { String::new() },
                status: "fresh".to_owned(),
                ..Default::default()
            };
            of_full_mesh(&(1..=all).map(node).collect::<Vec<_>>())
        };
        assert_eq!([warning(0, 1_000), warning(254, 255), warning(255, 255)], [None, None, None]);
        for members in [255, 256] {
            assert!(warning(members, 256).expect("a warning").contains("no room for b256:"));
        }
    }

    #[test]
    fn settings_that_accept_unauthenticated_clients_cause_a_warning() {
        let of = |client_certificate, anonymous| {
            of_settings(&Settings { client_certificate, anonymous, ..Settings::default() })
                .pop()
                .unwrap_or_default()
        };
        assert_eq!(of(ClientCertificateMode::Required, AnonymousClientPolicy::Unchecked), "");
        assert_eq!(of(ClientCertificateMode::Off, AnonymousClientPolicy::Refuse), "");
        assert!(
            of(ClientCertificateMode::Off, AnonymousClientPolicy::Allow)
                .contains("client_certificate is off")
        );
        assert!(
            of(ClientCertificateMode::Optional, AnonymousClientPolicy::Unchecked).contains("not checked")
        );
    }
}
