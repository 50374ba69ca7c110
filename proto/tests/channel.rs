//! Tests of channels against servers that respond, fail, hang, crash, or belong to another cluster.
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use revoq_proto::client::{ControlChannel, Identity, Options, Persistence, Tls, is_unsent};
use revoq_proto::v1::tenants_client::TenantsClient;
use revoq_proto::v1::tenants_server::{Tenants, TenantsServer};
use revoq_proto::{SERVER_NAME, v1};
use tokio::runtime::Runtime;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Certificate, Channel, Server, ServerTlsConfig};
use tonic::{Code, Request, Response, Status};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster authority.
struct TestCa(CertifiedIssuer<'static, KeyPair>);

impl TestCa {
    fn new() -> TestCa {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        TestCa(CertifiedIssuer::self_signed(params, KeyPair::generate().expect("keys")).expect("a root"))
    }

    fn identity(&self, name: &str) -> Identity {
        let key = KeyPair::generate().expect("keys");
        let params = CertificateParams::new(vec![name.to_owned()]).expect("a DNS name");
        let certificate = params.signed_by(&key, &self.0).expect("signed");
        Identity {
            certificates_pem: certificate.pem(),
            key_pem: key.serialize_pem(),
            authority_pem: self.0.pem(),
        }
    }
}

/// How a mock replica handles a call.
#[derive(Clone, Copy, Debug, PartialEq)]
enum MockBehavior {
    Respond,
    Refuse(Code),
    Hang,
    /// Stops responding entirely, even to HTTP/2 pings.
    Freeze,
}

#[derive(Clone)]
struct MockTenantsService {
    behavior: MockBehavior,
    calls: Arc<AtomicUsize>,
}

#[tonic::async_trait]
impl Tenants for MockTenantsService {
    async fn create(
        &self,
        _: Request<v1::CreateTenantRequest>,
    ) -> Result<Response<v1::ChangeResponse>, Status> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        match self.behavior {
            MockBehavior::Respond => {
                Ok(Response::new(v1::ChangeResponse { revision: 7, ..Default::default() }))
            }
            MockBehavior::Refuse(code) => Err(Status::new(code, "mock error")),
            MockBehavior::Hang => std::future::pending().await,
            MockBehavior::Freeze => loop {
                // This blocks the runtime's only thread.
                std::thread::park();
            },
        }
    }

    async fn list(
        &self,
        _: Request<v1::ListTenantsRequest>,
    ) -> Result<Response<v1::ListTenantsResponse>, Status> {
        Err(Status::unimplemented("not used in these tests"))
    }
}

/// A mock replica with its own runtime, so that killing it also closes its connections.
struct MockReplica {
    address: String,
    calls: Arc<AtomicUsize>,
    runtime: Option<Runtime>,
}

impl MockReplica {
    fn start(pki: &TestCa, behavior: MockBehavior) -> MockReplica {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let replica = MockTenantsService { behavior, calls: Arc::default() };
        let calls = replica.calls.clone();
        let identity = pki.identity(SERVER_NAME);
        let tls = ServerTlsConfig::new()
            .identity(tonic::transport::Identity::from_pem(identity.certificates_pem, identity.key_pem))
            .client_ca_root(Certificate::from_pem(identity.authority_pem));
        let address = {
            let _context = runtime.enter();
            let any = SocketAddr::from(([127, 0, 0, 1], 0));
            let incoming = TcpIncoming::bind(any).expect("a free port");
            let address = incoming.local_addr().expect("bound").to_string();
            let mut server = Server::builder().tls_config(tls).expect("its own certificate");
            let served = server.add_service(TenantsServer::new(replica)).serve_with_incoming(incoming);
            runtime.spawn(served);
            address
        };
        MockReplica { address, calls, runtime: Some(runtime) }
    }

    fn calls(&self) -> usize {
        self.calls.load(Ordering::SeqCst)
    }

