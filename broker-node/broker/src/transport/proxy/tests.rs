use rand::{RngExt, SeedableRng};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use super::*;

/// Builds a version 2 header with this command, family and body.
fn binary(command: u8, family: u8, body: &[u8]) -> Vec<u8> {
    let length = u16::try_from(body.len()).expect("the length should fit").to_be_bytes();
    [&SIGNATURE[..], &[command, family], &length, body].concat()
}

const V4: [u8; 12] = [203, 0, 113, 7, 192, 0, 2, 1, 0xd4, 0x31, 0x22, 0xb3];

fn v6() -> Vec<u8> {
    let client = [0x20, 0x01, 0x0d, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7];
    [&client[..], &[0xff; 16], &[0xd4, 0x31, 0x22, 0xb3]].concat()
}

/// Sends `bytes` in chunks of `size`, and returns the parse result and the unread remainder.
async fn read_from(bytes: &[u8], size: usize) -> (Result<Option<SocketAddr>, ProxyHeaderError>, Vec<u8>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let mut client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connect failed");
    let (mut server, _) = listener.accept().await.expect("accept failed");
    client.set_nodelay(true).expect("cannot set TCP_NODELAY");
    let send = async {
        for piece in bytes.chunks(size) {
            // The reader may have given up.
            let _ = client.write_all(piece).await;
            tokio::task::yield_now().await;
        }
        drop(client);
    };
    let read = async {
        let read = read(&mut server).await;
        let mut rest = Vec::new();
        if read.is_ok() {
            server.read_to_end(&mut rest).await.expect("the stream should end cleanly");
        }
        (read, rest)
    };
    tokio::join!(read, send).0
}

fn address(text: &str) -> Result<Option<SocketAddr>, ProxyHeaderError> {
    Ok(Some(text.parse().expect("an address")))
}

#[tokio::test]
async fn headers_yield_the_client_address_and_consume_nothing_else() {
    let with_extensions = [&V4[..], &[0x03, 0, 4, 1, 2, 3, 4]].concat();
    for (header, expected) in [
        (b"PROXY TCP4 203.0.113.7 192.0.2.1 54321 8883\r\n".to_vec(), address("203.0.113.7:54321")),
        (b"PROXY TCP6 ::1 127.0.0.1 54321 8883\r\n".to_vec(), address("[::1]:54321")),
        (b"PROXY TCP4 127.0.0.1 ::1 54321 8883\r\n".to_vec(), address("127.0.0.1:54321")),
        (binary(0x21, 0x11, &[0; 20_000]), address("0.0.0.0:0")),
        (b"PROXY TCP6 2001:db8::7 ffff::1 54321 8883\r\n".to_vec(), address("[2001:db8::7]:54321")),
        (b"PROXY UNKNOWN\r\n".to_vec(), Ok(None)),
        (b"PROXY UNKNOWN ffff::1 ffff::1 65535 65535\r\n".to_vec(), Ok(None)),
        (binary(0x21, 0x11, &V4), address("203.0.113.7:54321")),
        (binary(0x21, 0x11, &with_extensions), address("203.0.113.7:54321")),
        (binary(0x21, 0x21, &v6()), address("[2001:db8::7]:54321")),
        (binary(0x20, 0x00, &[]), Ok(None)),
        (binary(0x20, 0x11, &V4), Ok(None)),
        (binary(0x21, 0x00, &[1, 2, 3]), Ok(None)),
        (binary(0x21, 0x31, &[0; 216]), Ok(None)),
    ] {
        let bytes = [&header[..], b"\x10\x0c\n"].concat();
        for size in [1, 5, bytes.len()] {
            let shown = String::from_utf8_lossy(&header);
            assert_eq!(read_from(&bytes, size).await, (expected, b"\x10\x0c\n".to_vec()), "{shown}");
        }
    }
}

