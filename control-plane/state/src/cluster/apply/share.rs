//! Applies the rule of [`revoq_limits::Pool`] to the limits that count the rows of all tenants.

use revoq_credentials::{Feature, Refusal, TenantName};
use revoq_limits::Pool;

use crate::counts;
use crate::error::Error;
use crate::transaction::{CommandTransaction, check_limit};

/// A limit on rows that belong to tenants or to the cluster.
pub(crate) struct SharedLimit<'a> {
    pub(crate) name: &'a str,
    pub(crate) capacity: u64,
    /// Whether cluster administrators have such rows too, so that a tenth is kept for them.
    pub(crate) has_cluster_rows: bool,
    pub(crate) remedy: &'a str,
}

/// The rows that count towards a [`SharedLimit`].
#[derive(Default)]
pub(crate) struct Holdings {
    pub(crate) all: u64,
    pub(crate) of_cluster: u64,
    /// Those of the tenant that adds one, or `None` if the new row is the cluster's.
    pub(crate) own: Option<u64>,
}

impl Holdings {
    /// Counts rows by their `holders`, for a new row of `tenant`.
    pub(crate) fn count<'a>(
        tenant: Option<&TenantName>,
        holders: impl Iterator<Item = Option<&'a TenantName>>,
    ) -> Holdings {
        let mut holdings = Holdings { own: tenant.map(|_| 0), ..Holdings::default() };
        for holder in holders {
            holdings.all += 1;
            holdings.of_cluster += u64::from(holder.is_none());
            holdings.own = holdings.own.map(|own| own + u64::from(holder == tenant));
        }
        holdings
    }
}

impl SharedLimit<'_> {
    /// Refuses one more row if the limit is reached, or from format 7 on, if the tenant holds its share.
    pub(crate) fn check(
        &self,
        transaction: &CommandTransaction<'_>,
        holdings: &Holdings,
    ) -> Result<(), Error> {
        let SharedLimit { name, capacity, has_cluster_rows, remedy } = *self;
        check_limit(name, holdings.all, capacity, remedy)?;
        if !transaction.uses(Feature::Format7)? {
            return Ok(());
        }
        let pool = Pool { capacity, used: holdings.all, is_shared: counts::counts(transaction)?.tenants > 1 };
        let is_admitted = match holdings.own {
            Some(own) if !has_cluster_rows => pool.admits(own, 1),
            own => pool.admits_beside_cluster(own, holdings.of_cluster, 1),
        };
        if is_admitted {
            return Ok(());
        }
        Err(Refusal::limit(name, capacity, format!("this tenant has reached its share of it, so {remedy}"))
            .into())
    }
}