    fn kill(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for MockReplica {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns an address with no listener.
fn unused_address() -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.local_addr().expect("bound").to_string()
}

fn channel(pki: &TestCa, addresses: &[&str]) -> ControlChannel {
    let tls = Tls::from(pki.identity("administrator"));
    ControlChannel::new(addresses, &tls, Options::default()).expect("good addresses")
}

async fn create(channel: Channel) -> Result<u64, Status> {
    let request = v1::CreateTenantRequest { name: "acme".to_owned() };
    TenantsClient::new(channel).create(request).await.map(|answer| answer.into_inner().revision)
}

#[tokio::test]
async fn fails_over_when_a_replica_is_down() {
    let pki = TestCa::new();
    let (gone, live) = (unused_address(), MockReplica::start(&pki, MockBehavior::Respond));
    let channel = channel(&pki, &[&gone, &live.address]);
    assert_eq!(channel.call(Persistence::CHANGE, create).await.expect("answered"), 7);
    assert_eq!(channel.current().0, live.address, "the responding replica stays preferred");
    assert_eq!(channel.clone().current().0, live.address, "clones share the preference");
}

#[tokio::test]
async fn a_change_fails_over_from_an_unavailable_replica() {
    let pki = TestCa::new();
    let first = MockReplica::start(&pki, MockBehavior::Refuse(Code::Unavailable));
    let second = MockReplica::start(&pki, MockBehavior::Respond);
    let channel = channel(&pki, &[&first.address, &second.address]);
    assert_eq!(channel.call(Persistence::CHANGE, create).await.expect("answered"), 7);
    assert_eq!((first.calls(), second.calls()), (1, 1));
}

#[tokio::test]
async fn a_refusal_is_final() {
    let pki = TestCa::new();
    let first = MockReplica::start(&pki, MockBehavior::Refuse(Code::FailedPrecondition));
    let second = MockReplica::start(&pki, MockBehavior::Respond);
    let channel = channel(&pki, &[&first.address, &second.address]);
    let status = channel.call(Persistence::READ, create).await.expect_err("refused");
    assert_eq!((status.code(), status.message()), (Code::FailedPrecondition, "mock error"));
    assert_eq!(second.calls(), 0);
}

/// Calls the first of two replicas, and kills it while it handles the call.
async fn die_during(persistence: Persistence) -> (Result<u64, Status>, usize) {
    let pki = TestCa::new();
    let mut first = MockReplica::start(&pki, MockBehavior::Hang);
    let second = MockReplica::start(&pki, MockBehavior::Respond);
    let channel = channel(&pki, &[&first.address, &second.address]);
    let call = tokio::spawn(async move { channel.call(persistence, create).await });
    let taken = async {
        while first.calls() == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, taken).await.expect("the call arrives");
    first.kill();
    let answer = tokio::time::timeout(TIMEOUT, call).await.expect("the call ends").expect("no panic");
    (answer, second.calls())
}

#[tokio::test]
async fn a_change_with_an_unknown_outcome_is_not_retried() {
    let (answer, repeated) = die_during(Persistence::CHANGE).await;
    let status = answer.expect_err("unknown");
    assert!(status.code() == Code::Unknown && !is_unsent(&status), "{status:?}");
    assert_eq!(repeated, 0);
}

#[tokio::test]
async fn a_change_at_a_replica_that_freezes_is_unknown() {
    let pki = TestCa::new();
    let (first, second) =
        (MockReplica::start(&pki, MockBehavior::Freeze), MockReplica::start(&pki, MockBehavior::Respond));
    let options = Options {
        keep_alive_interval: Duration::from_millis(300),
        keep_alive_timeout: Duration::from_secs(2),
        ..Options::default()
    };
    let tls = Tls::from(pki.identity("administrator"));
    let channel = ControlChannel::new(&[&first.address, &second.address], &tls, options);
    let channel = channel.expect("good addresses");
    // The transport reports UNAVAILABLE. If a replica returned that code, it would mean that nothing was
    // changed.
    let status = channel.call(Persistence::CHANGE, create).await.expect_err("unknown");
    assert_eq!(status.code(), Code::Unknown, "{status:?}");
    assert!(status.message().contains(&first.address), "{status:?}");
    assert_eq!((first.calls(), second.calls()), (1, 0));
}

#[tokio::test]
async fn a_read_is_retried_on_another_replica() {
    let (answer, repeated) = die_during(Persistence::READ).await;
    assert_eq!((answer.expect("answered"), repeated), (7, 1));
}

#[tokio::test]
async fn only_reads_fail_over_after_a_response_timeout() {
    let pki = TestCa::new();
    let (first, second) =
        (MockReplica::start(&pki, MockBehavior::Hang), MockReplica::start(&pki, MockBehavior::Respond));
    let channel = channel(&pki, &[&first.address, &second.address]);
    let limit = Duration::from_secs(2);
    let status =
        channel.call(Persistence::CHANGE.with_answer_timeout(limit), create).await.expect_err("hangs");
    assert_eq!(status.code(), Code::DeadlineExceeded);
    assert_eq!(
        channel.call(Persistence::READ.with_answer_timeout(limit), create).await.expect("answered"),
        7
    );
}

#[tokio::test]
async fn the_error_lists_all_unreachable_replicas() {
    let pki = TestCa::new();
    let (one, two) = (unused_address(), unused_address());
    let channel = channel(&pki, &[&one, &two]);
    let persistence = Persistence::CHANGE.with_patience(Duration::from_millis(200));
    let status = channel.call(persistence, create).await.expect_err("no replica is running");
    assert_eq!(status.code(), Code::Unavailable);
    for expected in [one.as_str(), two.as_str(), "refused"] {
        assert!(status.message().contains(expected), "{}", status.message());
    }
    assert!(is_unsent(&status));
}

#[tokio::test]
async fn a_replica_of_another_cluster_is_not_trusted() {
    let (ours, theirs) = (TestCa::new(), TestCa::new());
    let stranger = MockReplica::start(&theirs, MockBehavior::Respond);
    let status = channel(&ours, &[&stranger.address]).call(Persistence::CHANGE, create).await;
    let status = status.expect_err("an untrusted server");
    assert!(is_unsent(&status) && status.message().contains("invalid peer certificate"), "{status:?}");
    assert_eq!(stranger.calls(), 0);
}

#[tokio::test]
async fn invalid_configuration_is_rejected_before_connecting() {
    let pki = TestCa::new();
    let tls = Tls::from(pki.identity("administrator"));
    let refused = |addresses: &[&str], tls: &Tls| {
        ControlChannel::new(addresses, tls, Options::default()).expect_err("refused").to_string()
    };
    assert!(refused(&[], &tls).contains("no control-plane endpoint"));
    assert!(refused(&["10.0.0.1"], &tls).contains("host:port"));
    let nonsense = Tls::Anonymous { authority_pem: "nonsense".to_owned() };
    assert!(
        refused(&["10.0.0.1:1"], &nonsense).contains("cluster authority: expected a PEM block CERTIFICATE")
    );
    let mut mixed = pki.identity("a");
    mixed.key_pem = pki.identity("b").key_pem;
    assert!(refused(&["10.0.0.1:1"], &mixed.into()).contains("the key matches"));
}
