//! Every request goes to a server that the test starts.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;

struct Server {
    url: String,
    connections: Arc<AtomicUsize>,
}

/// Sends `response` for every request.
async fn serve(address: &str, response: &str) -> Server {
    let listener = TcpListener::bind((address, 0)).await.expect("a free port");
    let url = format!("http://{}/", listener.local_addr().expect("bound"));
    let server = Server { url, connections: Arc::default() };
    let connections = server.connections.clone();
    let response = format!("HTTP/1.1 {response}");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            connections.fetch_add(1, Ordering::SeqCst);
            let mut lines = BufReader::new(&mut stream).lines();
            while lines.next_line().await.is_ok_and(|line| line.is_some_and(|line| !line.is_empty())) {}
            _ = stream.write_all(response.as_bytes()).await;
        }
    });
    server
}

fn client(allowed: &str) -> HttpClient {
    let allowed = allowed.parse().expect("an allow list");
    HttpClient { allowed, roots: Vec::new(), body_bytes_max: 4, timeout: Duration::from_secs(60) }
}

#[tokio::test]
async fn the_allow_list_applies_to_addresses_names_and_redirects() {
    let inner = serve("127.0.0.1", "200 OK\r\n\r\nlist").await;
    let outer = serve("127.0.0.2", &format!("302 Found\r\nLocation: {}\r\n\r\n", inner.url)).await;
    let urls = [inner.url.clone(), inner.url.replace("127.0.0.1", "localhost"), outer.url];
    for allowed in ["none", "public", "127.0.0.2"] {
        for url in &urls {
            let result = client(allowed).get(url).await;
            assert!(matches!(result, Err(HttpError::NotAllowed(_))), "{allowed}, {url}: {result:?}");
        }
    }
    assert_eq!(inner.connections.load(Ordering::SeqCst), 0);
    for url in &urls {
        assert_eq!(client("127.0.0.1,127.0.0.2").get(url).await, Ok(b"list".to_vec()), "{url}");
    }
}

#[tokio::test]
async fn only_a_complete_response_within_the_limits_is_accepted() {
    for (response, expected) in [
        ("200 OK\r\nContent-Length: 5\r\n\r\n", "larger than the limit of 4 bytes"),
        ("200 OK\r\n\r\nlists", "larger than the limit of 4 bytes"),
        ("200 OK\r\nContent-Length: 4\r\n\r\nli", "the request failed"),
        ("204 No Content\r\n\r\n", "204 No Content"),
        ("404 Not Found\r\n\r\n", "404 Not Found"),
        ("302 Found\r\nLocation: /\r\n\r\n", "more than 5 times"),
    ] {
        let server = serve("127.0.0.1", response).await;
        let error = client("127.0.0.1").get(&server.url).await.expect_err(response).to_string();
        assert!(error.contains(expected), "{response:?}: {error}");
    }
}

#[tokio::test]
async fn a_silent_server_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}/", listener.local_addr().expect("bound"));
    let timeout = Duration::from_millis(100);
    assert_eq!(
        HttpClient { timeout, ..client("127.0.0.1") }.get(&url).await,
        Err(HttpError::Timeout(timeout))
    );
}

#[tokio::test]
async fn a_certificate_with_only_a_common_name_is_explained() {
    let named = |name: &str| {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        (params, rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"))
    };
    let (mut root, root_key) = named("root");
    let (leaf, key) = named("127.0.0.1");
    root.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let roots = vec![root.self_signed(&root_key).expect("a CA").der().to_vec()];
    let leaf = leaf.signed_by(&key, &rcgen::Issuer::new(root, root_key)).expect("a certificate");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("supported versions")
        .with_no_client_auth()
        .with_single_cert(vec![leaf.der().clone()], key.serialize_der().try_into().expect("PKCS #8"));
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.expect("a matching key")));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("https://{}/", listener.local_addr().expect("bound"));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            _ = acceptor.accept(stream).await;
        }
    });
    let client = HttpClient { roots, ..client("127.0.0.1") };
    let download = client.get(&url).await.expect_err("no alternative name").to_string();
    let endpoint = client.endpoint(&url).await.expect("an allowed address");
    let post = endpoint.post(&[], Vec::new()).await.expect_err("no alternative name").error;
    for error in [download, post] {
        assert!(error.contains("only a common name") && error.contains("alternative name"), "{error}");
    }
}

#[test]
fn unsupported_urls_are_explained() {
    let long = format!("http://pki.example/{}", "a".repeat(URL_BYTES_MAX));
    for (url, expected) in [
        ("ldap:///CN=Factory", "ldap: URLs are not supported"),
        ("pki.example/a.crl", "must start with http://"),
        ("http://user:secret@pki.example/", "must not contain a username"),
        (&long, "longer than"),
    ] {
        let error = parse_url(url).expect_err(url).to_string();
        assert!(error.contains(expected) && !error.contains("secret"), "{error}");
    }
    let secure = parse_url("https://pki.example/").expect("valid");
    assert_eq!(redirect_target(&secure, "http://pki.example/"), Err(HttpError::Downgrade));
}
