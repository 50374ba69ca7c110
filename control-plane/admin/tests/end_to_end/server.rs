//! A mock control plane with scripted responses.
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use revoq_proto::client::Identity;
use revoq_proto::v1::audit_server::{Audit, AuditServer};
use revoq_proto::v1::authorities_server::{Authorities, AuthoritiesServer};
use revoq_proto::v1::certificates_server::{Certificates, CertificatesServer};
use revoq_proto::v1::cluster_server::{Cluster, ClusterServer};
use revoq_proto::v1::credentials_server::{Credentials, CredentialsServer};
use revoq_proto::v1::passwords_server::{Passwords, PasswordsServer};
use revoq_proto::v1::policies_server::PoliciesServer;
use revoq_proto::v1::settings_server::{Settings, SettingsServer};
use revoq_proto::v1::upgrades_server::{Upgrades, UpgradesServer};
use revoq_proto::{SERVER_NAME, v1};
use tokio_stream::Stream;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Certificate, ServerTlsConfig};
use tonic::{Request, Response, Status};

use crate::policies::MockPolicies;

pub(crate) struct TestPki(CertifiedIssuer<'static, KeyPair>);

impl TestPki {
    pub(crate) fn new() -> TestPki {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        TestPki(
            CertifiedIssuer::self_signed(
                params,
                KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("keys"),
            )
            .expect("a root"),
        )
    }

    pub(crate) fn identity(&self, name: &str) -> Identity {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("keys");
        let params = CertificateParams::new(vec![name.to_owned()]).expect("a DNS name");
        let certificate = params.signed_by(&key, &self.0).expect("signed");
        Identity {
            certificates_pem: certificate.pem(),
            key_pem: key.serialize_pem(),
            authority_pem: self.0.pem(),
        }
    }
}

/// The responses of a mock replica. Each stream yields its messages and then ends.
#[derive(Clone)]
pub(crate) struct MockResponses {
    pub(crate) transition: Result<v1::TransitionResponse, Status>,
    pub(crate) fence: Vec<Result<v1::FenceUpdate, Status>>,
    pub(crate) events: Vec<Result<v1::Event, Status>>,
    pub(crate) issued: Result<v1::IssueCertificateResponse, Status>,
    pub(crate) trusted: v1::CreateAuthorityResponse,
    pub(crate) audit: Vec<v1::AuditEntry>,
    pub(crate) certificates: u32,
    /// The username for which setting a password fails.
    pub(crate) refused: &'static str,
}

impl Default for MockResponses {
    fn default() -> MockResponses {
        MockResponses {
            transition: Ok(v1::TransitionResponse { revision: 18, credentials: 2, ..Default::default() }),
            fence: vec![Ok(v1::FenceUpdate { revision: 18, complete: true, ..Default::default() })],
            events: Vec::new(),
            issued: Ok(v1::IssueCertificateResponse::default()),
            trusted: v1::CreateAuthorityResponse::default(),
            audit: Vec::new(),
            certificates: 0,
            refused: "",
        }
    }
}

impl MockResponses {
    /// Returns a script that rejects transitions with `status`.
    pub(crate) fn rejecting(status: Status) -> MockResponses {
        MockResponses { transition: Err(status), ..MockResponses::default() }
    }
}

#[derive(Clone)]
struct MockServices {
    script: Arc<MockResponses>,
    seen: Arc<Mutex<Vec<v1::TransitionRequest>>>,
    passwords: RecordedPasswords,
}

/// The `SetPassword` requests, by username.
type RecordedPasswords = Arc<Mutex<BTreeMap<String, v1::SetPasswordRequest>>>;

pub(crate) struct MockServer {
    pub(crate) address: String,
    seen: Arc<Mutex<Vec<v1::TransitionRequest>>>,
    passwords: RecordedPasswords,
    pub(crate) policies: MockPolicies,
}

impl MockServer {
    pub(crate) async fn start(pki: &TestPki, script: MockResponses) -> MockServer {
        let identity = pki.identity(SERVER_NAME);
        let tls = ServerTlsConfig::new()
            .identity(tonic::transport::Identity::from_pem(identity.certificates_pem, identity.key_pem))
            .client_ca_root(Certificate::from_pem(identity.authority_pem));
        let incoming = TcpIncoming::bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
        let address = incoming.local_addr().expect("bound").to_string();
        let replica =
            MockServices { script: Arc::new(script), seen: Arc::default(), passwords: Arc::default() };
        let seen = replica.seen.clone();
        let passwords = replica.passwords.clone();
        let policies = MockPolicies::default();
        let served = tonic::transport::Server::builder()
            .tls_config(tls)
            .expect("a valid TLS configuration")
            .add_service(CredentialsServer::new(replica.clone()))
            .add_service(CertificatesServer::new(replica.clone()))
            .add_service(AuthoritiesServer::new(replica.clone()))
            .add_service(PasswordsServer::new(replica.clone()))
            .add_service(PoliciesServer::new(policies.clone()))
            .add_service(SettingsServer::new(replica.clone()))
            .add_service(ClusterServer::new(replica.clone()))
            .add_service(UpgradesServer::new(replica.clone()))
            .add_service(AuditServer::new(replica))
            .serve_with_incoming(incoming);
        tokio::spawn(served);
        MockServer { address, seen, passwords, policies }
    }

    /// Returns the transition requests received so far.
    pub(crate) fn transition_requests(&self) -> Vec<v1::TransitionRequest> {
        self.seen.lock().expect("the lock is not poisoned").clone()
    }

    /// Returns the passwords that were set, by username.
    pub(crate) fn passwords(&self) -> BTreeMap<String, v1::SetPasswordRequest> {
        self.passwords.lock().expect("the lock is not poisoned").clone()
    }
}

pub(crate) type Reply<T> = Result<Response<T>, Status>;
type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn messages<T: Clone + Send + 'static>(script: &[Result<T, Status>]) -> Response<ResponseStream<T>> {
    Response::new(Box::pin(tokio_stream::iter(script.to_vec())))
}

