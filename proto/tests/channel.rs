//! Tests of channels against servers that respond, fail, hang, crash, or belong to another cluster.
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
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
        TestCa(
            CertifiedIssuer::self_signed(
                params,
                KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("keys"),
            )
            .expect("a root"),
        )
    }

    fn identity(&self, name: &str) -> Identity {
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
    /// The behavior for the first call at any replica that shares `calls`. Later calls succeed.
    behavior: MockBehavior,
    calls: Arc<AtomicUsize>,
    /// Set by the replica that has received the first call.
    is_first: Arc<AtomicBool>,
}

#[tonic::async_trait]
impl Tenants for MockTenantsService {
    async fn create(
        &self,
        _: Request<v1::CreateTenantRequest>,
    ) -> Result<Response<v1::ChangeResponse>, Status> {
        let is_first = self.calls.fetch_add(1, Ordering::SeqCst) == 0;
        self.is_first.fetch_or(is_first, Ordering::SeqCst);
        match if is_first { self.behavior } else { MockBehavior::Respond } {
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
    service: MockTenantsService,
    runtime: Option<Runtime>,
}

impl MockReplica {
    fn start(pki: &TestCa, behavior: MockBehavior) -> MockReplica {
        MockReplica::serving(
            pki,
            MockTenantsService { behavior, calls: Arc::default(), is_first: Arc::default() },
        )
    }

    /// Starts two replicas. Either may receive the first call, because a client bypasses one that is slow.
    fn pair(pki: &TestCa, behavior: MockBehavior) -> [MockReplica; 2] {
        let one = MockReplica::start(pki, behavior);
        let other = MockTenantsService { is_first: Arc::default(), ..one.service.clone() };
        [one, MockReplica::serving(pki, other)]
    }

    fn serving(pki: &TestCa, service: MockTenantsService) -> MockReplica {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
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
            let served =
                server.add_service(TenantsServer::new(service.clone())).serve_with_incoming(incoming);
            runtime.spawn(served);
            address
        };
        MockReplica { address, service, runtime: Some(runtime) }
    }

    /// The calls at this replica and the other one of its pair.
    fn calls(&self) -> usize {
        self.service.calls.load(Ordering::SeqCst)
    }

    fn is_first(&self) -> bool {
        self.service.is_first.load(Ordering::SeqCst)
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
    let gone = unused_address();
    let live = MockReplica::start(&pki, MockBehavior::Respond);
    let channel = channel(&pki, &[&gone, &live.address]);
    assert_eq!(channel.call(Persistence::CHANGE, create).await.expect("answered"), 7);
    assert_eq!(channel.current().0, live.address, "the responding replica stays preferred");
    assert_eq!(channel.clone().current().0, live.address, "clones share the preference");
}

#[tokio::test]
async fn a_change_fails_over_from_an_unavailable_replica() {
    let pki = TestCa::new();
    let [first, second] = MockReplica::pair(&pki, MockBehavior::Refuse(Code::Unavailable));
    let channel = channel(&pki, &[&first.address, &second.address]);
    assert_eq!(channel.call(Persistence::CHANGE, create).await.expect("answered"), 7);
    assert_eq!(first.calls(), 2);
}

#[tokio::test]
async fn a_refusal_is_final() {
    let pki = TestCa::new();
    let [first, second] = MockReplica::pair(&pki, MockBehavior::Refuse(Code::FailedPrecondition));
    let channel = channel(&pki, &[&first.address, &second.address]);
    let status = channel.call(Persistence::CHANGE.with_patience(TIMEOUT), create).await.expect_err("refused");
    assert_eq!((status.code(), status.message()), (Code::FailedPrecondition, "mock error"));
    assert_eq!(first.calls(), 1);
}

/// Kills one of two replicas while it handles a call. Also returns the number of calls that they received.
async fn die_during(persistence: Persistence) -> (Result<u64, Status>, usize) {
    let pki = TestCa::new();
    let mut replicas = MockReplica::pair(&pki, MockBehavior::Hang);
    let channel = channel(&pki, &[&replicas[0].address, &replicas[1].address]);
    let call = tokio::spawn(async move { channel.call(persistence, create).await });
    let taken = async {
        while !replicas.iter().any(MockReplica::is_first) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, taken).await.expect("the call arrives");
    replicas.iter_mut().filter(|replica| replica.is_first()).for_each(MockReplica::kill);
    let answer = tokio::time::timeout(TIMEOUT, call).await.expect("the call ends").expect("no panic");
    (answer, replicas[0].calls())
}

#[tokio::test]
async fn a_change_with_an_unknown_outcome_is_not_retried() {
    let (answer, calls) = die_during(Persistence::CHANGE).await;
    let status = answer.expect_err("unknown");
    assert!(status.code() == Code::Unknown && !is_unsent(&status), "{status:?}");
    assert_eq!(calls, 1);
}

fn with_ping_timeout(pki: &TestCa, replicas: &[MockReplica], keep_alive_timeout: Duration) -> ControlChannel {
    let options = Options {
        connect_timeout: 10 * TIMEOUT,
        keep_alive_interval: Duration::from_millis(300),
        keep_alive_timeout,
    };
    let addresses: Vec<&str> = replicas.iter().map(|replica| replica.address.as_str()).collect();
    ControlChannel::new(&addresses, &Tls::from(pki.identity("administrator")), options)
        .expect("good addresses")
}

#[tokio::test]
async fn a_change_at_a_replica_that_freezes_is_unknown() {
    let pki = TestCa::new();
    let replicas = MockReplica::pair(&pki, MockBehavior::Freeze);
    let channel = with_ping_timeout(&pki, &replicas, Duration::from_secs(2));
    // The transport reports UNAVAILABLE. If a replica returned that code, it would mean that nothing was
    // changed.
    let status = channel.call(Persistence::CHANGE, create).await.expect_err("unknown");
    assert_eq!(status.code(), Code::Unknown, "{status:?}");
    let frozen = replicas.iter().find(|replica| replica.is_first()).expect("one call");
    assert!(status.message().contains(&frozen.address), "{status:?}");
    assert_eq!(frozen.calls(), 1);
}

#[tokio::test]
async fn no_call_or_stream_waits_for_a_frozen_replica() {
    let pki = TestCa::new();
    let replicas = MockReplica::pair(&pki, MockBehavior::Freeze);
    let channel = with_ping_timeout(&pki, &replicas, 10 * TIMEOUT);
    let calls = async {
        assert_eq!(channel.call(Persistence::READ, create).await.expect("repeated"), 7);
        let frozen = replicas.iter().find(|replica| replica.is_first()).expect("one call").address.as_str();
        channel.prefer(frozen);
        assert_eq!(channel.call(Persistence::CHANGE, create).await.expect("sent to the other replica"), 7);
        channel.prefer(frozen);
        assert_ne!(channel.responsive().await.0, frozen);
        channel.prefer(frozen);
        channel.until_bypassed(frozen).await;
        assert_ne!(channel.current().0, frozen);
    };
    tokio::time::timeout(TIMEOUT, calls).await.expect("nothing waits for the ping");
    assert_eq!(replicas[0].calls(), 3);
}

#[tokio::test]
async fn a_read_is_retried_on_another_replica() {
    let (answer, calls) = die_during(Persistence::READ).await;
    assert_eq!((answer.expect("answered"), calls), (7, 2));
}

#[tokio::test]
async fn only_reads_fail_over_after_a_response_timeout() {
    let pki = TestCa::new();
    let limit = Duration::from_secs(2);
    let mut results = Vec::new();
    for persistence in [Persistence::CHANGE, Persistence::READ] {
        let [first, second] = MockReplica::pair(&pki, MockBehavior::Hang);
        let channel = channel(&pki, &[&first.address, &second.address]);
        let result = channel.call(persistence.with_answer_timeout(limit), create).await;
        results.push(result.map_err(|status| status.code()));
    }
    assert_eq!(results, [Err(Code::DeadlineExceeded), Ok(7)]);
}

#[tokio::test]
async fn the_error_lists_all_unreachable_replicas() {
    let pki = TestCa::new();
    let one = unused_address();
    let two = unused_address();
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
    let ours = TestCa::new();
    let theirs = TestCa::new();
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
