//! A cluster with the tenants `acme` and `rival`. Both use the same names, client ids and serial numbers.
//! Everything that only `rival` has is marked with the word "covert".

use std::fmt::Write as _;
use std::net::TcpListener;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use prost::Message;
use revoq_credentials::login::scram;
use revoq_credentials::pem;
use revoq_mqtt::{Connect, Version};
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster, MqttTestClient, until};
use tonic::transport::Channel;

use super::transport::{HttpClient, RawResponse, contains, grpc};

pub(super) const ACME: &str = "acme";
pub(super) const RIVAL: &str = "rival";
/// The issuer of a certificate with serial number 7 in each tenant.
pub(super) const ISSUER: &str = "CN=plant";
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// A message of `v1` with the given fields, each converted with `into`.
macro_rules! message {
    ($Type:ident $(, $field:ident: $value:expr)* $(,)?) => {{
        #[allow(unused_mut, reason = "a message may have no fields")]
        let mut message = revoq_proto::v1::$Type::default();
        $(message.$field = $crate::isolation::fixture::field($value);)*
        message
    }};
}
pub(super) use message;

pub(super) fn field<T>(value: impl Into<T>) -> T {
    value.into()
}

/// Credentials that must be unique in the whole cluster.
pub(super) struct UniqueCredentials {
    pub(super) authority_pem: String,
    pub(super) leaf_pem: String,
    /// The chain of another leaf, which is never registered.
    pub(super) first_use: v1::FirstUseRequest,
    pub(super) crl_pem: String,
    pub(super) token_text: String,
}

impl UniqueCredentials {
    fn new(issuer: &str, token_text: &str) -> Result<UniqueCredentials> {
        let authority = ExternalAuthority::root(issuer)?;
        let leaf_pem = pem::encode_certificates(&authority.leaf("meter", 7)?.chain);
        let crl_pem = pem::encode("X509 CRL", &authority.crl(1, [])?);
        let chain = vec![authority.leaf("stock", 808)?.chain[0].to_vec().into()];
        Ok(UniqueCredentials {
            first_use: v1::FirstUseRequest { chain },
            authority_pem: authority.pem(),
            crl_pem,
            leaf_pem,
            token_text: token_text.to_owned(),
        })
    }
}

pub(super) struct TestTenant {
    /// A device that is connected with the client id `online`, and has a persistent session with the client
    /// id `offline`.
    pub(super) pump: DeviceWithCertificate,
    /// A registered certificate from [`ISSUER`].
    pub(super) registered: v1::Certificate,
    pub(super) token_id: String,
    /// The name of an API token that no other tenant has.
    pub(super) api_token: String,
    pub(super) credentials: UniqueCredentials,
    pub(super) online: MqttTestClient,
    /// The revision that suspended the device `…-valve` and cut its session.
    pub(super) cut_revision: u64,
}

/// The tenant and objects that the requests in a table refer to.
pub(super) struct RequestTarget<'a> {
    /// The tenant that requests name; empty to name none.
    pub(super) tenant: &'a str,
    /// The source of ids and fingerprints.
    pub(super) of: &'a TestTenant,
    /// An unused name.
    pub(super) fresh: &'a str,
    /// The credentials for requests that add one.
    pub(super) spare: &'a UniqueCredentials,
}

pub(super) struct IsolationFixture {
    pub(super) lab: InProcessTestCluster,
    /// The cluster administrator's channel. Reading the state takes many calls, which share it.
    observer: Channel,
    pub(super) acme: TestTenant,
    pub(super) rival: TestTenant,
    /// Credentials that the cluster does not know yet.
    pub(super) spare: UniqueCredentials,
}

/// No message matches the webhooks, so they send no request.
pub(super) const WEBHOOK_URL: &str = "http://127.0.0.2:0/";

/// The URL of a peer that never responds.
pub(super) fn peer_url() -> String {
    static PEER: LazyLock<TcpListener> =
        LazyLock::new(|| TcpListener::bind("127.0.0.2:0").expect("a free port"));
    format!("mqtt://{}", PEER.local_addr().expect("the listener is bound"))
}

