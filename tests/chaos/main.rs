//! Chaos tests: real processes on separate hosts are killed, paused, partitioned and run out of disk space.
//!
//! | Fault | Expected behavior | Tests |
//! |---|---|---|
//! | A broker node is killed | Its sessions end, other nodes are unaffected, and fences complete within their bound | `quorum::a_killed_broker_…` |
//! | A killed broker node restarts | No fence waits for the old process, unless the only evidence of its exit is a shared name or a copied proof | `successor::…` |
//! | A broker node is dead without proof | It stays fenced across elections and restarts, and can be declared dead. Removing it does not end the wait | `dead_nodes::…` |
//! | A broker node is paused and resumes | No traffic passes for devices that were denied during the pause | `stopped::…` |
//! | The leader is killed | No acknowledged change is lost, interrupted calls have an unknown outcome, watches resume, and the other replicas commit again | `crash::…` |
//! | A replica hangs, and no ping times out | Cuts, fences, messages, connects and `revoqctl` go on, and no lease lapses | `frozen::…` |
//! | A broker is partitioned in one or both directions | It stops serving, the fence completes without it, and it later resumes from its last revision | `cut_off::a_partitioned_broker_…`, `cut_off::a_broker_that_…` |
//! | A broker is partitioned together with a follower or the leader | Its lease is not extended | `cut_off::a_follower_…`, `cut_off::a_leader_…` |
//! | A broker is partitioned and the grace period is unlimited | The fence lists it as unconfirmed | `cut_off::with_unlimited_grace_…` |
//! | The control plane loses its quorum | Changes are rejected. Brokers serve until their lease expires, and then follow the stale policy | `quorum::without_a_quorum_…` |
//! | Packets between a broker and the replicas are lost | Every fence completes within its bound | `quorum::a_fence_meets_its_bound_…` |
//! | A mesh link is cut | Forwarding resumes without loss when the link heals | `mesh::a_cut_link_…` |
//! | A mesh link stays down | It is listed as down and logged once | `mesh::a_link_that_is_down_…` |
//! | A broker node is killed or paused | The other nodes keep forwarding, and relink when it returns | `mesh::a_killed_or_paused_node_…` |
//! | A broker node is unaware that it was removed or fenced | No other node accepts its clients' later messages | `mesh::a_removed_node_…`, `mesh::a_fenced_node_…` |
//! | Mesh links and broker nodes fail under randomized clients | No message is lost, duplicated or reordered unless the fault excuses it | `oracle::…` |
//! | Broker nodes and replicas fail at random, with replicated sessions | No acknowledged message is lost, and QoS 2 is delivered exactly once | `messages::…` |
//! | Links, disks or processes are slow, or a disk hangs | Revocations commit, and messages are acknowledged and delivered, while the fault lasts | `slow::…` |
//! | A replica's disk is full | The replica exits with an explanation, the cluster continues, and the replica later catches up | `disks::a_full_disk_…` |
//! | A tenant fills the disks | Additions are refused, and denials succeed, also after a restart | `low_disk::…` |
//! | A replica's write-ahead log is torn | The replica loses no acknowledged change, or refuses to start and explains how to replace it | `disks::a_torn_…`, `disks::a_replica_with_a_torn_log_…` |
//! | A replica's data is lost | It rejoins from a snapshot while changes continue | `disks::a_wiped_replica_…` |
//! | Replicas are replaced and all processes restart, under load and with a backlog | Every acknowledged message is delivered, memory and disk stay bounded, and revocations are confirmed | `soak::…` |
//! | None, but subscribers join and leave under load | No acknowledged message is lost, also in shared subscriptions with clean and persistent members | `churn::…` |
//! | None | Idle processes rarely wake up | `quiet::…` |
//! | A wall clock is wrong | Nothing is pruned or expires early, and revocations succeed. Leases use monotonic clocks | `clocks::…`, unit tests of `revoq_lease::LeaseFreshness` |

mod churn;
mod clocks;
mod crash;
mod cut_off;
mod dead_nodes;
mod disks;
mod footprint;
mod frozen;
mod low_disk;
mod mesh;
mod messages;
mod nemesis;
mod oracle;
mod quiet;
mod quorum;
mod random;
mod replacement;
mod slow;
mod soak;
mod stopped;
mod successor;
mod support;
mod watchers;
