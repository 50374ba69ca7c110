//! Single requests whose response body the caller reads, whatever the status.

use futures_util::future::BoxFuture;
use oauth2::{AsyncHttpClient, HttpRequest, HttpResponse};
use tokio::time::timeout;

use super::{HttpClient, HttpError, parse_url};

impl HttpClient {
    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let url = parse_url(&head.uri.to_string())?;
        let request = self.client_for(&url).await?.request(head.method, url);
        let exchange = async {
            let received = request.headers(head.headers).body(body).send().await?;
            let status = received.status();
            let mut response = HttpResponse::new(self.read(received).await?);
            *response.status_mut() = status;
            Ok(response)
        };
        timeout(self.timeout, exchange).await.map_err(|_| HttpError::Timeout(self.timeout))?
    }
}

/// Redirects are not followed, because the requests carry secrets.
impl<'c> AsyncHttpClient<'c> for HttpClient {
    type Error = HttpError;
    type Future = BoxFuture<'c, Result<HttpResponse, HttpError>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(self.exchange(request))
    }
}
