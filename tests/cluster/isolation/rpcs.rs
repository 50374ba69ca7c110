//! Every RPC in the `.proto` files.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use prost::Message;
use prost_types::FileDescriptorSet;
use rcgen::{CertificateParams, KeyPair};
use revoq_proto::v1;
use revoq_proto::v1::Transition::{Reactivate, Suspend};
use revoq_proto::v1::selector::Selector;

use super::ExpectedOutcome::{Harmless, OwnOnly, Refused};
use super::fixture::{
    ACME, ISSUER, IsolationFixture, RequestTarget, administrator, all_clients, message, selector, verifier,
};
use super::transport::grpc;
use super::{ExpectedOutcome, IsolationCase, check_coverage, check_isolation};

type RpcCase = IsolationCase<Vec<u8>>;

const UNRECORDED: v1::PublisherSelector = v1::PublisherSelector {
    device: String::new(),
    fingerprint: String::new(),
    unrecorded: true,
    jwt_issuer: String::new(),
    jti: String::new(),
};

/// Called only by nodes and by processes that know a cluster secret, never by administrators.
const INTERNAL: &[&str] = &[
    "Backups.AuditBySecret",
    "Backups.TakeBySecret",
    "Segments.TakeBySecret",
    "Enrolment.Enrol",
    "Enrolment.Issuers",
    "JwtLogin.Verify",
    "ExpiryReports.Collect",
    "ExpiryReports.Report",
    "Founding.Admit",
    "Founding.Meet",
    "Founding.Resize",
    "Inquiries.Collect",
    "Inquiries.Serve",
    "Joining.Invite",
    "NodeRenewal.Confirm",
    "NodeRenewal.Issuers",
    "NodeRenewal.Renew",
    "Lookups.Find",
    "PeerResponses.Find",
    "Lookups.RecordUsage",
    "Lookups.Register",
    "Lookups.VerifyJwts",
    "LoadReports.Collect",
    "LoadReports.Report",
    "Notices.Next",
    "Mesh.Link",
    "MessageReads.Read",
    "Messages.Pages",
    "Messages.Resume",
    "Messages.Retained",
    "Messages.Serve",
    "Messages.Statistics",
    "Node.IssueServerCertificate",
    "Node.Join",
    "Node.Leave",
    "Node.ReportExit",
    "Node.Watch",
    "Recovery.Report",
    "Tunnels.Offer",
    "Peer.Brokers",
    "Peer.Clock",
    "Peer.Disk",
    "Peer.Features",
    "Peer.Fence",
    "Peer.Liaise",
    "Peer.Progress",
    "Peer.RecoverMessages",
    "Peer.Sessions",
    "Peer.Tap",
    "PeerArchive.Find",
    "PeerArchive.Progress",
    "PeerJwks.ReportUnknownKey",
    "PeerKeys.Fetch",
    "PeerKeys.Inventory",
    "PeerKeys.Store",
    "PublishRelay.Forward",
    "PublishRelay.Serve",
    "Raft.Append",
    "Raft.Call",
    "Raft.Snapshot",
];

#[expect(clippy::needless_pass_by_value, reason = "keeps the tables short")]
fn rpc(name: &'static str, expect: ExpectedOutcome, request: impl Message) -> RpcCase {
    IsolationCase { name, expect, request: request.encode_to_vec() }
}

fn table(target: &RequestTarget<'_>, csr: &[u8]) -> Vec<RpcCase> {
    let internal = INTERNAL.iter().map(|name| rpc(name, Refused, ())).collect();
    let parts = [
        internal,
        cluster(),
        diagnostics(target),
        single_sign_on(target),
        administrators(target),
        certificates(target, csr),
        logins(target),
        crls(target),
        jwts(target),
        jwt_changes(target, false),
        forwarding(target),
        webhooks(target),
        bridges(target),
        renewals(target),
        issuing(target),
        policies(target),
    ];
    // Audit entries come last, so that they include the refusals of the other cases.
    let audit =
        rpc("Audit.List", OwnOnly, message!(ListAuditRequest, tenant: target.tenant, page_size: 1_000_u32));
    parts
        .into_iter()
        .chain([messages(target), selected(target), bulk(target, false)])
        .flatten()
        .chain([audit])
        .collect()
}

