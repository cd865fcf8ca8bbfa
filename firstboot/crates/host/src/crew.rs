//! Does the same work on many items, with a bounded number of threads.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

/// Does `work` on each of `items`, on at most `most` of them at a time. The results are in the order of the
/// items.
pub fn each<I: Sync, T: Send>(items: &[I], most: usize, work: impl Fn(&I) -> T + Sync) -> Vec<T> {
    let next = AtomicUsize::new(0);
    let take = || {
        let mut done = Vec::new();
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(at) else {
                return done;
            };
            done.push((at, work(item)));
        }
    };
    let mut done = thread::scope(|scope| {
        let threads: Vec<_> = (0..most.min(items.len()))
            .map(|_| scope.spawn(take))
            .collect();
        let ended = threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        ended.flatten().collect::<Vec<_>>()
    });
    done.sort_by_key(|(at, _)| *at);
    done.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::{Condvar, Mutex};

    use super::*;

    #[test]
    fn as_many_as_may_are_at_work_at_a_time_and_the_results_keep_the_order_of_the_items() {
        let working = Mutex::new((0, 0));
        let changed = Condvar::new();
        let most = 4;
        let items: Vec<u32> = (0..100).collect();
        let doubled = each(&items, most, |item| {
            let mut state = working.lock().unwrap();
            *state = (state.0 + 1, state.1.max(state.0 + 1));
            changed.notify_all();
            // Only the first wait for each other, so that this comes to its end with any number of threads.
            let mut state = changed.wait_while(state, |state| state.1 < most).unwrap();
            state.0 -= 1;
            item * 2
        });
        assert_eq!(
            doubled,
            items.iter().map(|item| item * 2).collect::<Vec<_>>()
        );
        assert_eq!(working.into_inner().unwrap().1, most);
    }
}
