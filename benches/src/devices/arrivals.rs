//! Notes when a response reaches a socket, however long its device then waits for its turn in a busy process.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;

use crate::system::clock::now_ns;

const EVENTS_MAX: usize = 256;

static WATCHER: Mutex<Option<Arc<Watcher>>> = Mutex::new(None);

/// The state of a thread that does nothing but wait for sockets.
struct Watcher {
    epoll: OwnedFd,
    /// The times of arrival, by the ID of each [`Arrival`].
    arrivals_ns: Mutex<HashMap<u64, Option<u64>>>,
}

/// The next bytes that a socket receives.
pub(super) struct Arrival {
    watcher: Arc<Watcher>,
    id: u64,
}

impl Arrival {
    /// Starts to watch a socket that has nothing to read. `id` must be unique in this process.
    pub(super) fn watch(socket: &impl AsFd, id: u64) -> io::Result<Arrival> {
        let arrival = Arrival { watcher: Watcher::shared()?, id };
        arrival.watcher.arrivals_ns.lock().insert(id, None);
        let data = EventData::new_u64(id);
        let flags = EventFlags::IN | EventFlags::ONESHOT;
        match epoll::modify(&arrival.watcher.epoll, socket, data, flags) {
            Err(Errno::NOENT) => epoll::add(&arrival.watcher.epoll, socket, data, flags)?,
            modified => modified?,
        }
        Ok(arrival)
    }

    /// Returns when the bytes arrived, by [`now_ns`]. `None` if they have not, or if the caller read them first.
    pub(super) fn time_ns(&self) -> Option<u64> {
        self.watcher.arrivals_ns.lock().get(&self.id).copied().flatten()
    }
}

impl Drop for Arrival {
    fn drop(&mut self) {
        self.watcher.arrivals_ns.lock().remove(&self.id);
    }
}

impl Watcher {
    fn shared() -> io::Result<Arc<Watcher>> {
        let mut shared = WATCHER.lock();
        if let Some(watcher) = &*shared {
            return Ok(watcher.clone());
        }
        let watcher =
            Arc::new(Watcher { epoll: epoll::create(CreateFlags::CLOEXEC)?, arrivals_ns: Mutex::default() });
        let own = watcher.clone();
        std::thread::Builder::new().name("arrivals".to_owned()).spawn(move || own.run())?;
        Ok(shared.insert(watcher).clone())
    }

    fn run(&self) {
        let mut events = Vec::with_capacity(EVENTS_MAX);
        while let Ok(_) | Err(Errno::INTR) =
            epoll::wait(&self.epoll, rustix::buffer::spare_capacity(&mut events), None)
        {
            let now = now_ns();
            let mut arrivals = self.arrivals_ns.lock();
            for epoll::Event { data, .. } in events.drain(..) {
                arrivals.entry(data.u64()).and_modify(|arrival| *arrival = Some(now));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::unix::net::UnixStream;
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn a_response_is_timed_before_it_is_read() {
        let (mut client, mut server) = UnixStream::pair().expect("a socket pair");
        for id in 0..2 {
            let arrival = Arrival::watch(&client, id).expect("epoll works");
            let started = Instant::now();
            let sent_ns = now_ns();
            assert_eq!(arrival.time_ns(), None);
            server.write_all(&[0]).expect("the socket has room");
            while arrival.time_ns().is_none() {
                assert!(started.elapsed() < Duration::from_secs(30), "the response was not noticed");
                std::thread::sleep(Duration::from_millis(1));
            }
            let unread_ns = now_ns();
            client.read_exact(&mut [0]).expect("a response");
            assert!(arrival.time_ns().is_some_and(|time| (sent_ns..=unread_ns).contains(&time)));
        }
    }
}