fn diagnostics(&RequestTarget { tenant, .. }: &RequestTarget<'_>) -> Vec<RpcCase> {
    vec![
        rpc("Diagnostics.Diagnose", OwnOnly, message!(DiagnoseRequest, tenant: tenant, device: "pump")),
        rpc("Diagnostics.Diagnose", OwnOnly, message!(DiagnoseRequest, tenant: tenant, client_id: "online")),
        rpc("Diagnostics.ListPresence", OwnOnly, message!(ListPresenceRequest, tenant: tenant)),
        rpc(
            "Diagnostics.ListTop",
            OwnOnly,
            message!(ListTopClientsRequest, tenant: tenant, by: "reconnects"),
        ),
        rpc(
            "Diagnostics.ListSubscribers",
            OwnOnly,
            message!(ListSubscribersRequest, tenant: tenant, topic: "commands"),
        ),
        rpc("Diagnostics.ListFindings", OwnOnly, message!(ListFindingsRequest, tenant: tenant)),
        rpc("Diagnostics.Trace", OwnOnly, message!(TraceRequest, tenant: tenant, device: "pump")),
        rpc("Diagnostics.Trace", OwnOnly, message!(TraceRequest, tenant: tenant, client_id: "online")),
    ]
}

fn renewals(&RequestTarget { tenant, .. }: &RequestTarget<'_>) -> Vec<RpcCase> {
    vec![
        rpc("Renewals.Enable", OwnOnly, message!(EnableRenewalRequest, tenant: tenant)),
        rpc("Renewals.Show", OwnOnly, message!(RenewalTenant, tenant: tenant)),
        rpc(
            "Renewals.CreateToken",
            OwnOnly,
            message!(CreateEnrolmentTokenRequest, tenant: tenant, device: "pump"),
        ),
        rpc("Renewals.ListTokens", OwnOnly, message!(ListEnrolmentTokensRequest, tenant: tenant)),
        rpc(
            "Renewals.DeleteToken",
            OwnOnly,
            message!(DeleteEnrolmentTokenRequest, tenant: tenant, device: "pump"),
        ),
        rpc("Renewals.Disable", OwnOnly, message!(RenewalTenant, tenant: tenant)),
    ]
}

fn jwts(&RequestTarget { tenant, .. }: &RequestTarget<'_>) -> Vec<RpcCase> {
    vec![
        rpc("Jwts.List", OwnOnly, message!(ListJwtIssuersRequest, tenant: tenant)),
        rpc("Jwts.ListRevoked", OwnOnly, message!(ListRevokedJwtsRequest, tenant: tenant, name: "sso")),
        rpc("Jwts.Refresh", Harmless, message!(RefreshJwtIssuerRequest, tenant: tenant, name: "sso")),
        rpc("Jwts.Check", OwnOnly, message!(CheckJwtRequest, tenant: tenant, jwt: "e30.e30.")),
    ]
}

fn jwt_changes(&RequestTarget { tenant, .. }: &RequestTarget<'_>, dry: bool) -> Vec<RpcCase> {
    let name = "sso";
    let configure =
        message!(ConfigureJwtIssuerRequest, tenant: tenant, name: name, create_devices: true, dry_run: dry);
    let revoke = message!(RevokeJwtRequest, tenant: tenant, name: name, jti: "1", dry_run: dry);
    let remove = message!(RemoveJwtKeyRequest, tenant: tenant, name: name, key: "first", dry_run: dry);
    let suspend =
        message!(TransitionJwtIssuerRequest, tenant: tenant, name: name, transition: Suspend, dry_run: dry);
    vec![
        rpc("Jwts.Configure", OwnOnly, configure),
        rpc("Jwts.Revoke", OwnOnly, revoke),
        rpc("Jwts.RemoveKey", OwnOnly, remove),
        rpc("Jwts.Transition", OwnOnly, suspend),
    ]
}

fn crls(&RequestTarget { tenant, of, .. }: &RequestTarget<'_>) -> Vec<RpcCase> {
    let name = "plant";
    let crl = of.credentials.crl_pem.clone();
    let configure = message!(ConfigureCrlSourceRequest, tenant: tenant, name: name, interval_ms: 60_000_u64);
    vec![
        rpc("CrlFiles.Import", OwnOnly, message!(ImportCrlRequest, tenant: tenant, name: "new", crl: crl)),
        rpc("Crls.Configure", OwnOnly, configure),
        rpc("Crls.Refresh", Harmless, message!(RefreshCrlSourceRequest, tenant: tenant, name: name)),
        rpc("Crls.List", OwnOnly, message!(ListCrlSourcesRequest, tenant: tenant)),
        rpc("Crls.Reset", OwnOnly, message!(CrlSourceName, tenant: tenant, name: name)),
        rpc("Crls.Remove", OwnOnly, message!(CrlSourceName, tenant: tenant, name: name)),
        rpc("Crls.SetDiscovery", OwnOnly, message!(SetCrlDiscoveryRequest, tenant: tenant, enabled: true)),
    ]
}

