//! Sweeps: tests that repeat one fault at many points, such as a power cut at each write.
//!
//! A sweep tries a share of its points. `CIAS_SWEEP` is a number that chooses the share, or `all`.
//! The job `sweeps` sets `all` for the tests in `ci/slow-tests.txt`, so list each sweep there.

/// Failpoints come in pairs of "before" and "after", so an even stride would meet only one kind.
const STRIDE: usize = 7;

/// Those of `points` that this run tries.
pub fn sweep<T>(points: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    let setting = std::env::var("CIAS_SWEEP").unwrap_or_else(|_| "0".to_owned());
    // The test harness shows this line if the test fails.
    println!("this sweep runs with CIAS_SWEEP={setting}");
    share_of(points, &setting).into_iter()
}

fn share_of<T>(points: impl IntoIterator<Item = T>, setting: &str) -> Vec<T> {
    let points: Vec<T> = points.into_iter().collect();
    if setting == "all" || points.len() < STRIDE {
        return points;
    }

    let number: usize = setting.parse().expect("CIAS_SWEEP is a number or `all`");
    let share = points.into_iter().skip(number % STRIDE).step_by(STRIDE);
    share.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successive_numbers_try_each_point_once() {
        let mut tried: Vec<u32> = (100..100 + STRIDE)
            .flat_map(|number| share_of(0..30, &number.to_string()))
            .collect();
        tried.sort_unstable();
        assert_eq!(tried, (0..30).collect::<Vec<_>>());
        assert_eq!(share_of(0..30, "all"), tried);
    }

    #[test]
    fn a_short_sweep_is_never_empty() {
        assert_eq!(share_of(0..2, "5"), [0, 1]);
    }
}
