//! Tests when overlapping appends are sent, and which responses openraft sees.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use openraft::AnyError;
use openraft::errors::{NetworkError, RPCError};
use openraft::raft::StreamAppendError;
use tokio::time::{Instant, sleep};

use crate::consensus::raft::pacing::MAX_CALLS_IN_FLIGHT;
use crate::consensus::raft::pipeline::{Append, MAX_BYTES_AHEAD, Pipeline, Response};
use crate::consensus::raft::types::{LogId, log_id_from_pb};
use crate::model::proto::state::v1 as pb;
use crate::util::locks::Locked;

const ROUND_TRIP: Duration = Duration::from_millis(100);

fn id(index: u64) -> LogId {
    let (term, node) = (1, 1);
    log_id_from_pb(&pb::LogId { term, node, index })
}

/// A response, in a form that tests can compare.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Answer {
    Matched(u64),
    Conflict(u64),
    Failure,
}

use Answer::{Conflict, Failure, Matched};

impl Answer {
    fn of(response: Response) -> Answer {
        match response {
            Ok(Ok(matching)) => Matched(matching.unwrap().index),
            Ok(Err(StreamAppendError::Conflict(previous))) => Conflict(previous.index),
            Ok(Err(other)) => panic!("{other:?}"),
            Err(_) => Failure,
        }
    }
}

/// An append up to the entry `last`, and how the follower responds to it.
#[derive(Clone, Copy)]
struct Planned {
    last: u64,
    bytes: usize,
    is_blocking: bool,
    delay: Duration,
    answer: Answer,
}

impl Planned {
    fn into_append(self, sent_at: &Mutex<Vec<Instant>>) -> Append<'_> {
        let call = async move {
            sent_at.locked().push(Instant::now());
            sleep(self.delay).await;
            match self.answer {
                Matched(index) => Ok(Ok(Some(id(index)))),
                Conflict(index) => Ok(Err(StreamAppendError::Conflict(id(index)))),
                Failure => Err(RPCError::Network(NetworkError::new(&AnyError::error(
                    "lost",
                )))),
            }
        };
        Append {
            requested: Some(id(self.last)),
            bytes: self.bytes,
            is_blocking: self.is_blocking,
            call: Box::pin(call),
        }
    }
}

/// Returns `count` small appends of ten entries each, which are accepted after `delay`.
fn accepted(count: u64, delay: Duration) -> Vec<Planned> {
    let plan = |number: u64| Planned {
        last: number * 10,
        bytes: 1000,
        is_blocking: false,
        delay,
        answer: Matched(number * 10),
    };
    (1..=count).map(plan).collect()
}

/// Returns the millisecond at which each append was sent, and the responses that openraft sees.
async fn run(plans: Vec<Planned>, round_trip: Duration) -> (Vec<u128>, Vec<Answer>) {
    let (started_at, sent_at) = (Instant::now(), Mutex::new(Vec::new()));
    let appends = stream::iter(plans).map(|plan| plan.into_append(&sent_at));
    let responses = Pipeline::new(appends, move || round_trip).into_responses();
    let answers: Vec<Answer> = responses.map(Answer::of).collect().await;
    let millisecond = |at: &Instant| at.duration_since(started_at).as_millis();
    let times: Vec<u128> = sent_at.locked().iter().map(millisecond).collect();
    (times, answers)
}

#[tokio::test(start_paused = true)]
async fn appends_overlap_only_on_a_long_link() {
    let (times, answers) = run(accepted(7, ROUND_TRIP), ROUND_TRIP).await;
    assert_eq!(times, [0, 0, 0, 0, 10, 20, 30]);
    assert_eq!(answers, [10, 20, 30, 40, 50, 60, 70].map(Matched));

    let (times, answers) = run(accepted(3, ROUND_TRIP), Duration::from_millis(1)).await;
    assert_eq!(times, [0, 100, 200]);
    assert_eq!(answers, [10, 20, 30].map(Matched));
}

/// A13.
#[tokio::test(start_paused = true)]
async fn appends_in_flight_are_bounded() {
    let (times, _) = run(accepted(30, Duration::from_secs(4)), ROUND_TRIP).await;
    let before_first_response = times.iter().filter(|time| **time < 4000);
    assert_eq!(before_first_response.count(), MAX_CALLS_IN_FLIGHT);
    assert_eq!(times.len(), 30);

    let mut large = accepted(3, ROUND_TRIP);
    large[0].bytes = MAX_BYTES_AHEAD / 2;
    large[1].bytes = MAX_BYTES_AHEAD / 2;
    assert_eq!(run(large, ROUND_TRIP).await.0, [0, 0, 100]);

    let mut blocking = accepted(4, ROUND_TRIP);
    blocking[1].is_blocking = true;
    assert_eq!(run(blocking, ROUND_TRIP).await.0, [0, 0, 100, 100]);
}

#[tokio::test(start_paused = true)]
async fn responses_keep_the_order_of_the_appends() {
    let mut plans = accepted(3, ROUND_TRIP);
    plans[0].delay = ROUND_TRIP * 2;
    assert_eq!(run(plans, ROUND_TRIP).await.1, [10, 20, 30].map(Matched));
}

#[tokio::test(start_paused = true)]
async fn conflict_of_an_overlapping_append_is_not_reported() {
    let mut overtaking = accepted(3, ROUND_TRIP);
    overtaking[1].answer = Conflict(10);
    assert_eq!(run(overtaking, ROUND_TRIP).await.1, [Matched(10)]);

    let mut first = accepted(3, ROUND_TRIP);
    first[0].answer = Conflict(0);
    assert_eq!(run(first, ROUND_TRIP).await.1, [Conflict(0)]);

    let mut sent_alone = accepted(3, ROUND_TRIP);
    sent_alone[0].is_blocking = true;
    sent_alone[1].answer = Conflict(10);
    let (_, answers) = run(sent_alone, ROUND_TRIP).await;
    assert_eq!(answers, [Matched(10), Conflict(10)]);
}

#[tokio::test(start_paused = true)]
async fn failure_or_truncation_ends_the_stream() {
    let mut failing = accepted(3, ROUND_TRIP);
    failing[1].answer = Failure;
    assert_eq!(run(failing, ROUND_TRIP).await.1, [Matched(10), Failure]);

    let mut truncated = accepted(3, ROUND_TRIP);
    truncated[1].is_blocking = true;
    truncated[1].answer = Matched(15);
    let (times, answers) = run(truncated, ROUND_TRIP).await;
    assert_eq!(times, [0, 0]);
    assert_eq!(answers, [Matched(10), Matched(15)]);
}