fn webhooks(&RequestTarget { tenant, .. }: &RequestTarget<'_>) -> Vec<RpcCase> {
    let name = "hook";
    let url = super::fixture::WEBHOOK_URL;
    let create = message!(CreateWebhookRequest, tenant: tenant, name: "new", filter: "unused", url: url);
    let authorization = Some("Bearer a".to_owned());
    let authorized =
        v1::CreateWebhookRequest { name: "authorized".to_owned(), authorization, ..create.clone() };
    vec![
        rpc("Webhooks.Create", OwnOnly, authorized),
        rpc("Webhooks.Create", OwnOnly, create),
        rpc(
            "Webhooks.Update",
            OwnOnly,
            message!(UpdateWebhookRequest, tenant: tenant, name: name, batch_size: 7_u32),
        ),
        rpc("Webhooks.List", OwnOnly, message!(ListWebhooksRequest, tenant: tenant)),
        rpc("Webhooks.Show", OwnOnly, message!(WebhookName, tenant: tenant, name: name)),
        rpc("WebhookBacklogs.List", OwnOnly, message!(WebhookName, tenant: tenant, name: name)),
        rpc(
            "WebhookBacklogs.Skip",
            Harmless,
            message!(SkipWebhookMessagesRequest, tenant: tenant, name: name, through: "0-0"),
        ),
        rpc("Webhooks.Delete", OwnOnly, message!(WebhookName, tenant: tenant, name: name)),
    ]
}

fn forwarding(&RequestTarget { tenant, .. }: &RequestTarget<'_>) -> Vec<RpcCase> {
    let with_rate =
        |bridge| v1::ConfigureBridgeRequest { options: Some(message!(BridgeOptions, rate: 5_u32)), ..bridge };
    let create = super::fixture::new_bridge(tenant, "paced", "unused");
    let update = message!(ConfigureBridgeRequest, tenant: tenant, name: "link");
    let all = message!(SetAsideSelection, tenant: tenant, webhook: "hook", all: true);
    vec![
        rpc("Bridges.Create", OwnOnly, with_rate(create)),
        rpc("Bridges.Update", OwnOnly, with_rate(update)),
        rpc("SetAside.List", OwnOnly, message!(ListSetAsideRequest, tenant: tenant, bridge: "link")),
        rpc("SetAside.Resend", OwnOnly, all.clone()),
        rpc("SetAside.Discard", OwnOnly, all),
    ]
}

fn bridges(&RequestTarget { tenant, .. }: &RequestTarget<'_>) -> Vec<RpcCase> {
    let name = "link";
    let update = message!(ConfigureBridgeRequest, tenant: tenant, name: name, protocol: "3.1.1".to_owned());
    let skip = message!(SkipWebhookMessagesRequest, tenant: tenant, name: name, through: "0-0");
    vec![
        rpc("Bridges.Create", OwnOnly, super::fixture::new_bridge(tenant, "new", "unused")),
        rpc("Bridges.Update", OwnOnly, update),
        rpc("Bridges.List", OwnOnly, message!(ListBridgesRequest, tenant: tenant)),
        rpc("Bridges.Show", OwnOnly, message!(BridgeName, tenant: tenant, name: name)),
        rpc("BridgeBacklogs.List", OwnOnly, message!(BridgeName, tenant: tenant, name: name)),
        rpc("BridgeBacklogs.Skip", Harmless, skip),
        rpc("Bridges.Delete", OwnOnly, message!(DeleteBridgeRequest, tenant: tenant, name: name)),
    ]
}

fn single_sign_on(&RequestTarget { tenant, .. }: &RequestTarget<'_>) -> Vec<RpcCase> {
    vec![
        rpc("SsoProviders.Configure", Refused, ()),
        rpc("SsoProviders.Show", Refused, ()),
        rpc("SsoProviders.Remove", Refused, ()),
        rpc(
            "SsoMappings.Create",
            Harmless,
            message!(SsoMapping, tenant: tenant, group: "new", role: v1::Role::Auditor),
        ),
        rpc("SsoMappings.List", OwnOnly, ()),
        rpc("SsoMappings.Remove", OwnOnly, message!(SsoGroup, tenant: tenant, group: "staff")),
        rpc("SsoSessions.List", OwnOnly, ()),
        rpc("SsoSessions.End", Refused, message!(EndSsoSessionsRequest, person: "nobody")),
    ]
}

