//! Every kind of operation, in an order in which most succeed. The model's runs add the remaining steps of
//! revocation lists, renewals and JWTs.
//!
//! The recovery test of `revoq-replica` includes this file, so it can use only the public API.

use super::fixtures;
use super::pki::{DAY, FIRST_OWN_CA, PKI, START};
use revoq_credentials::records::AuditHead;
use revoq_credentials::subordinate::IssuerChain;
use revoq_credentials::*;
use revoq_state::ExternalKeyStep;
use revoq_state::authorities::{
    AuthorityRequest, ExternalKey, NewResponder, ResponderCertificate, SignedChain, SubordinateOperation,
    UnrecordedCertificate,
};
use revoq_state::bridges::{BridgeAddress, BridgeConfig, BridgeOperation, BridgeStep};
use revoq_state::certificates::ExpiryCommand;
use revoq_state::certificates::renewal::{RenewalCommand, RenewalPolicy, RenewalProof};
use revoq_state::cluster::authority::{AuthorityStep, PreviousAuthority, RenewedAuthority};
use revoq_state::cluster::key_rotation::{KeyRotationStep, SealedTable, SealedValue, SealingKeyId};
use revoq_state::logins::JwtStep;
use revoq_state::recovery::RecoveryStep;
use revoq_state::revocation::NewCrlEdition;
use revoq_state::revocation::crl::{CrlBatch, CrlStep, CrlVersion};
use revoq_state::revocation::suspension::{ChangeId, SelectorRange, SuspensionTarget};
use revoq_state::sso::{SsoMapping, SsoPerson, SsoProvider, SsoSession, SsoStep};
use revoq_state::webhooks::{WebhookOperation, WebhookOptions, WebhookStep};
use revoq_state::*;

const END: Millis = Millis(START.0 + DAY);
const REASON: RevocationReason = RevocationReason::KeyCompromise;

/// The operations with their revisions. Those that enable a later format come last.
pub(super) fn all() -> impl Iterator<Item = (u64, Operation)> {
    let groups = [
        devices(),
        transitions(),
        configuration(),
        nodes(400),
        access(),
        issuance(),
        formats(),
        recovery(800),
        cluster_authority(SealingKeyId(800)),
        single_sign_on(SealingKeyId(800)),
        bridge_steps(),
        vec![Operation::set_setting("publisher_identity".into(), Some("on".into()), None)],
        vec![Operation::ConfirmIssuers { tenant: t(), authority: name("ca") }],
        vec![RecoveryStep::ConfirmTime.into()],
        vec![
            Operation::UseFeature { name: Feature::Format5.name().to_owned() },
            RecoveryStep::Force { kept: Revision(1_500) }.into(),
            RecoveryStep::OpenWithoutLoss.into(),
        ],
        vec![Operation::SetTenantMessageAccess(cluster::MessageAccessChange {
            tenant: t(),
            value: Some("allow".into()),
            before: None,
        })],
        vec![Operation::set_setting("topic_token".into(), Some("a/{token}/#".into()), None)],
        format_7(),
        external_keys(SealingKeyId(800)),
        vec![
            Operation::UseFeature { name: Feature::Format8.name().to_owned() },
            Operation::AdoptDefaults {
                initial: policy::built_in::initial(),
                open: policy::built_in::allow_all(),
            },
            Operation::CreateTenantWithPolicies { name: name("new"), policies: policy::built_in::initial() },
            Operation::IndexKeys {},
        ],
    ];
    (1..).zip(groups).flat_map(|(number, group)| (100 * number..).zip(group))
}