pub(super) fn new_bridge(tenant: &str, name: &str, filter: &str) -> v1::ConfigureBridgeRequest {
    let rules = vec![message!(BridgeRule, direction: "out", filter: filter)];
    message!(ConfigureBridgeRequest, tenant: tenant, name: name, url: peer_url(), rules: rules)
}

/// A cluster whose administrators may publish and follow messages.
pub(super) async fn start_lab() -> Result<InProcessTestCluster> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("message_access", "allow").await?;
    Ok(lab)
}

/// Calls an RPC as the cluster administrator.
pub(super) async fn call<T: Message + Default>(
    lab: &InProcessTestCluster,
    name: &str,
    request: impl Message,
) -> Result<T> {
    call_on(lab.channel(0)?, name, request).await
}

pub(super) async fn call_on<T: Message + Default>(
    channel: Channel,
    name: &str,
    request: impl Message,
) -> Result<T> {
    let reply = grpc(channel, name, None, &request.encode_to_vec()).await?;
    ensure!(reply.is_ok, "{name}: {reply}");
    Ok(T::decode(reply.received.as_slice())?)
}

pub(super) fn selector(selector: Selector) -> v1::Selector {
    v1::Selector { selector: Some(selector) }
}

pub(super) fn verifier() -> v1::Verifier {
    v1::Verifier::from(&scram::verifier("a password", vec![7; 16], 4_096).expect("a valid password"))
}

pub(super) fn all_clients() -> v1::PolicyClients {
    v1::PolicyClients { clients: Some(v1::policy_clients::Clients::All(v1::policy_clients::All {})) }
}

/// Changes a state as the cluster administrator and waits for the fence.
pub(super) async fn change(
    lab: &InProcessTestCluster,
    transition: v1::Transition,
    of: Selector,
) -> Result<u64> {
    let request = message!(TransitionRequest, transition: transition, selector: selector(of));
    let done: v1::TransitionResponse = call(lab, "Credentials.Transition", request).await?;
    lab.fence(0, done.revision).await?;
    Ok(done.revision)
}

/// Creates an administrator who is bound to `tenant`, and returns a channel with those credentials.
pub(super) async fn administrator(lab: &InProcessTestCluster, tenant: &str, name: &str) -> Result<Channel> {
    let within = message!(RoleWithin, tenant: tenant, role: v1::Role::Administrator);
    let request = message!(IssueAdministratorRequest, name: name, within: within);
    let issued: v1::IssueAdministratorResponse = call(lab, "Administrators.Issue", request).await?;
    let key = pem::encode(pem::PRIVATE_KEY, &issued.private_key);
    lab.channel_as(0, &pem::encode_certificates(&issued.certificates), &key)
}

/// A client with a new API token, bound to `tenant` unless that is empty.
pub(super) async fn api_client(lab: &InProcessTestCluster, tenant: &str, name: &str) -> Result<HttpClient> {
    let request = message!(CreateAccessRequest, name: name, tenant: tenant, role: v1::Role::Administrator);
    let created: v1::CreateAccessResponse = call(lab, "Administrators.CreateAccess", request).await?;
    Ok(HttpClient::with_token(lab.rest(0)?, &created.token))
}

pub(super) async fn browser(lab: &InProcessTestCluster, administrator: Channel) -> Result<HttpClient> {
    let offer: v1::SignInResponse = call_on(administrator, "Administrators.SignIn", ()).await?;
    HttpClient::signed_in(lab.rest(0)?, &offer.link).await
}

impl IsolationFixture {
    pub(super) async fn start() -> Result<IsolationFixture> {
        let lab = start_lab().await?;
        lab.set("sessions", "replicated").await?;
        lab.set("outbound_allow", "127.0.0.2").await?;
        let acme = Box::pin(TestTenant::create(&lab, ACME, "own")).await?;
        let rival = Box::pin(TestTenant::create(&lab, RIVAL, "covert")).await?;
        for tenant in [ACME, RIVAL, ""] {
            let mapping = message!(SsoMapping, tenant: tenant, group: "staff", role: v1::Role::Auditor);
            call::<()>(&lab, "SsoMappings.Create", mapping).await?;
        }
        Ok(IsolationFixture {
            observer: lab.channel(0)?,
            lab,
            acme,
            rival,
            spare: UniqueCredentials::new("spare", "spare-token-text-0123456789")?,
        })
    }