fn cluster() -> Vec<RpcCase> {
    let seats = vec![message!(Seat, name: "elsewhere", address: "127.0.0.1:1")];
    vec![
        rpc("Cluster.Root", OwnOnly, ()),
        rpc("Cluster.Status", Harmless, ()),
        rpc("Cluster.CreateJoinToken", Refused, message!(CreateJoinTokenRequest, kind: v1::NodeKind::Broker)),
        rpc("Cluster.RemoveNode", Refused, message!(RemoveNodeRequest, node: 2_u64)),
        rpc("Cluster.Resize", Refused, message!(ResizeRequest, replicas: seats)),
        rpc("Cluster.Restore", Refused, ()),
        rpc("Cluster.RecoverMessages", Refused, ()),
        rpc("Cluster.AcceptClock", Refused, ()),
        rpc("Nodes.Drain", Refused, message!(DrainNodeRequest, node: "2")),
        rpc("Nodes.DeclareDead", Refused, message!(DeclareDeadRequest, node: 2_u64)),
        rpc("Nodes.Undrain", Refused, message!(UndrainNodeRequest, node: "2")),
        rpc("Nodes.Rebalance", Refused, ()),
        rpc("ClusterAuthority.Show", Refused, ()),
        rpc("ClusterAuthority.Renew", Refused, ()),
        rpc("ClusterAuthority.Retire", Refused, ()),
        rpc("Archiving.Show", Refused, ()),
        rpc("Archiving.Wait", Harmless, ()),
        rpc("Keys.Show", Refused, ()),
        rpc("Keys.Rotate", Refused, ()),
        rpc("Upgrades.Check", Harmless, message!(CheckUpgradeRequest, feature: "format-8")),
        rpc("Restores.Open", Refused, ()),
        rpc("Upgrades.Finalize", Refused, ()),
        rpc("Backups.Take", Refused, ()),
        rpc("Segments.Take", Refused, ()),
        rpc("Backups.Replay", Refused, ()),
        rpc(
            "AuditRetention.Prune",
            Refused,
            message!(PruneAuditRequest, older_than_ms: 600_000_u64, exported_hash: vec![0_u8; 32]),
        ),
        rpc("Credentials.Watch", OwnOnly, message!(WatchRequest, revision: 1_u64)),
        rpc("Settings.List", OwnOnly, ()),
        rpc("Settings.Set", OwnOnly, message!(SetSettingRequest, key: "presence_address", value: "off")),
        rpc("Settings.Set", OwnOnly, message!(SetSettingRequest, key: "quota_overflow", value: "reject")),
        rpc("Settings.Set", Refused, message!(SetSettingRequest, key: "quota_total_bytes", value: "1GiB")),
        rpc("Settings.Set", Refused, message!(SetSettingRequest, key: "anonymous", value: "allow")),
        rpc(
            "Settings.Rehearse",
            Refused,
            message!(RehearseSettingRequest, key: "anonymous", value: "refuse"),
        ),
        rpc(
            "Settings.Rehearse",
            Refused,
            message!(RehearseSettingRequest, key: "outbound_allow", value: "none"),
        ),
        rpc("Tenants.Create", Refused, message!(CreateTenantRequest, name: "third")),
        rpc("Tenants.List", OwnOnly, ()),
    ]
}

fn administrators(&RequestTarget { tenant, of, fresh, .. }: &RequestTarget<'_>) -> Vec<RpcCase> {
    let role = v1::Role::Auditor;
    let within = message!(RoleWithin, tenant: tenant, role: role);
    vec![
        rpc("Administrators.Issue", Refused, message!(IssueAdministratorRequest, name: fresh, role: role)),
        rpc(
            "Administrators.Issue",
            OwnOnly,
            message!(IssueAdministratorRequest, name: fresh, within: within),
        ),
        // The other tenant has a token of this name.
        rpc(
            "Administrators.CreateAccess",
            OwnOnly,
            message!(CreateAccessRequest, tenant: tenant, name: "r-ci", role: role),
        ),
        rpc("Administrators.List", OwnOnly, ()),
        rpc("Administrators.Reissue", OwnOnly, message!(ReissueAdministratorRequest, name: fresh)),
        rpc("Administrators.Reissue", Refused, message!(ReissueAdministratorRequest, name: &of.api_token)),
        rpc("Administrators.Remove", OwnOnly, message!(RemoveAdministratorRequest, name: &of.api_token)),
        rpc("Administrators.Remove", OwnOnly, message!(RemoveAdministratorRequest, name: "ci")),
        rpc("Administrators.Remove", OwnOnly, message!(RemoveAdministratorRequest, name: fresh)),
        rpc("Administrators.SignIn", Harmless, ()),
    ]
}

fn issuing(&RequestTarget { tenant, spare, .. }: &RequestTarget<'_>) -> Vec<RpcCase> {
    let chain = spare.authority_pem.clone();
    vec![
        rpc(
            "AuthorityRequests.Create",
            OwnOnly,
            message!(RequestAuthorityRequest, tenant: tenant, name: "sub"),
        ),
        rpc("AuthorityRequests.List", OwnOnly, message!(ListAuthoritiesRequest, tenant: tenant)),
        rpc(
            "AuthorityRequests.Complete",
            Refused,
            message!(CompleteAuthorityRequest, tenant: tenant, name: "factory", chain: chain),
        ),
        rpc("AuthorityRequests.Cancel", OwnOnly, message!(AuthorityName, tenant: tenant, name: "sub")),
        rpc("PublishedCrls.Show", OwnOnly, message!(AuthorityName, tenant: tenant, name: "factory")),
    ]
}