fn format_7() -> Vec<Operation> {
    let set = |tenant, key: &str, value: &str| {
        Operation::ChangeSetting(cluster::SettingChange {
            tenant,
            key: key.into(),
            value: Some(value.into()),
            before: None,
        })
    };
    let device = Selector::Device { tenant: t(), name: name("u") };
    let transition = Transition::Suspend;
    let suspend = Operation::Transition { selector: device.clone(), transition, comment: "c".into() };
    let target = SuspensionTarget::Selected(device);
    let change = ChangeId::Batches(7);
    let selector = Selector::Label { tenant: t(), key: name("site"), value: name("u") };
    vec![
        set(None, "quota_devices", "1000"),
        set(Some(t()), "quota_byte_rate", "1MiB"),
        set(None, "lease", "4s"),
        Operation::CreateDevice { tenant: t(), name: name("u"), labels: [(name("site"), name("u"))].into() },
        Operation::Batch { tenant: t(), operations: vec![suspend], part_of: Some(7) },
        Operation::UndoSuspension { tenant: t(), target, change, comment: "c".into() },
        Operation::TransitionRange { selector, range: SelectorRange::ALL, transition, comment: "c".into() },
    ]
}

fn external_keys(sealing: SealingKeyId) -> Vec<Operation> {
    // The other tenant is at its limit of authorities.
    let tenant = TenantName::default();
    let key = |number| ExternalKey { name: format!("k{number}"), spki: vec![number] };
    let der = b"hsm".to_vec();
    let authority = Authority {
        fingerprint: Fingerprint::of(&der),
        der,
        sealed_key: Some(sealing.label(vec![4])),
        ..PKI.cas[FIRST_OWN_CA].authority(tenant.clone(), name("hsm"))
    };
    let request = AuthorityRequest {
        tenant: tenant.clone(),
        name: name("hsm-sub"),
        csr: vec![1],
        spki: vec![2],
        sealed_key: sealing.label(vec![2]),
        created: START,
    };
    let certificate = ResponderCertificate { der: vec![3], not_before: START, not_after: END };
    let responder = NewResponder {
        tenant: tenant.clone(),
        authority: name("hsm"),
        certificate,
        sealed_key: sealing.label(vec![5]),
    };
    let edition = revoq_rows::decode(&revoq_rows::encode(&(1, START, hash(1)))).expect("an edition");
    let crl = NewCrlEdition { tenant: tenant.clone(), authority: name("hsm"), previous: None, edition };
    let found = UnrecordedCertificate {
        tenant: tenant.clone(),
        authority: name("hsm"),
        device: name("d"),
        fingerprint: hash(3),
        time: START,
    };
    vec![
        Operation::ExternalKey(ExternalKeyStep::Create(authority.into(), key(1))),
        Operation::ExternalKey(ExternalKeyStep::Request(request.clone(), key(1))),
        Operation::ExternalKey(ExternalKeyStep::Request(request, key(2))),
        Operation::Subordinate(SubordinateOperation::Cancel(tenant.clone(), name("hsm-sub"))),
        Operation::ExternalKey(ExternalKeyStep::Responder(responder)),
        Operation::ExternalKey(ExternalKeyStep::Crl(crl, vec![6].into())),
        Operation::NoteUnrecorded(found),
    ]
}

pub(super) fn name<T: std::str::FromStr<Err = NameError>>(text: &str) -> T {
    text.parse().expect("a valid name")
}

pub(super) fn t() -> TenantName {
    name("t")
}

fn hash(number: u8) -> Fingerprint {
    Fingerprint([number; 32])
}

pub(super) fn leaf(index: u8, device: &str) -> NewCertificate {
    let new = PKI.leaves[usize::from(index)].new_certificate(CertificateId([index; 16]), t(), name(device));
    NewCertificate { authority: PKI.is_issued_here(index.into()).then(|| name("own")), ..new }
}

fn password(username: &str) -> Operation {
    let verifier = Verifier::new(vec![1; 16], 4_096, [1; 32], [2; 32]).expect("in range");
    let username = name(username);
    let device = name("d");
    let password = NewPassword { tenant: t(), username, device, verifier, client_id: None, as_token: None };
    Operation::SetPassword { password: password.into() }
}

