//! Exhausts each pool that tenants share as one tenant, and then uses it as another. `tests/tidy/limits` lists the pools.

mod nodes;
mod replicas;