fn certificates(&RequestTarget { tenant, of, fresh, spare }: &RequestTarget<'_>, csr: &[u8]) -> Vec<RpcCase> {
    let authority = spare.authority_pem.clone();
    let leaf = spare.leaf_pem.clone();
    let first_use = v1::FirstUse::default();
    let sign = message!(SignCertificateRequest, tenant: tenant, device: fresh, authority: "factory", csr: csr.to_vec());
    let by_id = || selector(Selector::CertificateId(of.registered.id.clone()));
    vec![
        rpc("Authorities.Create", OwnOnly, message!(CreateAuthorityRequest, tenant: tenant, name: fresh)),
        rpc(
            "Authorities.Trust",
            OwnOnly,
            message!(TrustAuthorityRequest, tenant: tenant, name: "spare", certificate: authority),
        ),
        rpc(
            "Authorities.SetFirstUse",
            OwnOnly,
            message!(SetFirstUseRequest, tenant: tenant, name: "plant", first_use: first_use),
        ),
        // `cases` covers this call while the other tenant has a rule.
        rpc("Certificates.ExplainFirstUse", OwnOnly, of.credentials.first_use.clone()),
        rpc("Restores.ConfirmIssuers", OwnOnly, message!(AuthorityName, tenant: tenant, name: "plant")),
        rpc("Authorities.List", OwnOnly, message!(ListAuthoritiesRequest, tenant: tenant)),
        rpc("Authorities.Root", OwnOnly, message!(AuthorityName, tenant: tenant, name: "factory")),
        rpc("Devices.Create", OwnOnly, message!(CreateDeviceRequest, tenant: tenant, name: fresh)),
        rpc(
            "Devices.SetLabels",
            OwnOnly,
            message!(SetLabelsRequest, tenant: tenant, name: "pump", set: vec![message!(Label, key: "hall", value: "Hall 3")]),
        ),
        rpc("Devices.List", OwnOnly, message!(ListDevicesRequest, tenant: tenant)),
        rpc("Devices.Show", OwnOnly, message!(DeviceName, tenant: tenant, name: "pump")),
        rpc(
            "Certificates.Issue",
            OwnOnly,
            message!(IssueCertificateRequest, tenant: tenant, device: fresh, authority: "factory"),
        ),
        rpc("Certificates.Sign", OwnOnly, sign),
        rpc(
            "Certificates.Register",
            OwnOnly,
            message!(RegisterCertificateRequest, tenant: tenant, device: fresh, certificate: leaf),
        ),
        rpc("Certificates.List", OwnOnly, message!(ListCertificatesRequest, tenant: tenant)),
        rpc(
            "Certificates.List",
            OwnOnly,
            message!(ListCertificatesRequest, tenant: tenant, expires_within_ms: u64::MAX),
        ),
        rpc("Certificates.Show", OwnOnly, by_id()),
        rpc("Certificates.Show", OwnOnly, selector(of.pump.selector())),
        rpc("Certificates.Show", OwnOnly, selector(serial())),
        rpc("Certificates.Explain", OwnOnly, by_id()),
        rpc("Certificates.Explain", OwnOnly, selector(serial())),
    ]
}

fn logins(&RequestTarget { tenant, of, fresh, spare }: &RequestTarget<'_>) -> Vec<RpcCase> {
    let password = |username: &str| message!(SetPasswordRequest, tenant: tenant, username: username, device: fresh, verifier: verifier());
    let map = v1::declaration::Object::TopicMap("declared/${device}/#".to_owned());
    let map = message!(Declaration, tenant: tenant, name: "common/#", object: map);
    vec![
        rpc("Passwords.Set", OwnOnly, password(fresh)),
        rpc("Passwords.Set", Refused, password(&of.credentials.token_text)),
        rpc("Passwords.Salt", OwnOnly, message!(PasswordName, tenant: tenant, username: "user")),
        rpc("Configuration.Export", OwnOnly, ()),
        rpc("Configuration.Apply", OwnOnly, message!(ApplyConfigurationRequest, declarations: vec![map])),
        rpc("Passwords.List", OwnOnly, message!(ListPasswordsRequest, tenant: tenant)),
        rpc("Passwords.Show", OwnOnly, message!(PasswordName, tenant: tenant, username: "user")),
        rpc(
            "Tokens.Create",
            OwnOnly,
            message!(CreateTokenRequest, tenant: tenant, device: fresh, text: &spare.token_text),
        ),
        rpc("Tokens.List", OwnOnly, message!(ListTokensRequest, tenant: tenant)),
        rpc("Tokens.Show", OwnOnly, message!(ShowTokenRequest, id: &of.token_id)),
    ]
}