#[tonic::async_trait]
impl Credentials for MockServices {
    type FenceStream = ResponseStream<v1::FenceUpdate>;
    type WatchStream = ResponseStream<v1::Event>;

    async fn transition(&self, request: Request<v1::TransitionRequest>) -> Reply<v1::TransitionResponse> {
        self.seen.lock().expect("the lock is not poisoned").push(request.into_inner());
        self.script.transition.clone().map(Response::new)
    }

    async fn fence(&self, _: Request<v1::FenceRequest>) -> Reply<Self::FenceStream> {
        Ok(messages(&self.script.fence))
    }

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Reply<Self::WatchStream> {
        let after = request.into_inner().revision;
        let newer =
            |event: &&Result<v1::Event, Status>| event.as_ref().map_or(true, |event| event.revision > after);
        let script: Vec<_> = self.script.events.iter().filter(newer).cloned().collect();
        Ok(messages(&script))
    }
}

#[tonic::async_trait]
impl Certificates for MockServices {
    async fn explain_first_use(&self, _: Request<v1::FirstUseRequest>) -> Reply<v1::ExplainResponse> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn issue(&self, _: Request<v1::IssueCertificateRequest>) -> Reply<v1::IssueCertificateResponse> {
        self.script.issued.clone().map(Response::new)
    }

    async fn sign(&self, _: Request<v1::SignCertificateRequest>) -> Reply<v1::IssueCertificateResponse> {
        let private_key = Default::default();
        Ok(Response::new(v1::IssueCertificateResponse { private_key, ..self.script.issued.clone()? }))
    }

    async fn register(
        &self,
        _: Request<v1::RegisterCertificateRequest>,
    ) -> Reply<v1::RegisterCertificateResponse> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn list(
        &self,
        request: Request<v1::ListCertificatesRequest>,
    ) -> Reply<v1::ListCertificatesResponse> {
        let request = request.into_inner();
        let start = request.page_token.parse::<u32>().unwrap_or(0);
        let end = (start + request.page_size.min(1_000)).min(self.script.certificates);
        let certificate = |n| v1::Certificate { id: format!("{n:032x}"), state: 2, ..Default::default() };
        let next_page_token = if end < self.script.certificates { end.to_string() } else { String::new() };
        let certificates = (start..end).map(certificate).collect();
        Ok(Response::new(v1::ListCertificatesResponse { certificates, next_page_token, revision: 5 }))
    }

    async fn show(&self, _: Request<v1::Selector>) -> Reply<v1::Certificate> {
        Err(Status::not_found("there is no certificate of this id"))
    }

    async fn explain(&self, _: Request<v1::Selector>) -> Reply<v1::ExplainResponse> {
        let check = |subject: &str, finding: &str, passed| v1::explain_response::Check {
            subject: subject.to_owned(),
            finding: finding.to_owned(),
            passed,
        };
        let checks = vec![check("tenant default", "active", true), check("certificate 00", "revoked", false)];
        Ok(Response::new(v1::ExplainResponse { allowed: false, checks, revision: 5 }))
    }
}

#[tonic::async_trait]
impl Authorities for MockServices {
    async fn create(&self, _: Request<v1::CreateAuthorityRequest>) -> Reply<v1::CreateAuthorityResponse> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn trust(&self, _: Request<v1::TrustAuthorityRequest>) -> Reply<v1::CreateAuthorityResponse> {
        Ok(Response::new(self.script.trusted.clone()))
    }

    async fn set_first_use(&self, _: Request<v1::SetFirstUseRequest>) -> Reply<v1::ChangeResponse> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn list(&self, _: Request<v1::ListAuthoritiesRequest>) -> Reply<v1::ListAuthoritiesResponse> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn root(&self, _: Request<v1::AuthorityName>) -> Reply<v1::AuthorityRootResponse> {
        Err(Status::unimplemented("not used by these tests"))
    }
}

