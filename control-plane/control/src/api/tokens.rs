//! Device tokens.

use revoq_credentials::Token;
use revoq_credentials::query::TokenFilter;
use revoq_proto::convert::values::optional_time;
use revoq_proto::convert::{parse, parse_optional};
use revoq_proto::v1;
use revoq_proto::v1::tokens_server::Tokens;
use tonic::{Request, Response, Status, async_trait};

use super::{Api, answer, call, denied_by, next_page_token, optional_state, part};
use crate::operations::Seen;

#[async_trait]
impl Tokens for Api {
    async fn create(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Result<Response<v1::CreateTokenResponse>, Status> {
        let (caller, request) = call(request);
        answer(async {
            let (tenant, device) = (parse("tenant", &request.tenant)?, parse("device", &request.device)?);
            let given = parse_optional("text", &request.text)?;
            let not_after = optional_time(request.not_after_ms);
            let added = self.operations.create_token(&caller, tenant, device, not_after, given).await?;
            Ok(v1::CreateTokenResponse {
                token: Some(v1::Token::from(&added.token)),
                text: added.text.map(|text| text.as_str().to_owned()).unwrap_or_default(),
                revision: added.revision.0,
            })
        })
        .await
    }

    async fn list(
        &self,
        request: Request<v1::ListTokensRequest>,
    ) -> Result<Response<v1::ListTokensResponse>, Status> {
        let (caller, request) = call(request);
        answer(async {
            let tenant = parse("tenant", &request.tenant)?;
            let device = parse_optional("device", &request.device)?;
            let filter = TokenFilter { device, state: optional_state(request.state)? };
            let part = part(request.page_size, &request.page_token)?;
            let listed = self.operations.list_tokens(&caller, &tenant, &filter, &part).await?;
            Ok(v1::ListTokensResponse {
                tokens: listed.items.into_iter().map(seen).collect(),
                next_page_token: next_page_token(listed.next),
                revision: listed.revision.0,
            })
        })
        .await
    }

    async fn show(&self, request: Request<v1::ShowTokenRequest>) -> Result<Response<v1::Token>, Status> {
        let (caller, request) = call(request);
        answer(async { Ok(seen(self.operations.show_token(&caller, &parse("id", &request.id)?).await?)) })
            .await
    }
}

pub(super) fn seen(seen: Seen<Token>) -> v1::Token {
    let (denied_by, effective_state) = denied_by(seen.denied_by);
    v1::Token { denied_by, effective_state, ..v1::Token::from(&seen.item) }
}