fn policy_rehearsal(tenant: &str) -> v1::RehearsePolicyRequest {
    let change =
        v1::rehearse_policy_request::Change::Delete(message!(PolicyName, tenant: tenant, name: "open"));
    v1::RehearsePolicyRequest { change: Some(change) }
}

fn policies(&RequestTarget { tenant, fresh, .. }: &RequestTarget<'_>) -> Vec<RpcCase> {
    let policy = message!(Policy, tenant: tenant, name: fresh, text: "allow connect");
    let attach = message!(AttachPolicyRequest, tenant: tenant, policy: fresh, clients: all_clients());
    let subject = || message!(PolicySubject, tenant: tenant, device: "pump");
    let map = message!(TopicMap, tenant: tenant, theirs: "mine/#", ours: "all/${device}/#");
    let unmap = message!(TopicMap, tenant: tenant, theirs: "me/#");
    vec![
        rpc("Policies.Apply", OwnOnly, message!(ApplyPolicyRequest, policy: policy)),
        rpc("Policies.Attach", OwnOnly, attach),
        rpc("Policies.Rehearse", OwnOnly, policy_rehearsal(tenant)),
        rpc("Policies.List", OwnOnly, message!(ListPoliciesRequest, tenant: tenant)),
        rpc("Policies.Show", OwnOnly, message!(PolicyName, tenant: tenant, name: "open")),
        rpc(
            "Policies.Test",
            OwnOnly,
            message!(TestPolicyRequest, subject: subject(), action: v1::PolicyAction::Connect),
        ),
        rpc("Policies.Explain", OwnOnly, message!(ExplainPolicyRequest, subject: subject())),
        rpc("Policies.Delete", OwnOnly, message!(PolicyName, tenant: tenant, name: "open")),
        rpc("TopicMaps.Set", OwnOnly, message!(SetTopicMapRequest, map: map)),
        rpc("TopicMaps.List", OwnOnly, message!(ListTopicMapsRequest, tenant: tenant)),
        rpc("TopicMaps.Delete", OwnOnly, message!(SetTopicMapRequest, map: unmap)),
    ]
}

fn messages(&RequestTarget { tenant, .. }: &RequestTarget<'_>) -> Vec<RpcCase> {
    let everything = v1::follow_request::Of::Filter("#".to_owned());
    vec![
        rpc("Topics.Follow", OwnOnly, message!(FollowRequest, tenant: tenant, of: everything)),
        rpc(
            "Publishing.Publish",
            OwnOnly,
            message!(PublishMessageRequest, tenant: tenant, topic: "commands", payload: "stop", wait_ms: 1_u64),
        ),
        rpc("Retained.List", OwnOnly, message!(ListRetainedRequest, tenant: tenant, filter: "#")),
        rpc("Retained.List", OwnOnly, message!(ListRetainedRequest, tenant: tenant, publisher: UNRECORDED)),
        delete_by_publisher(tenant, false),
        rpc("Retained.Delete", OwnOnly, message!(DeleteRetainedRequest, tenant: tenant, filter: "#")),
        rpc("Sessions.List", OwnOnly, ()),
        rpc("Sessions.List", OwnOnly, message!(ListSessionsRequest, client_id: "online")),
        rpc("Sessions.Queues", OwnOnly, message!(ListQueuesRequest, tenant: tenant)),
        rpc("Sessions.Refused", OwnOnly, ()),
        rpc("Usage.List", OwnOnly, ()),
        rpc("Usage.List", OwnOnly, message!(ListUsageRequest, tenant: tenant)),
        rpc("Sessions.Show", OwnOnly, message!(ShowSessionsRequest, tenant: tenant, client_id: "offline")),
        rpc(
            "Sessions.Purge",
            OwnOnly,
            message!(PurgeSessionRequest, tenant: tenant, device: "pump", client_id: "offline"),
        ),
        rpc("Sessions.Disconnect", OwnOnly, message!(DisconnectSessionsRequest, client_id: "online")),
    ]
}

