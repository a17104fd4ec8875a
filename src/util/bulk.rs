//! Runs the independent steps of a bulk operation concurrently, so that they share their round trips
//! between regions. A step is typically the work on one repository.
//!
//! The limit counts the items that the steps change, such as tags. Small steps spend their time
//! waiting, so they overlap. A large step keeps the Raft log busy by itself, so it runs alone.

use std::collections::{BTreeMap, VecDeque};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

/// The maximum number of items in the running steps. A step with this many, or more, runs alone.
pub(crate) const MAX_ITEMS_IN_FLIGHT: usize = 200;
const MAX_CONCURRENT_STEPS: usize = 8;

/// Runs `steps`, each given with its number of items, and returns their results in the same order.
///
/// Steps start in order. After a failure, the running steps finish and no further step starts, so
/// there may be fewer results than steps.
pub(crate) async fn run_steps<T, E, F>(steps: Vec<(usize, F)>) -> Vec<Result<T, E>>
where
    F: Future<Output = Result<T, E>>,
{
    let mut waiting = VecDeque::from(steps);
    let mut running = FuturesUnordered::new();
    let mut results = BTreeMap::new();
    let mut free_items = MAX_ITEMS_IN_FLIGHT;
    loop {
        while running.len() < MAX_CONCURRENT_STEPS
            && let Some((items, step)) =
                waiting.pop_front_if(|(items, _)| counted_items(*items) <= free_items)
        {
            let position = results.len() + running.len();
            free_items -= counted_items(items);
            running.push(async move { (position, items, step.await) });
        }
        let Some((position, items, result)) = running.next().await else {
            return results.into_values().collect();
        };
        free_items += counted_items(items);
        if result.is_err() {
            waiting.clear();
        }
        results.insert(position, result);
    }
}

/// Returns how much of [`MAX_ITEMS_IN_FLIGHT`] a step uses.
fn counted_items(items: usize) -> usize {
    items.clamp(1, MAX_ITEMS_IN_FLIGHT)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::pin::pin;

    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    /// Runs steps with the given numbers of items, and always ends the newest running one. The steps
    /// in `failing` fail. Returns the results, and the steps that were running before each end.
    fn simulate(
        sizes: &[usize],
        failing: &[usize],
    ) -> (Vec<Result<usize, usize>>, Vec<Vec<usize>>) {
        let running = RefCell::new(BTreeMap::<usize, oneshot::Sender<()>>::new());
        let mut steps = Vec::new();
        for (number, items) in sizes.iter().copied().enumerate() {
            let running = &running;
            steps.push((items, async move {
                let (end, ended) = oneshot::channel();
                running.borrow_mut().insert(number, end);
                ended.await.unwrap();
                match failing.contains(&number) {
                    true => Err(number),
                    false => Ok(number),
                }
            }));
        }
        let mut run = pin!(run_steps(steps));
        let mut history = Vec::new();
        loop {
            // `FuturesUnordered` can yield before it has polled every step.
            for _ in 0..=sizes.len() {
                if let Some(results) = run.as_mut().now_or_never() {
                    return (results, history);
                }
            }
            history.push(Vec::from_iter(running.borrow().keys().copied()));
            let (_, end) = running.borrow_mut().pop_last().unwrap();
            end.send(()).unwrap();
        }
    }

    #[test]
    fn small_steps_overlap_and_results_keep_their_order() {
        let (results, history) = simulate(&[3; 12], &[]);
        assert_eq!(results, Vec::from_iter((0..12).map(Ok::<usize, usize>)));
        assert_eq!(history[0], [0, 1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(history[1], [0, 1, 2, 3, 4, 5, 6, 8]);
        let widest = history.iter().map(Vec::len).max();
        assert_eq!(widest, Some(MAX_CONCURRENT_STEPS));
    }

    #[test]
    fn items_limit_the_overlap_and_a_large_step_runs_alone() {
        let half = MAX_ITEMS_IN_FLIGHT / 2;
        let (_, history) = simulate(&[half, half, 1, 10 * half, 0], &[]);
        let expected: [&[usize]; 5] = [&[0, 1], &[0, 2], &[0], &[3], &[4]];
        assert_eq!(history, expected);
    }

    #[test]
    fn a_failure_starts_no_further_step_and_cancels_none() {
        let half = MAX_ITEMS_IN_FLIGHT / 2;
        let (results, _) = simulate(&[half; 4], &[1]);
        assert_eq!(results, [Ok(0), Err(1)]);
    }
}
