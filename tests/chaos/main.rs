//! Real processes on hosts of their own that are killed, stopped, cut off, and run out of disk.
//!
//! What fails, what must happen then, and the test that shows it:
//!
//! | what fails | what happens | test |
//! |---|---|---|
//! | a broker node is killed | its sessions end, other nodes are not disturbed, the fence counts it out in time | `quorum::a_broker_that_is_killed_…` |
//! | … and restarts | no fence waits for it, unless the evidence is only a name or a copy | `successor::…` |
//! | a broker node is stopped and runs on | nothing passes for whoever was denied meanwhile | `stopped::…` |
//! | the leader is killed | no acknowledged change is lost, a call that was cut off is unknown, watches resume, elections end in time | `crash::what_is_acknowledged_…` |
//! | a broker is cut off, both ways or one way | it stops by itself, the fence completes without it, it resumes by revision | `cut_off::a_broker_that_…` |
//! | … together with a replica, be it the leader | the lease is not prolonged | `cut_off::a_follower_…`, `cut_off::a_leader_…` |
//! | … where no grace ends | the fence names it as unconfirmed | `cut_off::where_no_grace_ends_…` |
//! | control-plane quorum | no changes; brokers serve inside their lease, then by the stale policy | `quorum::without_a_quorum_…` |
//! | packets between a broker and the replicas | each fence keeps its bound | `quorum::a_fence_over_a_network_…` |
//! | the link between two broker nodes is cut | messages go on where it broke off | `mesh::a_link_that_was_cut_…` |
//! | … for long | it is listed as down, and the log says so once | `mesh::a_link_that_is_down_…` |
//! | a broker node dies or stands still | others go on, and it is linked again when it is back | `mesh::a_node_…` |
//! | a broker node that was removed, or fenced, does not know it | no other hears what its clients send from then on | `mesh::a_node_whose_removal_…`, `mesh::what_a_denied_…` |
//! | all of this, while random clients talk | nothing is lost, doubled or out of order but what the fault excuses | `oracle::…` |
//! | all of this and the control plane, at random, with sessions in the log of messages | no acknowledged message is lost, QoS 2 comes exactly once | `messages::…` |
//! | disk full on a replica | the replica stops and says why, the cluster goes on, it catches up | `disks::a_full_disk_…` |
//! | write-ahead log torn on a replica | it loses nothing acknowledged, or refuses and is replaced as it says | `disks::a_torn_…`, `disks::a_replica_with_a_torn_log_…` |
//! | the data of a replica is gone | it joins anew by a snapshot while changes go on | `disks::a_wiped_replica_…` |
//! | a program is older than what its cluster uses | it is kept out, and nothing else changes | `released::…` |
//! | replicas are replaced and everything is restarted, under load and with a backlog | every acknowledged message is delivered, memory and disk stay bounded, revocations are confirmed | `soak::…` |
//! | nothing at all | those that have nothing to do sleep | `quiet::…` |
//! | a wall clock is wrong | nothing is pruned or expires early, and revocations go through; monotonic clocks decide leases | `clocks::…`, unit tests of `revoq_lease::Freshness` |

mod clocks;
mod crash;
mod cut_off;
mod disks;
mod footprint;
mod mesh;
mod messages;
mod nemesis;
mod oracle;
mod quiet;
mod quorum;
mod random;
mod released;
mod replacement;
mod soak;
mod stopped;
mod successor;
mod support;
mod watchers;
