//! The state as it would be after the declarations so far, and the result of comparing a declaration with it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};

use futures_util::future::BoxFuture;
use revoq_api::ApiError;
use revoq_credentials::{Attachment, PolicyName, State, TenantName};
use revoq_integrations::outbound::{AllowList, HttpError, resolve};
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader, Rows};
use revoq_state::Operation;
use tokio::time::timeout;

use crate::access::AuthorizationProof;
use crate::admin::cluster::outbound::allow_list;
use crate::admin::outbound_queues::RESOLVE_TIMEOUT;
use crate::admin::pipeline::{self, Cuts};

/// The attachments of a tenant, by policy.
pub(super) type Attachments = BTreeMap<PolicyName, BTreeSet<Attachment>>;

/// `None` if the object is as declared.
pub(super) type Compared<'a> = Result<Option<Difference<'a>>, Obstacle>;

/// The rehearsal of a request's declarations.
pub(super) struct Rehearsal {
    /// Its cuts are those of the present declaration.
    state: pipeline::Rehearsal,
    pub(super) prune: bool,
    pub(super) dry_run: bool,
    /// The warnings about the present declaration.
    pub(super) warnings: Vec<String>,
    /// The cuts of the earlier declarations.
    earlier_cuts: Cuts,
    /// The sessions that policies and labels cut, which no filter selects.
    pub(super) locked_out: DistinctSessions,
    /// The number of credentials that the removals delete. Only counted if `revocation_threshold` is set.
    pub(super) deleted: u64,
    /// The operations on one tenant's devices, policies and topic maps, which are committed together.
    pub(super) staged: Vec<Operation>,
    /// Read once for each tenant, because finding the attachments of one policy scans all of them.
    pub(super) attachments: BTreeMap<TenantName, Attachments>,
}

/// Holds each session once, however many declarations cut it.
#[derive(Default)]
pub(super) struct DistinctSessions(pub(super) BTreeMap<(String, String, u64, u64), v1::Session>);

impl DistinctSessions {
    pub(super) fn insert(&mut self, session: v1::Session) {
        let key = (session.tenant.clone(), session.client_id.clone(), session.node, session.connection);
        self.0.insert(key, session);
    }
}

/// The object that a declaration names.
pub(super) struct Target<'a> {
    pub(super) permit: AuthorizationProof<'a>,
    pub(super) tenant: TenantName,
    pub(super) name: String,
    pub(super) remove: bool,
}

/// How an object differs from its declaration.
pub(super) struct Difference<'a> {
    pub(super) before: Option<Object>,
    pub(super) after: Option<Object>,
    /// The fields whose secrets are replaced.
    pub(super) secrets: Vec<&'static str>,
    pub(super) commit: Commit<'a>,
}

/// How to make a rehearsed change.
pub(super) enum Commit<'a> {
    Operations(Vec<Operation>),
    /// An operation that does more than propose a command. A dry run never polls it.
    Call(BoxFuture<'a, Result<v1::ChangeResponse, ApiError>>),
    /// See [`Rehearsal::staged`].
    Staged,
}

/// Why an object is not changed.
pub(super) enum Obstacle {
    /// The change would lift a denial or lose messages. The other declarations are still applied.
    Withheld(String),
    Failed(Error),
}

impl<E: Into<Error>> From<E> for Obstacle {
    fn from(error: E) -> Obstacle {
        Obstacle::Failed(error.into())
    }
}

impl<'a> Difference<'a> {
    pub(super) fn new(before: Option<Object>, after: Option<Object>, commit: Commit<'a>) -> Difference<'a> {
        Difference { before, after, secrets: Vec::new(), commit }
    }
}

impl Rehearsal {
    pub(super) fn new(state: pipeline::Rehearsal, prune: bool, dry_run: bool) -> Rehearsal {
        Rehearsal {
            state,
            prune,
            dry_run,
            warnings: Vec::new(),
            earlier_cuts: Cuts::default(),
            locked_out: DistinctSessions::default(),
            deleted: 0,
            staged: Vec::new(),
            attachments: BTreeMap::new(),
        }
    }

    /// Performs operations that are committed as they are.
    pub(super) fn propose(&mut self, operations: Vec<Operation>) -> Result<Commit<'static>, Error> {
        operations.iter().try_for_each(|operation| self.perform(operation).map(drop))?;
        Ok(Commit::Operations(operations))
    }

    /// Performs an operation that is committed together with the other staged ones.
    pub(super) fn stage(&mut self, operation: Operation) -> Result<(), Error> {
        self.perform(&operation)?;
        self.staged.push(operation);
        Ok(())
    }

    pub(super) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Ends a declaration whose changes are to be committed.
    pub(super) fn keep_cuts(&mut self) {
        self.earlier_cuts.append(std::mem::take(&mut self.state.cuts));
    }

    /// Ends a declaration of a tenant in which nothing is committed.
    pub(super) fn forget_tenant(&mut self) {
        self.cuts = Cuts::default();
        self.staged.clear();
    }

    /// Releases the snapshot, and returns the filters and the sessions of everything that is cut.
    pub(super) fn into_cuts(self) -> (Cuts, DistinctSessions) {
        (self.earlier_cuts, self.locked_out)
    }

    /// Fails unless `outbound_allow` will allow a host. Returns whether it does already, so that the host may be
    /// contacted.
    pub(super) async fn check_host(&mut self, field: &'static str, host: &str) -> Result<bool, Error> {
        let current = allow_list(&*self.current)?;
        let proposed = allow_list(&*self)?;
        if is_forbidden(&proposed, host).await {
            return Err(Error::invalid(field, host, "add its address to the setting outbound_allow"));
        }
        Ok(current.has_entries_of(&proposed) || !is_forbidden(&current, host).await)
    }
}

impl Deref for Rehearsal {
    type Target = pipeline::Rehearsal;

    fn deref(&self) -> &pipeline::Rehearsal {
        &self.state
    }
}

impl DerefMut for Rehearsal {
    fn deref_mut(&mut self) -> &mut pipeline::Rehearsal {
        &mut self.state
    }
}

impl Reader for Rehearsal {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.state.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.state.scan(from, to, limit)
    }
}

async fn is_forbidden(list: &AllowList, host: &str) -> bool {
    matches!(timeout(RESOLVE_TIMEOUT, resolve(list, host)).await, Ok(Err(HttpError::NotAllowed(_))))
}

/// Describes a state that is a denial.
pub(super) fn denial(subject: &str, state: State) -> Option<String> {
    state.is_denied().then(|| format!("{subject} is {state}"))
}

/// Withholds the removal of a denied object, which a later declaration could otherwise create again.
pub(super) fn check_not_denied(denial: Option<String>) -> Result<(), Obstacle> {
    denial.map_or(Ok(()), |denial| {
        Err(Obstacle::Withheld(format!("{denial}, and removing it would forget that")))
    })
}