    /// The target for requests that concern `acme` without naming it.
    pub(super) fn acme_target(&self) -> RequestTarget<'_> {
        RequestTarget { tenant: "", of: &self.acme, fresh: "new", spare: &self.spare }
    }

    /// A name or id of `rival` that the response contains and the request did not.
    pub(super) fn leaked(&self, reply: &RawResponse) -> Option<String> {
        let TestTenant { pump, registered, token_id, .. } = &self.rival;
        let texts = [RIVAL, "covert", token_id, &pump.certificate.id, &registered.id].map(str::as_bytes);
        let fingerprints = [&pump.certificate.fingerprint[..], &registered.fingerprint[..]];
        let is_leaked = |secret: &&[u8]| contains(&reply.received, secret) && !contains(&reply.sent, secret);
        texts.into_iter().chain(fingerprints).find(is_leaked).map(|secret| secret.escape_ascii().to_string())
    }

    /// The state of the other tenants and of the cluster itself.
    pub(super) async fn state_outside_acme(&self) -> Result<String> {
        let observer = &self.observer;
        let mut tenants: v1::ListTenantsResponse = call_on(observer.clone(), "Tenants.List", ()).await?;
        let settings: v1::ListSettingsResponse = call_on(observer.clone(), "Settings.List", ()).await?;
        let mut administrators: v1::ListAdministratorsResponse =
            call_on(observer.clone(), "Administrators.List", ()).await?;
        let mut sso: v1::ListSsoMappingsResponse = call_on(observer.clone(), "SsoMappings.List", ()).await?;
        sso.mappings.retain(|one| one.tenant != ACME);
        tenants.tenants.retain(|one| one.name != ACME);
        administrators.administrators.retain(|one| one.tenant != ACME);
        let rival = state_of(observer, RIVAL).await?;
        let default = state_of(observer, "default").await?;
        Ok(format!(
            "{:?}\n{:?}\n{:?}\n{:?}\n{rival}{default}",
            tenants.tenants, settings.settings, administrators.administrators, sso.mappings
        ))
    }

    /// The state of all tenants and of the cluster, including the length of the audit log.
    pub(super) async fn whole_state(&self) -> Result<String> {
        let audit: v1::ListAuditResponse = call_on(self.observer.clone(), "Audit.List", ()).await?;
        let others = self.state_outside_acme().await?;
        let acme = state_of(&self.observer, ACME).await?;
        Ok(format!("{} audit entries\n{others}{acme}", audit.last))
    }

    /// Checks that no message has reached `rival`: messages arrive in order, so a message that is published
    /// now must be the first to arrive.
    pub(super) async fn expect_no_message_for_rival(&mut self) -> Result<()> {
        let last = message!(PublishMessageRequest, tenant: RIVAL, topic: "commands", payload: "last");
        call::<()>(&self.lab, "Publishing.Publish", last).await?;
        let first = self.rival.online.next_message().await?;
        ensure!(first.payload == "last", "{first:?}");
        Ok(())
    }
}

