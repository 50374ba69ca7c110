//! Single requests whose response body the caller reads, whatever the status.

use http::{Request, Response};
use tokio::time::timeout;

use super::{HttpClient, HttpError, parse_url, read_body};

impl HttpClient {
    /// Redirects are not followed, because the requests carry secrets.
    pub(crate) async fn exchange(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, HttpError> {
        let (head, body) = request.into_parts();
        let url = parse_url(&head.uri.to_string())?;
        let request = self.client_for(&url).await?.request(head.method, url);
        let exchange = async {
            let received = request.headers(head.headers).body(body).send().await?;
            let status = received.status();
            let mut response = Response::new(read_body(received, self.body_bytes_max).await?);
            *response.status_mut() = status;
            Ok(response)
        };
        timeout(self.timeout, exchange).await.map_err(|_| HttpError::Timeout(self.timeout))?
    }
}
