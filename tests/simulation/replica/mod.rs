//! A simulated control-plane replica: its log, state machine, leases, and streams to brokers and peers.
//!
//! It uses the real `revoq_credentials::apply` and `revoq_lease::LeaseTracker`, and drives them in the same
//! order as control-plane/control. Each file names the code that it models.

mod asking;
mod feed;
mod fences;
mod keeper;
mod liaison;
mod machine;
mod outbound;
mod process;
mod watchers;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use revoq_credentials::Fingerprint;
use revoq_lease::Batch;

use asking::{Ask, Awaiting, Reply, Waiting};
pub(crate) use feed::Next;
pub(crate) use fences::Watched;
use keeper::Keeper;
use liaison::Liaison;
pub(crate) use machine::{Answered, Image, Machine, SUCCESSOR};
use watchers::Watcher;

use crate::clock::{Clock, Time};
use crate::engine::{Engine, What};
use crate::fault::Fault;
use crate::packet::{Address, Packet, Request, Response, Said, Timer};
use crate::raft::{Leadership, Log, Raft};

#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) seat: u8,
    pub(crate) clock: Clock,
    pub(crate) raft: Raft,
    pub(crate) machine: Machine,
    pub(crate) keeper: Keeper,
    liaison: Liaison,
    /// The brokers' watch streams by stream ID, and the stream ID of each node.
    watchers: BTreeMap<u64, Watcher>,
    stream_of: BTreeMap<u64, u64>,
    /// The relay streams of other replicas, while this one is the leader.
    liaisons: BTreeSet<u64>,
    asks: BTreeMap<u64, Ask>,
    /// The ID of the request that each call to the leader belongs to.
    calls: BTreeMap<u64, u64>,
    /// Pending proposals by log index.
    waiting: BTreeMap<u64, Waiting>,
    awaiting: Vec<Awaiting>,
    /// Leadership proofs in flight.
    reads: BTreeMap<u64, Purpose>,
    /// Certificates whose use brokers have reported, but which is not in the log yet.
    used: BTreeSet<Fingerprint>,
    /// The last index that was reported to the oracle as committed.
    told_committed: u64,
    applying: bool,
    raft_timer: Time,
    noticed: Leadership,
    /// The address that each member last sent from. A replica that has just joined has no other way to reach
    /// them.
    heard_from: BTreeMap<u64, Address>,
}

/// The reason for a leadership proof.
#[derive(Debug)]
enum Purpose {
    Grants(Batch),
    /// Lets the keeper serve `revision`, either for a fence or after an election.
    Settle {
        revision: u64,
        fence: Option<u64>,
    },
    Index(Reply),
}

impl Replica {
    /// Creates a replica from a snapshot, with a log that starts after it.
    pub(crate) fn new(seat: u8, id: u64, clock: Clock, image: &Rc<Image>, engine: &Engine) -> Replica {
        // `SkippedWrite` affects a single replica, so that its digest differs from the others.
        let fault = engine.fault.filter(|fault| *fault != Fault::SkippedWrite || seat == 1);
        let log = Log::new(image.at, Rc::clone(&image.members));
        Replica {
            seat,
            clock,
            raft: Raft::new(id, log, fault),
            machine: Machine::new(image, engine.plan.ring, engine.plan.changes_kept, fault),
            keeper: Keeper::new(&engine.plan),
            liaison: Liaison::default(),
            watchers: BTreeMap::new(),
            stream_of: BTreeMap::new(),
            liaisons: BTreeSet::new(),
            asks: BTreeMap::new(),
            calls: BTreeMap::new(),
            waiting: BTreeMap::new(),
            awaiting: Vec::new(),
            reads: BTreeMap::new(),
            used: BTreeSet::new(),
            told_committed: image.at.index,
            applying: false,
            raft_timer: 0,
            noticed: Leadership::default(),
            heard_from: BTreeMap::new(),
        }
    }

    pub(crate) fn address(&self) -> Address {
        Address::Replica(self.seat)
    }

    /// Returns whether the replica has state. One that has just joined must receive it first.
    pub(super) fn is_founded(&self) -> bool {
        self.machine.at.index > 0
    }

    /// Returns whether the replica believes that it is the leader.
    pub(crate) fn leads(&self) -> bool {
        self.raft.leadership().is_leader
    }

    pub(crate) fn handle(&mut self, engine: &mut Engine, what: What) {
        match what {
            What::Packet { from, packet } => self.receive(engine, from, packet),
            What::Timer(timer) => self.wake(engine, timer),
        }
        self.drain(engine);
    }

    fn receive(&mut self, engine: &mut Engine, from: Address, packet: Packet) {
        match packet {
            Packet::Raft(message) => {
                self.heard_from.insert(message.from, from);
                self.raft.handle(engine.now, &mut engine.chance, *message);
            }
            Packet::Call { call, request } => self.called(engine, from, call, request),
            Packet::Answer { call, response } => self.answered(engine, call, response),
            Packet::Unsent { call } => self.answered(engine, call, Response::NotLeading),
            Packet::Open { stream, hello } => self.opened(engine, from, stream, &hello),
            Packet::Said { stream, said: Said::Broker(message) } => self.hear_broker(engine, stream, message),
            Packet::Said { stream, said: Said::Peer(message) } => self.hear_peer(engine, stream, message),
            Packet::Said { stream, said: Said::Grant(grant) } => self.hear_grant(engine, stream, grant),
            // A relay sends to the leader without waiting for its stream to be accepted.
            Packet::Accepted { .. } | Packet::Said { said: Said::Control(_), .. } => {}
            Packet::Closed { stream } => self.closed(engine, stream),
            Packet::Room { stream } => self.has_room(engine, stream),
        }
    }

    fn called(&mut self, engine: &mut Engine, from: Address, call: u64, request: Request) {
        if !self.is_founded() && !matches!(from, Address::Replica(_)) {
            // A replica without state reports that the call had no effect.
            return engine.send(self.address(), from, Packet::Unsent { call });
        }
        let reply = Reply::Peer { to: from, call };
        match request {
            Request::Propose { actor, operation } => {
                let command = self.command(engine.now, &actor, &operation);
                self.ask_propose(engine, command, Some((from, call)));
            }
            Request::Fence { revision } => self.ask_fence(engine, revision, from, call),
            Request::LookUp { fingerprint } => self.ask_look_up(engine, fingerprint, from, call),
            Request::Forward { command } => self.propose_here(engine, command, reply),
            Request::ReadIndex => self.prove(engine, Purpose::Index(reply)),
            Request::PeerFence { revision } => self.fence_here(engine, revision, reply),
        }
    }

    fn wake(&mut self, engine: &mut Engine, timer: Timer) {
        match timer {
            Timer::Raft => self.raft.timeout(engine.now, &mut engine.chance),
            Timer::Flushed { upto, generation } => self.raft.flushed(engine.now, upto, generation),
            Timer::Apply => self.apply(engine),
            Timer::Leadership => self.follow(engine),
            Timer::Liaise => self.liaise(engine),
            Timer::Serve => self.serve(engine),
            Timer::Fence { fence } => self.look(engine, fence),
            Timer::Retry { call } => self.attempt(engine, call),
            Timer::GiveUp { call } => self.answered(engine, call, Response::Unknown),
            Timer::Barrier { barrier } => self.give_up_waiting(engine, barrier),
            Timer::Progress { stream } => self.progress_due(engine, stream),
            Timer::Usage => self.record_usage(engine),
            Timer::Duties => self.do_duties(engine),
            other => unreachable!("unexpected timer for a replica: {other:?}"),
        }
    }
}
