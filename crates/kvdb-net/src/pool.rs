//! Chooses the server of a store that a call is sent to.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// A server that a [`Pool`] can choose.
pub trait Server {
    /// Returns whether calls should go elsewhere while there are other servers.
    fn is_ejected(&self) -> bool;
}

/// The servers of a store. All calls go to the current one as long as it works.
#[derive(Debug)]
pub struct Pool<T> {
    servers: Vec<Arc<T>>,
    current: AtomicUsize,
}

/// A server to try, in the order of [`Pool::candidates`].
#[derive(Debug)]
pub struct Candidate<'a, T> {
    pool: &'a Pool<T>,
    /// The index of the pool's current server when the candidates were listed.
    seen: usize,
    index: usize,
    /// Whether the server is ejected because it failed recently.
    pub ejected: bool,
    /// The server.
    pub server: &'a Arc<T>,
}

impl<T> Candidate<'_, T> {
    /// Makes this the current server, unless another call has changed it since.
    pub fn choose(&self) {
        let _ = self.pool.current.compare_exchange(self.seen, self.index, Relaxed, Relaxed);
    }
}

impl<T: Server> Pool<T> {
    /// Creates a pool. `current` is the index of the first current server.
    #[must_use]
    pub fn new(servers: Vec<Arc<T>>, current: usize) -> Self {
        Self { servers, current: AtomicUsize::new(current) }
    }

    /// Returns all servers, in the order of the endpoints.
    #[must_use]
    pub fn servers(&self) -> &[Arc<T>] {
        &self.servers
    }

    /// Returns the current server, ejected or not.
    #[must_use]
    pub fn current(&self) -> Option<&Arc<T>> {
        self.servers.get(self.current.load(Relaxed))
    }

    /// Returns all servers in the order to try them, starting with the current one. Ejected servers come last.
    #[must_use]
    pub fn candidates(&self) -> Vec<Candidate<'_, T>> {
        let seen = self.current.load(Relaxed);
        let ring = self.servers.iter().enumerate().cycle().skip(seen).take(self.servers.len());
        let mut candidates: Vec<_> = ring
            .map(|(index, server)| Candidate { pool: self, seen, index, ejected: server.is_ejected(), server })
            .collect();
        candidates.sort_by_key(|candidate| candidate.ejected);
        candidates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Fixed(char, bool);

    impl Server for Fixed {
        fn is_ejected(&self) -> bool {
            self.1
        }
    }

    fn names(pool: &Pool<Fixed>) -> String {
        pool.candidates().iter().map(|candidate| candidate.server.0).collect()
    }

    #[test]
    fn servers_are_tried_from_the_current_one_on_and_ejected_ones_last() {
        let servers = [('a', false), ('b', true), ('c', false), ('d', false)];
        let pool = Pool::new(servers.map(|(name, ejected)| Arc::new(Fixed(name, ejected))).into(), 1);
        assert_eq!(names(&pool), "cdab");
        pool.candidates()[1].choose();
        assert_eq!((names(&pool).as_str(), pool.current().unwrap().0), ("dacb", 'd'));
    }

    #[test]
    fn the_first_call_that_chooses_decides_for_all() {
        let pool = Pool::new(['a', 'b', 'c'].map(|name| Arc::new(Fixed(name, false))).into(), 0);
        let (one, other) = (pool.candidates(), pool.candidates());
        one[1].choose();
        other[2].choose();
        assert_eq!(pool.current().unwrap().0, 'b');
    }

    #[test]
    fn without_servers_there_is_none_to_try() {
        let pool = Pool::<Fixed>::new(Vec::new(), 0);
        assert!(pool.candidates().is_empty() && pool.current().is_none());
    }
}
