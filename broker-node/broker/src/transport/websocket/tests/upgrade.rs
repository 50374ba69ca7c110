use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use super::super::{WebSocketOptions, WebSocketUpgradeError, upgrade};

const GOOD: [(&str, &str); 6] = [
    ("Host", "localhost"),
    ("Connection", "keep-alive, Upgrade"),
    ("Upgrade", "websocket"),
    ("Sec-WebSocket-Version", "13"),
    ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ("Sec-WebSocket-Protocol", "mqtt"),
];

fn options(origins: &[&str]) -> WebSocketOptions {
    WebSocketOptions {
        path: "/mqtt".to_owned(),
        origins: origins.iter().map(ToString::to_string).collect(),
        ..WebSocketOptions::default()
    }
}

fn request(line: &str, headers: &[(&str, &str)]) -> String {
    let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    format!("{line}\r\n{headers}\r\n")
}

/// Builds a valid request with one header replaced, or omitted if `value` is empty.
fn with(name: &str, value: &str) -> String {
    let mut headers: Vec<_> = GOOD.into_iter().filter(|(known, _)| *known != name).collect();
    if !value.is_empty() {
        headers.push((name, value));
    }
    request("GET /mqtt HTTP/1.1", &headers)
}

/// Returns the response, and whether the upgrade succeeded.
async fn response(options: &WebSocketOptions, request: &str) -> (String, bool) {
    let (mut client, server) = duplex(128 * 1024);
    client.write_all(request.as_bytes()).await.expect("write failed");
    let upgraded = match upgrade(server, options, 1000).await {
        Ok(_) => true,
        Err(WebSocketUpgradeError::ErrorSent(..)) => false,
        Err(WebSocketUpgradeError::Disconnected) => panic!("the client is still connected"),
    };
    let mut response = String::new();
    client.read_to_string(&mut response).await.expect("text");
    (response, upgraded)
}

#[tokio::test]
async fn a_good_request_is_answered_with_its_subprotocol() {
    for (offered, chosen) in [
        ("mqtt", "mqtt"),
        ("mqttv3.1", "mqttv3.1"),
        ("chat, mqttv3.1,mqtt", "mqttv3.1"),
        ("mqtt , mqttv3.1", "mqtt"),
    ] {
        let (response, upgraded) = response(&options(&[]), &with("Sec-WebSocket-Protocol", offered)).await;
        assert!(upgraded && response.starts_with("HTTP/1.1 101 Switching Protocols\r\n"), "{response}");
        let response = response.to_ascii_lowercase();
        // The example of RFC 6455 section 1.3.
        assert!(
            response.contains("\r\nsec-websocket-accept: s3pplmbitxaq9kygzzhzrbk+xoo=\r\n"),
            "{response}"
        );
        assert!(response.contains(&format!("\r\nsec-websocket-protocol: {chosen}\r\n")), "{response}");
        assert!(response.ends_with("\r\n\r\n"));
    }
    let (_, upgraded) = response(&options(&[]), &request("GET /mqtt?token=1 HTTP/1.1", &GOOD)).await;
    assert!(upgraded, "the query string is not part of the path");
}

#[tokio::test]
async fn invalid_requests_get_a_specific_error_response() {
    let long = "x".repeat(66_000);
    for (request, status, text) in [
        (request("GET / HTTP/1.1", &GOOD), "404 Not Found", "not served at this path"),
        (request("GET /mqtt/ HTTP/1.1", &GOOD), "404 Not Found", "not served at this path"),
        (request("POST /mqtt HTTP/1.1", &GOOD), "405 Method Not Allowed", "Allow: GET\r\n"),
        (request("GET /mqtt HTTP/1.0", &GOOD), "400 Bad Request", "HTTP/1.1"),
        ("\u{10}\u{12}\0\u{4}MQTT\r\n\r\n".to_owned(), "400 Bad Request", "HTTP/1.1"),
        (
            request("GET /mqtt HTTP/1.1", &[("Host", "a")]),
            "426 Upgrade Required",
            "Sec-WebSocket-Version: 13\r\n",
        ),
        (with("Sec-WebSocket-Version", "8"), "426 Upgrade Required", "Sec-WebSocket-Version: 13\r\n"),
        (with("Upgrade", "h2c"), "426 Upgrade Required", "version 13"),
        (with("Sec-WebSocket-Key", "c2hvcnQ="), "400 Bad Request", "16 bytes"),
        (with("Sec-WebSocket-Protocol", ""), "400 Bad Request", "must offer mqtt"),
        (with("Sec-WebSocket-Protocol", "chat, MQTT"), "400 Bad Request", "must offer mqtt"),
        (with("X-Long", &long), "431 Request Header Fields Too Large", "65536"),
        (format!("{}\u{2}", with("", "")), "400 Bad Request", "unexpected data"),
    ] {
        let (response, upgraded) = response(&options(&[]), &request).await;
        assert!(!upgraded, "{request}");
        assert!(response.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{request}: {response}");
        assert!(response.contains(text), "{request}: {response}");
    }
}

#[tokio::test]
async fn an_origin_is_accepted_if_it_is_listed_or_the_list_is_empty() {
    let listed = options(&["https://console.example.com", "null"]);
    for (origin, is_allowed) in [
        ("https://console.example.com", true),
        ("HTTPS://Console.Example.COM", true),
        ("null", true),
        ("", true),
        ("https://example.com", false),
        ("https://console.example.com.evil.example", false),
        ("http://console.example.com", false),
    ] {
        let (listed_response, upgraded) = response(&listed, &with("Origin", origin)).await;
        assert_eq!(upgraded, is_allowed, "{origin}");
        assert_eq!(listed_response.starts_with("HTTP/1.1 403 Forbidden\r\n"), !is_allowed, "{origin}");
        assert!(response(&options(&[]), &with("Origin", origin)).await.1, "{origin}: there is no list");
    }
}

#[tokio::test]
async fn fragmented_and_truncated_requests_are_handled() {
    let (mut client, server) = duplex(16);
    let send = async {
        for byte in with("", "").bytes() {
            client.write_all(&[byte]).await.expect("write failed");
        }
        let mut response = [0; 12];
        client.read_exact(&mut response).await.expect("a response");
        assert_eq!(&response, b"HTTP/1.1 101");
        drop(client);
    };
    let listed = options(&[]);
    let (upgraded, ()) = tokio::join!(upgrade(server, &listed, 1000), send);
    assert!(!matches!(upgraded, Err(WebSocketUpgradeError::ErrorSent(..))));
    let (mut client, server) = duplex(1000);
    client.write_all(b"GET /mqtt HT").await.expect("write failed");
    drop(client);
    assert!(matches!(upgrade(server, &listed, 1000).await, Err(WebSocketUpgradeError::Disconnected)));
}