fn devices() -> Vec<Operation> {
    let own = Authority { sealed_key: Some(vec![4]), ..PKI.cas[FIRST_OWN_CA].authority(t(), name("own")) };
    let rule = FirstUse::new(true, Template::common_name(), [].into()).expect("a rule");
    let rule = rule.with_options(FirstUseOptions {
        existing_devices: true,
        direct_only: true,
        ..Default::default()
    });
    let token = NewToken { fingerprint: hash(3), tenant: t(), device: name("d"), not_after: Some(END) };
    let add = |index| Operation::AddCertificate { certificate: leaf(index, "d").into() };
    let labels = |value| Labels::from([(name("site"), name(value))]);
    vec![
        Operation::CreateTenant { name: t() },
        Operation::CreateAuthority { authority: own },
        add(0),
        Operation::CreateAuthority { authority: PKI.cas[0].authority(t(), name("ca")) },
        Operation::LinkCertificates {
            tenant: t(),
            authority: name("ca"),
            certificates: vec![leaf(0, "d").id],
        },
        Operation::SetFirstUse { tenant: t(), authority: name("ca"), first_use: Some(rule) },
        Operation::CreateDevice { tenant: t(), name: name("pump 7"), labels: labels("hall 1") },
        Operation::SetLabels { tenant: t(), name: name("d"), set: labels("a"), remove: vec![name("b")] },
        Operation::Batch { tenant: t(), operations: vec![add(12)], part_of: None },
        password("user"),
        password("user 2"),
        Operation::AddToken { token: token.into() },
        Operation::RecordUsage { used: vec![leaf(12, "d").fingerprint, hash(3)], time: START },
    ]
}

fn transitions() -> Vec<Operation> {
    let NewCertificate { issuer, serial, fingerprint, .. } = leaf(0, "d");
    let steps = [
        (Selector::Serial { issuer: Issuer::Der(issuer), serial }, Transition::Suspend),
        (Selector::Fingerprint(fingerprint), Transition::Reactivate),
        (Selector::Token(TokenId::of(&hash(3))), Transition::Suspend),
        (Selector::DeviceTokens { tenant: t(), name: name("d") }, Transition::Revoke(REASON)),
        (Selector::Password { tenant: t(), username: name("user 2") }, Transition::Delete),
        (Selector::Label { tenant: t(), key: name("site"), value: name("hall 1") }, Transition::Suspend),
        (Selector::Device { tenant: t(), name: name("pump 7") }, Transition::Delete),
    ];
    steps
        .map(|(selector, transition)| Operation::Transition { selector, transition, comment: "c".into() })
        .into()
}

fn configuration() -> Vec<Operation> {
    let set = |key: &str, value: &str| Operation::set_setting(key.into(), Some(value.into()), None);
    let policy = Policy::parse(name("p"), "allow connect\nallow publish a/#").expect("a policy");
    let attach = |attachment, attached| Operation::SetAttachment {
        tenant: t(),
        policy: name("p"),
        attachment,
        attached,
    };
    let map = TopicMap::new("a/#", "b/${device}/#").expect("a topic map");
    let webhook = |step| Operation::Webhook(WebhookOperation { tenant: t(), name: name("w"), step });
    let url = Some("https://hooks.example/a".to_owned());
    let sealed_secret = Some(vec![1].into());
    let options = WebhookOptions { url, sealed_secret, batch_size: Some(1), sealed_authorization: None };
    vec![
        set("message_access", "withhold"),
        set("events", "on"),
        set("revocation_url", "http://pki.example"),
        set("quota_sessions", "7"),
        Operation::set_setting("client_certificate".into(), None, Some("optional".into())),
        Operation::SetCrlDiscovery { tenant: t(), enabled: true },
        Operation::ApplyPolicy { tenant: t(), policy, attachment: Some(Attachment::Tenant), beside: None },
        attach(Attachment::Label(name("site"), Some(name("hall 1"))), true),
        attach(Attachment::Tenant, false),
        attach(Attachment::Label(name("site"), Some(name("hall 1"))), false),
        Operation::DeletePolicy { tenant: t(), policy: name("p") },
        Operation::SetTopicMap { tenant: t(), map: map.clone(), set: true },
        Operation::SetTopicMap { tenant: t(), map, set: false },
        webhook(WebhookStep::Create("a/#".into(), options.clone())),
        webhook(WebhookStep::Update(options)),
        webhook(WebhookStep::Delete),
        Operation::UseFeature { name: "member-search".into() },
    ]
}