#[tokio::test]
async fn invalid_headers_are_rejected() {
    let long = format!("PROXY UNKNOWN {}\r\n", "x".repeat(100));
    let short = |bytes: &[u8]| bytes.to_vec();
    for (bytes, fault) in [
        (short(b"\x10\x12\0\x04MQTT\x04\x02\0\x3c\0\0"), ProxyHeaderError::Missing),
        (short(b"\x16\x03\x01\x02\0\x01\0\x01\xfc\x03\x03\0\0"), ProxyHeaderError::Missing),
        (short(b"POST /mqtt HTTP/1.1\r\n\r\n"), ProxyHeaderError::Missing),
        (short(b"PROXY TCP4 203.0.113.7 192.0.2.1 54321\r\n"), ProxyHeaderError::Malformed),
        (short(b"PROXY TCP4 203.0.113.7 192.0.2.1 54321 8883 \r\n"), ProxyHeaderError::Malformed),
        (short(b"PROXY TCP4  203.0.113.7 192.0.2.1 54321 8883\r\n"), ProxyHeaderError::Malformed),
        (short(b"PROXY TCP4 203.0.113.256 192.0.2.1 54321 8883\r\n"), ProxyHeaderError::Malformed),
        (short(b"PROXY TCP4 2001:db8::7 ffff::1 54321 8883\r\n"), ProxyHeaderError::Malformed),
        (short(b"PROXY TCP4 203.0.113.7 192.0.2.1 +4321 8883\r\n"), ProxyHeaderError::Malformed),
        (short(b"PROXY TCP4 203.0.113.7 192.0.2.1 65536 8883\r\n"), ProxyHeaderError::Malformed),
        (short(b"PROXY TCP4 203.0.113.7 192.0.2.1 54321 8883\n"), ProxyHeaderError::Malformed),
        (short(b"PROXY UDP4 203.0.113.7 192.0.2.1 54321 8883\r\n"), ProxyHeaderError::Malformed),
        (short(b"PROXY TCP4 \xff\xff\r\n"), ProxyHeaderError::Malformed),
        (long.into_bytes(), ProxyHeaderError::Malformed),
        (binary(0x31, 0x11, &V4), ProxyHeaderError::Malformed),
        (binary(0x22, 0x11, &V4), ProxyHeaderError::Malformed),
        (binary(0x21, 0x12, &V4), ProxyHeaderError::Malformed),
        (binary(0x21, 0x11, &V4[..11]), ProxyHeaderError::Malformed),
        (binary(0x21, 0x21, &V4), ProxyHeaderError::Malformed),
        (short(b""), ProxyHeaderError::Disconnected),
        (short(b"PROXY TCP4 203.0.113.7"), ProxyHeaderError::Disconnected),
        (binary(0x21, 0x11, &V4)[..20].to_vec(), ProxyHeaderError::Disconnected),
    ] {
        for size in [1, bytes.len().max(1)] {
            let shown = String::from_utf8_lossy(&bytes);
            assert_eq!(read_from(&bytes, size).await.0, Err(fault), "{shown}");
        }
    }
}

#[test]
fn random_input_does_not_panic() {
    let mut random = rand::rngs::SmallRng::seed_from_u64(1);
    for _ in 0..20_000 {
        let mut bytes: Vec<u8> = (0..random.random_range(0..80_usize)).map(|_| random.random()).collect();
        let _ = parse_text(&[PREFIX, &bytes, b"\r\n"].concat());
        let mut head = [0; HEADER_SIZE];
        random.fill(&mut head[..]);
        head[12] = 0x20 | random.random_range(0..2_u8);
        head[13] = [0x00, 0x11, 0x21, 0x31, 0xff][random.random_range(0..5)];
        if body_size(&head).is_ok() {
            bytes.truncate(random.random_range(0..80));
            let _ = parse_binary(&head, &bytes);
        }
    }
}

#[tokio::test]
async fn mutated_headers_have_the_same_result_however_they_are_split() {
    let mut random = rand::rngs::SmallRng::seed_from_u64(2);
    let headers = [
        b"PROXY TCP4 203.0.113.7 192.0.2.1 54321 8883\r\n".to_vec(),
        b"PROXY TCP6 ::1 127.0.0.1 54321 8883\r\n".to_vec(),
        binary(0x21, 0x11, &V4),
        binary(0x21, 0x21, &v6()),
    ];
    let mut accepted = 0;
    for header in headers.iter().cycle().take(400) {
        let mut bytes = [&header[..], b"\x10\x0c\n"].concat();
        let at = random.random_range(0..header.len());
        match random.random_range(0..4) {
            0 => bytes[at] ^= 1_u8 << random.random_range(0..8_u8),
            1 => bytes.insert(at, random.random()),
            2 => _ = bytes.remove(at),
            _ => bytes.truncate(at + 1),
        }
        let whole = read_from(&bytes, bytes.len()).await;
        assert_eq!(read_from(&bytes, random.random_range(1..20)).await, whole, "{bytes:?}");
        accepted += usize::from(whole.0.is_ok());
    }
    assert!((1..400).contains(&accepted), "the mutations should produce valid and invalid headers");
}