fn bulk(&RequestTarget { tenant, of, spare, .. }: &RequestTarget<'_>, dry_run: bool) -> Vec<RpcCase> {
    use v1::bulk_revoke_request::entry::Target;
    use v1::bulk_revoke_request::{Entry, Issuer, Serial};
    use v1::change_suspensions_request::Action;
    let leaf = v1::import_certificates_request::Entry {
        certificate: spare.leaf_pem.clone().into(),
        ..Default::default()
    };
    let import = message!(ImportCertificatesRequest, tenant: tenant, entries: vec![leaf], dry_run: dry_run);
    let revoke = |target| {
        let entries = vec![Entry { target: Some(target) }];
        let issuers = vec![Issuer { name: ISSUER.to_owned(), ..Default::default() }];
        let request =
            message!(BulkRevokeRequest, tenant: tenant, entries: entries, issuers: issuers, dry_run: dry_run);
        rpc("Bulk.Revoke", OwnOnly, request)
    };
    let change = |action| {
        let request = v1::ChangeSuspensionsRequest {
            action: Some(action),
            ..message!(ChangeSuspensionsRequest, tenant: tenant, dry_run: dry_run)
        };
        rpc("Suspensions.Change", OwnOnly, request)
    };
    vec![
        change(Action::Suspend(message!(DeviceFilter, names: vec!["pump".to_owned()]))),
        change(Action::Reactivate(message!(DeviceFilter, all: true))),
        rpc("Bulk.Import", OwnOnly, import),
        revoke(Target::Fingerprint(of.registered.fingerprint.clone())),
        revoke(Target::Serial(Serial { issuer: 0, number: vec![7].into() })),
        revoke(Target::Device("pump".to_owned())),
    ]
}

fn serial() -> Selector {
    Selector::Serial(message!(SerialNumber, issuer_text: ISSUER, serial: vec![7]))
}

/// One selector of each kind, except the selector for a whole tenant.
fn selectors(&RequestTarget { tenant, of, .. }: &RequestTarget<'_>) -> [Selector; 9] {
    let label = message!(Label, key: "site", value: "north");
    [
        Selector::CertificateId(of.registered.id.clone()),
        of.pump.selector(),
        serial(),
        Selector::TokenId(of.token_id.clone()),
        Selector::Password(message!(PasswordName, tenant: tenant, username: "user")),
        Selector::Device(message!(DeviceName, tenant: tenant, name: "pump")),
        Selector::Label(message!(DeviceLabel, tenant: tenant, label: label)),
        Selector::Authority(message!(AuthorityName, tenant: tenant, name: "factory")),
        Selector::IssuedBefore(message!(IssuedBefore, tenant: tenant, time_ms: 4_000_000_000_000_u64)),
    ]
}

/// The RPCs that take a selector, once for each kind of selector.
fn selected(target: &RequestTarget<'_>) -> Vec<RpcCase> {
    let cases = |of: Selector, change: ExpectedOutcome| {
        let of = || selector(of.clone());
        [
            rpc("Sessions.List", OwnOnly, message!(ListSessionsRequest, selector: of())),
            rpc("Sessions.Disconnect", OwnOnly, message!(DisconnectSessionsRequest, selector: of())),
            rpc(
                "Credentials.Transition",
                change,
                message!(TransitionRequest, selector: of(), transition: Suspend, dry_run: true),
            ),
            rpc(
                "Credentials.Transition",
                change,
                message!(TransitionRequest, selector: of(), transition: Suspend),
            ),
            rpc(
                "Credentials.Transition",
                change,
                message!(TransitionRequest, selector: of(), transition: Reactivate),
            ),
        ]
    };
    let whole = cases(Selector::Tenant(target.tenant.to_owned()), Harmless);
    let fence = rpc("Credentials.Fence", Harmless, message!(FenceRequest, revision: target.of.cut_revision));
    selectors(target).into_iter().flat_map(|of| cases(of, OwnOnly)).chain(whole).chain([fence]).collect()
}

fn dry_runs(target: &RequestTarget<'_>) -> Vec<RpcCase> {
    let tenant = target.tenant;
    let map = message!(TopicMap, tenant: tenant, theirs: "state/#", ours: "all/${device}/#");
    let unmap = message!(TopicMap, tenant: tenant, theirs: "me/#");
    let purge =
        message!(PurgeSessionRequest, tenant: tenant, device: "pump", client_id: "offline", dry_run: true);
    let declared = v1::declaration::Object::TopicMap("declared/${device}/#".to_owned());
    let declarations = vec![message!(Declaration, tenant: tenant, name: "common/#", object: declared)];
    let apply = message!(ApplyConfigurationRequest, declarations: declarations, dry_run: true);
    let mut all = vec![
        rpc("Configuration.Apply", OwnOnly, apply),
        rpc("Policies.Rehearse", OwnOnly, policy_rehearsal(tenant)),
        rpc("TopicMaps.Set", OwnOnly, message!(SetTopicMapRequest, map: map, dry_run: true)),
        rpc("TopicMaps.Delete", OwnOnly, message!(SetTopicMapRequest, map: unmap, dry_run: true)),
        rpc("Sessions.Purge", OwnOnly, purge),
        rpc(
            "Retained.Delete",
            OwnOnly,
            message!(DeleteRetainedRequest, tenant: tenant, filter: "#", dry_run: true),
        ),
        delete_by_publisher(tenant, true),
        rpc("Cluster.AcceptClock", OwnOnly, message!(AcceptClockRequest, dry_run: true)),
        rpc(
            "AuditRetention.Prune",
            OwnOnly,
            message!(PruneAuditRequest, older_than_ms: 600_000_u64, exported_hash: vec![0_u8; 32], dry_run: true),
        ),
        rpc("Nodes.Rebalance", OwnOnly, message!(RebalanceRequest, dry_run: true)),
        rpc("Settings.Rehearse", OwnOnly, message!(RehearseSettingRequest, key: "anonymous", value: "allow")),
    ];
    all.extend(bulk(target, true));
    all.extend(jwt_changes(target, true));
    let crl = target.of.credentials.crl_pem.clone();
    let import = message!(ImportCrlRequest, tenant: tenant, name: "new", crl: crl, dry_run: true);
    let configure = message!(ConfigureCrlSourceRequest, tenant: tenant, name: "plant", interval_ms: 9_000_u64, dry_run: true);
    all.extend([rpc("CrlFiles.Import", OwnOnly, import), rpc("Crls.Configure", OwnOnly, configure)]);
    for of in selectors(target).into_iter().chain([Selector::Tenant(tenant.to_owned())]) {
        let request = message!(TransitionRequest, selector: selector(of), transition: v1::Transition::Revoke, dry_run: true);
        all.push(rpc("Credentials.Transition", OwnOnly, request));
    }
    all
}

