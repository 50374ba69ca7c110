//! S3 services with special requirements, as mocks on the loopback interface.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::{Archive, Error, Location};

/// A valid response to both the start and the completion of a multipart upload.
const BODY: &str = "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>";

#[derive(Clone, Copy)]
enum Provider {
    ObjectLock,
    WithoutChecksums,
    /// Receives 256 kbit/s.
    SlowUplink,
}

impl Provider {
    async fn start(self) -> Archive {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let endpoint = format!("http://{}", listener.local_addr().expect("is bound"));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(self.respond(BufReader::new(stream)));
            }
        });
        let variables = [
            ("AWS_ENDPOINT_URL", endpoint.as_str()),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "key"),
        ];
        Archive::open_with(&Location::parse("s3://bucket/plant").expect("is valid"), variables)
            .expect("opens")
    }

    async fn respond(self, mut stream: BufReader<TcpStream>) -> io::Result<()> {
        let mut head = String::new();
        while stream.read_line(&mut head).await? > "\r\n".len() {}
        let length =
            head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
        let mut body = vec![0_u8; length.unwrap_or(0)];
        stream.read_exact(&mut body).await?;
        let has_checksum = head.contains("\nx-amz-checksum-");
        let status = match self {
            Provider::ObjectLock if head.starts_with("PUT") && !has_checksum => "400 Bad Request",
            Provider::WithoutChecksums if has_checksum => "400 Bad Request",
            Provider::SlowUplink => {
                tokio::time::pause();
                tokio::time::sleep(Duration::from_secs(body.len() as u64 / 32_000)).await;
                tokio::time::resume();
                "200 OK"
            }
            _ => "200 OK",
        };
        let headers = format!("etag: 1\r\nconnection: close\r\ncontent-length: {}", BODY.len());
        let response = format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{BODY}");
        stream.write_all(response.as_bytes()).await
    }
}

async fn upload(archive: &Archive, mebibytes: usize) -> Result<(), Error> {
    let mut upload = archive.upload("a");
    upload.write(&vec![0; mebibytes << 20]).await?;
    upload.finish().await.map(drop)
}

#[tokio::test]
async fn a_bucket_with_object_lock_accepts_single_and_multipart_uploads() -> Result<(), Error> {
    let archive = Provider::ObjectLock.start().await;
    upload(&archive, 1).await?;
    upload(&archive, 9).await
}

#[tokio::test]
async fn a_provider_without_checksums_rejects_only_the_first_upload() -> Result<(), Error> {
    let archive = Provider::WithoutChecksums.start().await;
    assert!(upload(&archive, 1).await.is_err());
    upload(&archive, 1).await?;
    upload(&archive, 9).await
}

#[tokio::test]
async fn an_upload_may_take_minutes_on_a_slow_uplink() -> Result<(), Error> {
    let archive = Provider::SlowUplink.start().await;
    upload(&archive, 4).await?;
    upload(&archive, 9).await
}