async fn state_of(observer: &Channel, tenant: &str) -> Result<String> {
    let mut state = String::new();
    macro_rules! add {
        ($name:literal, $request:expr, $Response:ident.$field:ident) => {
            writeln!(
                state,
                "{:?}",
                call_on::<v1::$Response>(observer.clone(), $name, $request).await?.$field
            )?
        };
    }
    add!(
        "Authorities.List",
        message!(ListAuthoritiesRequest, tenant: tenant),
        ListAuthoritiesResponse.authorities
    );
    add!("Devices.List", message!(ListDevicesRequest, tenant: tenant), ListDevicesResponse.devices);
    add!(
        "Certificates.List",
        message!(ListCertificatesRequest, tenant: tenant),
        ListCertificatesResponse.certificates
    );
    add!("Passwords.List", message!(ListPasswordsRequest, tenant: tenant), ListPasswordsResponse.passwords);
    add!("Jwts.List", message!(ListJwtIssuersRequest, tenant: tenant), ListJwtIssuersResponse.issuers);
    add!("Crls.List", message!(ListCrlSourcesRequest, tenant: tenant), ListCrlSourcesResponse.sources);
    add!("Webhooks.List", message!(ListWebhooksRequest, tenant: tenant), ListWebhooksResponse.webhooks);
    add!("Tokens.List", message!(ListTokensRequest, tenant: tenant), ListTokensResponse.tokens);
    add!("Policies.List", message!(ListPoliciesRequest, tenant: tenant), ListPoliciesResponse.policies);
    add!("TopicMaps.List", message!(ListTopicMapsRequest, tenant: tenant), ListTopicMapsResponse.maps);
    add!(
        "Retained.List",
        message!(ListRetainedRequest, tenant: tenant, filter: "#"),
        ListRetainedResponse.messages
    );
    let offline = message!(ShowSessionsRequest, tenant: tenant, client_id: "offline");
    add!("Sessions.Show", offline, ShowSessionsResponse.sessions);
    let online = message!(ListSessionsRequest, selector: selector(Selector::Tenant(tenant.to_owned())));
    add!("Sessions.List", online, ListSessionsResponse.sessions);
    // The status of a bridge changes by itself.
    let request = message!(ListBridgesRequest, tenant: tenant);
    for bridge in call_on::<v1::ListBridgesResponse>(observer.clone(), "Bridges.List", request).await?.bridges
    {
        writeln!(state, "{:?}", (bridge.name, bridge.protocol, bridge.rules))?;
    }
    Ok(state)
}

impl TestTenant {
    async fn create(lab: &InProcessTestCluster, tenant: &str, mark: &str) -> Result<TestTenant> {
        lab.create_open_tenant(tenant).await?;
        let credentials =
            UniqueCredentials::new("plant", &format!("token-text-0123456789-{}", &tenant[..1]))?;
        let (registered, token_id) = add_credentials(lab, tenant, mark, &credentials).await?;
        add_policies(lab, tenant, mark).await?;
        let filter = format!("unused/{mark}");
        call::<()>(lab, "Bridges.Create", new_bridge(tenant, "link", &filter)).await?;
        let webhook =
            message!(CreateWebhookRequest, tenant: tenant, name: "hook", filter: filter, url: WEBHOOK_URL);
        call::<()>(lab, "Webhooks.Create", webhook).await?;
        let api_token = format!("{}-ci", &tenant[..1]);
        for name in ["ci", &api_token, &format!("{mark}-ci")] {
            api_client(lab, tenant, name).await?;
        }
        let cut_revision = cut_and_refuse(lab, tenant, mark).await?;
        let pump = lab.issue_in(tenant, "factory", "pump").await?;
        leave_messages(lab, tenant, mark, &pump).await?;
        let mut online = lab.connect_with(0, &pump, Connect::new(Version::V5, "online".parse()?)).await?;
        online.subscribe("commands").await?;
        wait_until_used(lab, &pump).await?;
        Ok(TestTenant { pump, registered, token_id, api_token, credentials, online, cut_revision })
    }
}

async fn add_credentials(
    lab: &InProcessTestCluster,
    tenant: &str,
    mark: &str,
    UniqueCredentials { authority_pem, leaf_pem, crl_pem, token_text, .. }: &UniqueCredentials,
) -> Result<(v1::Certificate, String)> {
    call::<()>(lab, "Authorities.Create", message!(CreateAuthorityRequest, tenant: tenant, name: "factory"))
        .await?;
    let trust =
        message!(TrustAuthorityRequest, tenant: tenant, name: "plant", certificate: authority_pem.clone());
    call::<()>(lab, "Authorities.Trust", trust).await?;
    let import = message!(ImportCrlRequest, tenant: tenant, name: "plant", crl: crl_pem.clone());
    call::<()>(lab, "CrlFiles.Import", import).await?;
    add_jwt_issuer(lab, tenant, mark).await?;
    let labels =
        vec![message!(Label, key: "site", value: "north"), message!(Label, key: "note", value: mark)];
    call::<()>(
        lab,
        "Devices.Create",
        message!(CreateDeviceRequest, tenant: tenant, name: "pump", labels: labels),
    )
    .await?;
    call::<()>(lab, "Tokens.Create", message!(CreateTokenRequest, tenant: tenant, device: "pump")).await?;
    let device = &format!("{mark}-meter");
    let register =
        message!(RegisterCertificateRequest, tenant: tenant, device: device, certificate: leaf_pem.clone());
    let registered: v1::RegisterCertificateResponse = call(lab, "Certificates.Register", register).await?;
    let password =
        message!(SetPasswordRequest, tenant: tenant, username: "user", device: device, verifier: verifier());
    call::<()>(lab, "Passwords.Set", password).await?;
    let token = message!(CreateTokenRequest, tenant: tenant, device: device, text: token_text);
    let token: v1::CreateTokenResponse = call(lab, "Tokens.Create", token).await?;
    Ok((registered.certificate.context("a certificate")?, token.token.context("a token")?.id))
}

