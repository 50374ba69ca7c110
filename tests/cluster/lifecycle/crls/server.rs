//! A web server on the loopback interface that publishes one file.

use std::sync::Arc;

use anyhow::Result;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

pub(crate) struct FileServer {
    pub(crate) url: String,
    response: Arc<Mutex<Vec<u8>>>,
}

impl FileServer {
    /// Serves until the test's runtime ends.
    pub(crate) async fn start(file: &[u8]) -> Result<FileServer> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let server =
            FileServer { url: format!("http://{}/ca.crl", listener.local_addr()?), response: Arc::default() };
        server.publish(file);
        let response = server.response.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(respond(stream, response.lock().clone()));
            }
        });
        Ok(server)
    }

    pub(crate) fn publish(&self, file: &[u8]) {
        self.publish_with_length(file, file.len());
    }

    pub(crate) fn publish_with_length(&self, file: &[u8], length: usize) {
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n");
        *self.response.lock() = [head.as_bytes(), file].concat();
    }
}

async fn respond(mut stream: TcpStream, response: Vec<u8>) -> std::io::Result<()> {
    let mut lines = BufReader::new(&mut stream).lines();
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    stream.write_all(&response).await
}