/// The `Service.Method` names of the RPCs whose request has the field `with_field`, or of all RPCs.
fn served(with_field: Option<&str>) -> Result<BTreeSet<String>> {
    let files = FileDescriptorSet::decode(revoq_proto::FILE_DESCRIPTOR_SET)?.file;
    let has_field = |input: &str, name: &str| {
        let mut messages = files.iter().flat_map(|file| &file.message_type);
        let request = messages.find(|message| input.strip_prefix(".revoq.v1.") == Some(message.name()));
        request.is_some_and(|request| request.field.iter().any(|field| field.name() == name))
    };
    let mut names = BTreeSet::new();
    for service in files.iter().flat_map(|file| &file.service) {
        let methods = service.method.iter();
        let methods =
            methods.filter(|method| with_field.is_none_or(|name| has_field(method.input_type(), name)));
        names.extend(methods.map(|method| format!("{}.{}", service.name(), method.name())));
    }
    Ok(names)
}

async fn check(is_bound: bool) -> Result<()> {
    let mut fixture = IsolationFixture::start().await?;
    let csr = CertificateParams::default()
        .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?
        .der()
        .to_vec();
    let table = |target: &RequestTarget<'_>| table(target, &csr);
    check_coverage(&table(&fixture.acme_target()), &served(None)?)?;
    let (channel, scope) = match is_bound {
        true => (administrator(&fixture.lab, ACME, "olga").await?, None),
        false => (fixture.lab.channel(0)?, Some(ACME)),
    };
    check_isolation(&mut fixture, table, async |case| {
        grpc(channel.clone(), case.name, scope, &case.request).await
    })
    .await?;
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

fn delete_by_publisher(tenant: &str, dry_run: bool) -> RpcCase {
    let request = message!(DeleteRetainedRequest, tenant: tenant, publisher: UNRECORDED, dry_run: dry_run);
    rpc("Retained.Delete", OwnOnly, request)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_rpc_lets_a_tenants_administrator_change_or_see_another_tenant() -> Result<()> {
    Box::pin(check(true)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_rpc_leaves_the_scope_that_a_cluster_administrator_requests() -> Result<()> {
    Box::pin(check(false)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_dry_run_of_an_rpc_changes_anything() -> Result<()> {
    let fixture = IsolationFixture::start().await?;
    let table = dry_runs(&RequestTarget { tenant: ACME, ..fixture.acme_target() });
    let mut dry = served(Some("dry_run"))?;
    dry.extend(["Settings.Rehearse", "Policies.Rehearse"].map(str::to_owned));
    // A healthy cluster rejects these calls. `chaos::replacement` and `chaos::dead_nodes` cover their dry runs.
    dry.remove("Cluster.RecoverMessages");
    dry.remove("Nodes.DeclareDead");
    // This needs a restored cluster. `archive::restore` checks that a dry run opens nothing.
    dry.remove("Restores.Open");
    // These need a web server, so `lifecycle::crls` and `lifecycle::jwts` cover them.
    dry.remove("Jwts.Refresh");
    dry.remove("Crls.Refresh");
    check_coverage(&table, &dry)?;
    let before = fixture.whole_state().await?;
    for IsolationCase { name, request, .. } in table {
        let reply = grpc(fixture.lab.channel(0)?, name, None, &request).await?;
        ensure!(reply.is_ok, "{name}: {reply}");
        let after = fixture.whole_state().await?;
        ensure!(after == before, "{name} changed something:\n{before}\n\n{after}");
    }
    fixture.lab.cluster.shutdown().await;
    Ok(())
}
