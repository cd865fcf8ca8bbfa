//! Maps over a slice with a bounded number of threads.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use crate::logging::Destination;

/// Applies `work` to each item on up to `max_threads` threads. The results keep the items' order.
pub fn parallel_map<I: Sync, T: Send>(
    items: &[I],
    max_threads: usize,
    work: impl Fn(&I) -> T + Sync,
) -> Vec<T> {
    let next_index = AtomicUsize::new(0);
    let log_destination = Destination::current();
    let worker = || {
        let _log = log_destination.clone().enter();
        let mut results = Vec::new();
        loop {
            let index = next_index.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(index) else {
                return results;
            };
            results.push((index, work(item)));
        }
    };

    let mut results = Vec::new();
    thread::scope(|scope| {
        let workers: Vec<_> = (0..max_threads.min(items.len()))
            .map(|_| scope.spawn(worker))
            .collect();
        for handle in workers {
            results.extend(handle.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
    });

    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::{Condvar, Mutex};

    use super::*;

    #[test]
    fn the_thread_limit_is_reached_and_results_keep_their_order() {
        let working = Mutex::new((0, 0));
        let changed = Condvar::new();
        let max_threads = 4;
        let items: Vec<u32> = (0..100).collect();
        let doubled = parallel_map(&items, max_threads, |item| {
            let mut state = working.lock().unwrap();
            *state = (state.0 + 1, state.1.max(state.0 + 1));
            changed.notify_all();
            // Only the first items wait for each other, so this ends with any number of threads.
            let mut state = changed
                .wait_while(state, |state| state.1 < max_threads)
                .unwrap();
            state.0 -= 1;
            item * 2
        });
        assert_eq!(
            doubled,
            items.iter().map(|item| item * 2).collect::<Vec<_>>()
        );
        assert_eq!(working.into_inner().unwrap().1, max_threads);
    }
}
