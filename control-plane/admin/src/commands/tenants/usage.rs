//! `revoqctl tenant usage`.

use std::cell::RefCell;
use std::collections::BTreeSet;

use revoq_credentials::TenantName;
use revoq_proto::v1;
use revoq_proto::v1::usage_client::UsageClient;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::pages::{self, FetchedPage};
use crate::error::Error;
use crate::output::{OutputFormat, details, rows};
use crate::view::{UsageList, UsageReport};

pub(super) async fn run(app: &mut CommandContext<'_>, name: Option<TenantName>) -> Result<(), Error> {
    let api = app.api()?.quiet();
    let missing = RefCell::new(BTreeSet::new());
    let fetch = async |page_size, page_token| {
        let tenant = name.as_ref().map_or_default(ToString::to_string);
        let page =
            api.read(v1::ListUsageRequest { tenant, page_size, page_token }, rpc!(UsageClient::list)).await?;
        missing.borrow_mut().extend(page.missing);
        let items = page.tenants.into_iter().map(UsageReport::from).collect();
        Ok::<_, Error>(FetchedPage { items, next_page_token: page.next_page_token, revision: page.revision })
    };
    let list = pages::collect("tenants", None, fetch).await?;
    let list = UsageList {
        revision: list.revision.unwrap_or_default(),
        items: list.items,
        missing: Vec::from_iter(missing.into_inner()),
    };
    let printed = app.output.document_or_text(&list, || match list.items.as_slice() {
        [only] => details(only),
        several => rows(several),
    });
    if app.output.format() == OutputFormat::Table {
        app.note("Each broker node counts messages and bytes from its start.");
    }
    app.warn(&list.warnings());
    printed
}