fn nodes(first: u64) -> Vec<Operation> {
    let node = NodeId(2);
    let kind = NodeKind::Broker;
    let new = |text, number| NewNode { name: name(text), kind, address: None, fingerprint: hash(number) };
    let fence = |step| Operation::FenceNode { node, step };
    let kept = |end| KeptFenceNode {
        node,
        name: "b".into(),
        end,
        sessions_cut: 1,
        gate_micros: 2,
        confirmed_micros: 3,
        until: Some(END),
        declared_dead_by: None,
    };
    let nodes = [FenceEnd::Confirmed, FenceEnd::Fenced, FenceEnd::Exited].map(kept).into();
    let revision = Revision(first);
    vec![
        Operation::CreateJoinToken {
            token: JoinToken { hash: [1; 32], kind, uses_left: Some(3), expires: END },
        },
        Operation::JoinNode { token: [1; 32], node: new("b", 4) },
        fence(NodeFenceStep::Begin),
        fence(NodeFenceStep::Complete(Revision(first + 2))),
        fence(NodeFenceStep::Reverse),
        Operation::SetNodeAddress { node, address: Some("127.0.0.1:7001".into()) },
        Operation::SetDrain { node: name("b"), duration_ms: Some(60_000) },
        Operation::SetDrain { node: name("b"), duration_ms: None },
        Operation::Rebalance { share: 10, duration_ms: 60_000 },
        Operation::KeepFences { fences: vec![KeptFence { revision, nodes }], until: revision },
        fence(NodeFenceStep::DeclareDead("root".into())),
        fence(NodeFenceStep::Remove),
        Operation::JoinNode { token: [1; 32], node: new("c", 5) },
        Operation::RemoveNode { node: NodeId(3) },
        Operation::FoundMessages { replica: NodeId(1) },
        Operation::Resize {
            replicas: vec![Seat { name: name("replica"), address: "127.0.0.1:7000".into() }],
        },
        Operation::Expiry(ExpiryCommand::RenewReplica {
            node: NodeId(1),
            fingerprint: hash(6),
            not_after: END,
        }),
        Operation::RotateTicketKeys { keys: SealedTicketKeys(vec![5]), replaces: None },
    ]
}

fn access() -> Vec<Operation> {
    let user = |text, number, tenant, shows| {
        let name = name(text);
        let fingerprint = hash(number);
        Administrator { name, role: Role::Operator, fingerprint, not_after: END, tenant, shows }
    };
    let link = hash(7);
    let cookie = hash(8);
    let not_after = END;
    let [action, subject, code, detail] = ["suspend", "device t/d", "forbidden", "why"].map(String::from);
    vec![
        Operation::AddAdministrator { administrator: user("a", 10, Some(t()), None) },
        Operation::AddAdministrator { administrator: user("b", 11, None, Some(Shown::Token)) },
        Operation::Expiry(ExpiryCommand::ReissueAdministrator(user("a", 12, Some(t()), None))),
        Operation::RemoveAdministrator { name: name("a") },
        Operation::AddAdministratorWithin { administrator: user("b", 13, Some(t()), None) },
        Operation::RemoveAdministratorWithin { tenant: Some(t()), name: name("b") },
        Operation::SignIn { step: SignInStep::Offer { link, certificate: hash(2), not_after } },
        Operation::SignIn { step: SignInStep::Redeem { link, cookie, not_after } },
        Operation::SignIn { step: SignInStep::Use { cookie } },
        Operation::SignIn { step: SignInStep::End { cookie } },
        Operation::RecordRefusal { action, subject, code, detail, target: None },
    ]
}

fn single_sign_on(key: SealingKeyId) -> Vec<Operation> {
    let provider = SsoProvider { sealed_secret: key.label(vec![1]), ..SsoProvider::default() };
    let mapping = SsoMapping { tenant: None, group: "g".into(), role: Role::Operator };
    let sign_in = |number| {
        let cookie = hash(number);
        let person = SsoPerson { subject: "1".into(), name: "p".into() };
        let session = SsoSession { cookie, person, mapping: mapping.clone(), used: END, not_after: END };
        SsoStep::SignIn(session.into(), provider.fingerprint())
    };
    let steps = [
        SsoStep::Configure(provider.clone().into()),
        SsoStep::Map(mapping.clone()),
        sign_in(1),
        sign_in(2),
        SsoStep::Use(hash(1)),
        SsoStep::SignOut(hash(1)),
        SsoStep::EndSessions(None, "p".into()),
        SsoStep::Unmap(None, "g".into()),
        SsoStep::Remove,
    ];
    steps.map(Operation::Sso).into()
}