async fn add_jwt_issuer(lab: &InProcessTestCluster, tenant: &str, mark: &str) -> Result<()> {
    let mut issuer =
        message!(ConfigureJwtIssuerRequest, tenant: tenant, name: "sso", issuer: mark.to_owned());
    issuer.audiences.push("revoq".to_owned());
    issuer.keys.push(format!(r#"{{"kty": "oct", "kid": "first", "k": "{}"}}"#, "k".repeat(44)).into());
    call::<()>(lab, "Jwts.Configure", issuer).await?;
    call(lab, "Jwts.Revoke", message!(RevokeJwtRequest, tenant: tenant, name: "sso", jti: mark)).await
}

async fn add_policies(lab: &InProcessTestCluster, tenant: &str, mark: &str) -> Result<()> {
    let text = format!("allow connect\nallow publish,subscribe #\ndeny publish {mark}/never");
    let policy = message!(Policy, tenant: tenant, name: "open", text: text);
    call::<()>(lab, "Policies.Apply", message!(ApplyPolicyRequest, policy: policy, clients: all_clients()))
        .await?;
    let map = message!(TopicMap, tenant: tenant, theirs: "me/#", ours: format!("{mark}/${{device}}/#"));
    call(lab, "TopicMaps.Set", message!(SetTopicMapRequest, map: map)).await
}

/// Creates a fence that cut one session, and a refusal. Returns the revision of the fence.
async fn cut_and_refuse(lab: &InProcessTestCluster, tenant: &str, mark: &str) -> Result<u64> {
    let valve = lab.issue_in(tenant, "factory", &format!("{mark}-valve")).await?;
    lab.fence(0, valve.certificate.revision).await?;
    let _connected = lab.connect(0, &valve, mark).await?;
    wait_until_used(lab, &valve).await?;
    let revision = change(lab, v1::Transition::Suspend, valve.selector()).await?;
    ensure!(lab.try_connect(0, &valve, mark).await?.is_err(), "a suspended device connects");
    Ok(revision)
}

/// Publishes a retained message, which is also queued for an offline client.
async fn leave_messages(
    lab: &InProcessTestCluster,
    tenant: &str,
    mark: &str,
    pump: &DeviceWithCertificate,
) -> Result<()> {
    let mut persistent = Connect::new(Version::V5, "offline".parse()?);
    persistent.clean_start = false;
    persistent.properties.session_expiry_s = Some(3_600);
    let mut client = lab.connect_with(0, pump, persistent).await?;
    client.subscribe("state/#").await?;
    drop(client);
    until("the client is offline", TIMEOUT, || async {
        let request = message!(ShowSessionsRequest, tenant: tenant, client_id: "offline");
        let shown: v1::ShowSessionsResponse = call(lab, "Sessions.Show", request).await?;
        Ok(shown.sessions.iter().any(|session| session.away_ms > 0).then_some(()))
    })
    .await?;
    let topic = format!("state/{mark}");
    let payload = mark.to_owned();
    let retained = message!(PublishMessageRequest, tenant: tenant, topic: topic, payload: payload, qos: 1_u32, retain: true);
    call(lab, "Publishing.Publish", retained).await
}

/// Broker nodes report first use in the background, which would otherwise change the state during a test.
async fn wait_until_used(lab: &InProcessTestCluster, device: &DeviceWithCertificate) -> Result<()> {
    until("the first use is recorded", TIMEOUT, || async {
        let shown: v1::Certificate = call(lab, "Certificates.Show", selector(device.selector())).await?;
        Ok((shown.first_used_ms > 0).then_some(()))
    })
    .await
}