#[tonic::async_trait]
impl Passwords for MockServices {
    async fn salt(&self, _: Request<v1::PasswordName>) -> Reply<v1::PasswordSalt> {
        Ok(Response::new(v1::PasswordSalt::default()))
    }

    async fn set(&self, request: Request<v1::SetPasswordRequest>) -> Reply<v1::SetPasswordResponse> {
        let request = request.into_inner();
        if request.username == self.script.refused {
            return Err(Status::failed_precondition("it is a token; give another"));
        }
        let mut passwords = self.passwords.lock().expect("the lock is not poisoned");
        passwords.insert(request.username.clone(), request);
        Ok(Response::new(v1::SetPasswordResponse { password: None, revision: passwords.len() as u64 }))
    }

    /// Returns at most two passwords per page.
    async fn list(&self, request: Request<v1::ListPasswordsRequest>) -> Reply<v1::ListPasswordsResponse> {
        let after = request.into_inner().page_token;
        let known = self.passwords.lock().expect("the lock is not poisoned");
        let mut later = known.values().filter(|password| password.username > after);
        let password = |request: &v1::SetPasswordRequest| v1::Password {
            username: request.username.clone(),
            device: request.device.clone(),
            state: v1::State::Active.into(),
            ..Default::default()
        };
        let passwords: Vec<v1::Password> = later.by_ref().take(2).map(password).collect();
        let last = passwords.last().map(|password| password.username.clone());
        let next_page_token = later.next().and(last).unwrap_or_default();
        Ok(Response::new(v1::ListPasswordsResponse { passwords, next_page_token, revision: 5 }))
    }

    async fn show(&self, _: Request<v1::PasswordName>) -> Reply<v1::Password> {
        Err(Status::unimplemented("not used by these tests"))
    }
}

#[tonic::async_trait]
impl Settings for MockServices {
    async fn list(&self, _: Request<v1::ListSettingsRequest>) -> Reply<v1::ListSettingsResponse> {
        let setting = |key: &str, value: &str| v1::Setting {
            key: key.to_owned(),
            value: value.to_owned(),
            ..Default::default()
        };
        let settings = vec![setting("client_certificate", "required"), setting("lease", "5s")];
        Ok(Response::new(v1::ListSettingsResponse { settings, revision: 5 }))
    }

    async fn set(&self, _: Request<v1::SetSettingRequest>) -> Reply<v1::ChangeResponse> {
        Ok(Response::new(v1::ChangeResponse { revision: 18, ..Default::default() }))
    }

    async fn rehearse(&self, _: Request<v1::RehearseSettingRequest>) -> Reply<v1::ListSessionsResponse> {
        Err(Status::unimplemented("not used by these tests"))
    }
}

#[tonic::async_trait]
impl Audit for MockServices {
    async fn list(&self, request: Request<v1::ListAuditRequest>) -> Reply<v1::ListAuditResponse> {
        let v1::ListAuditRequest { after, page_size, .. } = request.into_inner();
        let all = &self.script.audit;
        let newer = all.iter().filter(|entry| entry.number > after);
        let entries: Vec<_> = newer.take(page_size.min(3) as usize).cloned().collect();
        let last = all.last().map_or(0, |entry| entry.number);
        let until = entries.last().map_or(last, |entry| entry.number);
        Ok(Response::new(v1::ListAuditResponse { entries, revision: 5, last, until, ..Default::default() }))
    }
}

#[tonic::async_trait]
impl Cluster for MockServices {
    async fn status(&self, _: Request<v1::ClusterStatusRequest>) -> Reply<v1::ClusterStatusResponse> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn create_join_token(
        &self,
        _: Request<v1::CreateJoinTokenRequest>,
    ) -> Reply<v1::CreateJoinTokenResponse> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn remove_node(&self, _: Request<v1::RemoveNodeRequest>) -> Reply<v1::ChangeResponse> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn resize(&self, _: Request<v1::ResizeRequest>) -> Reply<v1::ChangeResponse> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn restore(&self, _: Request<v1::RestoreRequest>) -> Reply<v1::RestoreResponse> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn recover_messages(
        &self,
        _: Request<v1::RecoverMessagesRequest>,
    ) -> Reply<v1::RecoverMessagesResponse> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn accept_clock(&self, _: Request<v1::AcceptClockRequest>) -> Reply<v1::AcceptClockResponse> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn root(&self, _: Request<v1::ClusterRootRequest>) -> Reply<v1::ClusterRootResponse> {
        Ok(Response::new(v1::ClusterRootResponse::default()))
    }
}

#[tonic::async_trait]
impl Upgrades for MockServices {
    async fn finalize(&self, _: Request<v1::FinalizeUpgradeRequest>) -> Reply<v1::ChangeResponse> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn check(&self, _: Request<v1::CheckUpgradeRequest>) -> Reply<v1::CheckUpgradeResponse> {
        Ok(Response::new(v1::CheckUpgradeResponse::default()))
    }
}