fn issuance() -> Vec<Operation> {
    let spki = PKI.cas[4].parsed.spki.clone();
    let certificate = PKI.cas[4].der.clone();
    let request = AuthorityRequest {
        tenant: t(),
        name: name("sub"),
        csr: vec![1],
        spki,
        sealed_key: vec![2],
        created: START,
    };
    let issuers = IssuerChain::new([PKI.cas[3].der.clone()]).expect("there is an issuer");
    let chain = SignedChain { certificate, issuers, not_before: START, not_after: END };
    let edition = revoq_rows::decode(&revoq_rows::encode(&(1, START, hash(1)))).expect("an edition");
    let policy = Some(RenewalPolicy { authority: Some(name("own")), ttl_ms: DAY, accepts_external: true });
    let proof = RenewalProof::Certificate(leaf(12, "d").fingerprint);
    vec![
        Operation::Subordinate(SubordinateOperation::Request(request.clone())),
        Operation::Subordinate(SubordinateOperation::Cancel(t(), name("sub"))),
        Operation::Subordinate(SubordinateOperation::Request(request)),
        Operation::Subordinate(SubordinateOperation::Complete(t(), name("sub"), chain)),
        Operation::PublishCrl(NewCrlEdition { tenant: t(), authority: name("own"), previous: None, edition }),
        Operation::Expiry(ExpiryCommand::BuildIndex),
        RenewalCommand::SetPolicy { tenant: t(), policy }.into(),
        RenewalCommand::CreateToken { tenant: t(), device: name("d"), fingerprint: hash(9), not_after: END }
            .into(),
        RenewalCommand::DeleteToken { tenant: t(), device: name("d") }.into(),
        RenewalCommand::Issue { certificate: leaf(13, "d").into(), proof }.into(),
    ]
}

fn formats() -> Vec<Operation> {
    let serial = |index| {
        let NewCertificate { tenant, issuer, serial, .. } = leaf(index, "d");
        RevokedSerial { tenant, issuer, serial, issuer_key: PKI.cas[0].parsed.spki.clone(), reason: REASON }
    };
    let crl = |step: CrlStep| step.on(&t(), &name("list"));
    let entries = vec![fixtures::entry(&serial(0).serial, Some(REASON))];
    vec![
        Operation::RevokeUnseenSerial { serial: serial(18), comment: "c".into() },
        Operation::Repair {},
        Operation::FinishLinking { tenant: t(), authority: name("ca"), scanned: Some(Revision(700)) },
        Operation::RevokeSerial { serial: serial(0), comment: "c".into() },
        Operation::PruneAudit { until: 2 },
        JwtStep::FetchFailed { problem: "p".into(), expected: None }.on(&t(), &name("absent")),
        crl(CrlStep::Configure { config: fixtures::config(0) }),
        crl(CrlStep::RecordFailure { problem: Some("p".into()) }),
        crl(CrlStep::UpdateLockout {}),
        crl(CrlStep::Sweep { id: Revision(1) }),
        crl(CrlStep::Expect { version: CrlVersion::default() }),
        crl(CrlStep::Recall { batch: CrlBatch { entries, are_issuers: false } }),
        crl(CrlStep::IfUnchanged { configured: None, step: CrlStep::Reset {}.into() }),
    ]
}

