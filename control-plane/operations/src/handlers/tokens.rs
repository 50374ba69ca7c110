//! Device tokens.

use revoq_api::AuthenticatedCaller;
use revoq_credentials::Token;
use revoq_credentials::query::TokenFilter;
use revoq_proto::convert::values::optional_time;
use revoq_proto::convert::{parse, parse_optional};
use revoq_proto::v1;
use revoq_replica::Error;

use super::{Handlers, denied_by, next_page_token, optional_state, page_request};
use crate::admin::WithInheritedDenial;

impl Handlers {
    pub(super) async fn create_token(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, Error> {
        let (tenant, device) = (parse("tenant", &request.tenant)?, parse("device", &request.device)?);
        let given = parse_optional("text", &request.text)?;
        let not_after = optional_time(request.not_after_ms);
        let added = self.operations.create_token(caller, tenant, device, not_after, given).await?;
        Ok(v1::CreateTokenResponse {
            token: Some(v1::Token::from(&added.token)),
            text: added.text.map(|text| text.as_str().to_owned()).unwrap_or_default(),
            revision: added.revision.0,
        })
    }

    pub(super) async fn list_tokens(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListTokensRequest,
    ) -> Result<v1::ListTokensResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let device = parse_optional("device", &request.device)?;
        let filter = TokenFilter { device, state: optional_state(request.state)? };
        let paging = page_request(request.page_size, &request.page_token)?;
        let listed = self.operations.list_tokens(caller, &tenant, &filter, &paging).await?;
        Ok(v1::ListTokensResponse {
            tokens: listed.items.into_iter().map(effective).collect(),
            next_page_token: next_page_token(listed.next),
            revision: listed.revision.0,
        })
    }

    pub(super) async fn show_token(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ShowTokenRequest,
    ) -> Result<v1::Token, Error> {
        Ok(effective(self.operations.show_token(caller, &parse("id", &request.id)?).await?))
    }
}

pub(super) fn effective(effective: WithInheritedDenial<Token>) -> v1::Token {
    let (denied_by, effective_state) = denied_by(effective.denied_by);
    v1::Token { denied_by, effective_state, ..v1::Token::from(&effective.item) }
}
