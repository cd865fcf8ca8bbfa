//! Executes many simulated runs in parallel.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::Result;
use cias_host::outcome::ErrorClass;

/// Calls `run` with each index below `runs`, on as many threads as there are processors. Stops
/// early once an outcome `is_broken`. `progress` is called with the number of finished runs.
pub fn run_in_parallel<T: Send>(
    runs: u64,
    run: impl Fn(u64) -> T + Sync,
    is_broken: impl Fn(&T) -> bool + Sync,
    progress: impl Fn(u64) + Sync,
) -> Result<Vec<T>> {
    let next_index = AtomicU64::new(0);
    let done = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let outcomes = Mutex::new(Vec::new());
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);

    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let index = next_index.fetch_add(1, Ordering::Relaxed);
                    if index >= runs {
                        break;
                    }

                    let outcome = run(index);
                    if is_broken(&outcome) {
                        stop.store(true, Ordering::Relaxed);
                    }
                    if let Ok(mut finished) = outcomes.lock() {
                        finished.push(outcome);
                    }
                    progress(done.fetch_add(1, Ordering::Relaxed) + 1);
                }
            });
        }
    });

    outcomes
        .into_inner()
        .map_err(|_| ErrorClass::Failed.error("a simulated run panicked"))
}
