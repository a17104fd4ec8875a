//! Load generators: concurrent clients for writes, and `wrk` for reads.

use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::connection::{Connection, Endpoint};
use crate::harness::client::IMAGE_MEDIA_TYPE;
use crate::harness::images::run_checked;

/// The number of concurrent clients in write benchmarks.
pub const WRITERS: usize = 16;

/// The condition that ends a load.
#[derive(Clone, Copy)]
pub enum Until {
    Count(usize),
    Elapsed(Duration),
}

/// Calls `operation` with the numbers 0, 1, 2 and so on from `clients` threads, each with its own
/// connection. Returns the operations per second.
pub fn run_clients(
    endpoint: &Endpoint,
    clients: usize,
    until: Until,
    operation: impl Fn(&mut Connection, usize) + Sync,
) -> f64 {
    let connections: Vec<Connection> = (0..clients).map(|_| endpoint.connect()).collect();
    let (next, started) = (AtomicUsize::new(0), Instant::now());
    let run = |mut connection: Connection| {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            match until {
                Until::Count(count) if number >= count => return,
                Until::Elapsed(duration) if started.elapsed() >= duration => return,
                _ => operation(&mut connection, number),
            }
        }
    };
    std::thread::scope(|scope| {
        for connection in connections {
            scope.spawn(move || run(connection));
        }
    });
    // Each client has taken one number that it did not use.
    (next.into_inner() - clients) as f64 / started.elapsed().as_secs_f64()
}

/// Calls `work` for each item on a thread of its own, and returns the results in order.
pub fn concurrently<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let work = &work;
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for item in items {
            threads.push(scope.spawn(move || work(item)));
        }
        let results = threads.into_iter().map(|thread| thread.join());
        results.map(|result| result.expect("no panic")).collect()
    })
}

/// Runs `wrk` with 32 connections for three seconds, and returns the requests per second.
pub fn wrk(endpoint: &Endpoint, path: &str, extra_args: &[&str]) -> f64 {
    let mut command = Command::new("wrk");
    command.args(["-t", "1", "-c", "32", "-d", "3s"]);
    command.args(["-H", &format!("accept: {IMAGE_MEDIA_TYPE}")]);
    if let Some(token) = &endpoint.token {
        command.args(["-H", &format!("authorization: Bearer {token}")]);
    }
    let scheme = endpoint.tls.as_ref().map_or("http", |_| "https");
    let url = format!("{scheme}://{}{path}", endpoint.address);
    let text = run_checked(command.args(extra_args).arg(url));
    assert!(!text.contains("Non-2xx"), "{text}");
    let mut lines = text.lines();
    let rate = lines.find_map(|line| line.strip_prefix("Requests/sec:"));
    let rate: f64 = rate.expect(&text).trim().parse().expect(&text);
    assert!(rate > 0.0, "{text}");
    rate
}