fn recovery(first: u64) -> Vec<Operation> {
    let key = SealingKeyId(first);
    let sealed = || SealedTicketKeys(key.label(vec![1]));
    let rotate = |step| Operation::RotateKey { step };
    let value =
        SealedValue { table: SealedTable::Authorities, tenant: t(), name: name("own"), sealed: vec![4] };
    let NewCertificate { id, tenant, device, authority, fingerprint, serial, not_after, .. } = leaf(14, "e");
    let issued = START;
    let is_suspended = true;
    let revision = Revision(first);
    let recalled = RecalledCertificate {
        id,
        tenant,
        device,
        authority,
        fingerprint,
        serial,
        not_after,
        issued,
        is_suspended,
    };
    let denial = Denial { fingerprint: hash(20), state: State::Revoked, reason: Some(REASON), not_after };
    let node = fixtures::replica(9);
    let progress = Some(ReplayProgress { submitted: 1, unfinished: 0 });
    vec![
        rotate(KeyRotationStep::Begin),
        rotate(KeyRotationStep::Activate { ticket_keys: sealed(), cluster_authority: sealed().0 }),
        rotate(KeyRotationStep::Reseal(vec![(value, sealed().0.into())])),
        rotate(KeyRotationStep::Finish(key)),
        Operation::Restore {
            node,
            replicas: Vec::new(),
            ticket_keys: sealed(),
            revision,
            time: START,
            archive: None,
        },
        Operation::Recall { certificate: recalled.into() },
        Operation::RestoreCertificate { certificate: leaf(5, "e").into(), issued },
        Operation::NoteReplay {
            until: AuditHead { number: 999, hash: [1; 32] },
            is_complete: true,
            progress,
        },
        RecoveryStep::Force { kept: revision }.into(),
        RecoveryStep::Deny(denial).into(),
        RecoveryStep::AwaitCrl(t(), name("list")).into(),
        RecoveryStep::NoteReport { repeated: 1, failed: 2 }.into(),
        RecoveryStep::NoteCertificate(id, fingerprint).into(),
        RecoveryStep::Announce(KnownIntermediate { tenant: t(), der: PKI.cas[1].der.clone() }).into(),
        RecoveryStep::NoteReplay(None).into(),
        Operation::MigrateToFormat4 { has_unknown_brokers: false },
        Operation::RecordCertificate { certificate: leaf(15, "e").into() },
    ]
}

fn cluster_authority(sealed_with: SealingKeyId) -> Vec<Operation> {
    // The restore has skipped a million node ids.
    let replica = NodeId(1_000_003);
    let node = NodeId(1_000_004);
    let generation = 2;
    let token = JoinToken { hash: [2; 32], kind: NodeKind::Broker, uses_left: None, expires: END };
    let broker = NewNode { name: name("d"), kind: NodeKind::Broker, address: None, fingerprint: hash(30) };
    let cluster = Cluster { name: "model".into(), authority_der: vec![3], sealed_authority_key: vec![4] };
    let [root, issuing, sealed_issuing_key, sealed_cross_signing_key] = [1, 5, 6, 7].map(|byte| vec![byte]);
    let previous = PreviousAuthority { root, issuing, sealed_issuing_key, sealed_cross_signing_key };
    let step = Operation::ClusterAuthority;
    vec![
        Operation::CreateJoinToken { token },
        Operation::JoinNode { token: [2; 32], node: broker },
        step(AuthorityStep::Renew(RenewedAuthority { generation, cluster, sealed_with, previous }.into())),
        step(AuthorityStep::RenewBroker { node, current: hash(30), renewed: hash(31), not_after: END }),
        step(AuthorityStep::Confirm { node: replica, generation }),
        step(AuthorityStep::Retire { generation, force: true }),
        Operation::RemoveNode { node },
    ]
}

fn bridge_steps() -> Vec<Operation> {
    let config = Box::new(BridgeConfig {
        address: BridgeAddress { is_tls: true, host: "peer.example".into(), port: 8883 },
        client_id: "c".into(),
        rules: vec![name("a/# both 1 here/ there/")],
        username: Some("u".into()),
        roots: vec![vec![1].into()],
        ..BridgeConfig::default()
    });
    let steps = [
        BridgeStep::Create(config.clone(), None),
        BridgeStep::Update(config, Some(name("gateway")), Revision(u64::MAX)),
        BridgeStep::Delete,
    ];
    steps.map(|step| Operation::Bridge(BridgeOperation { tenant: t(), name: name("b"), step })).into()
}
