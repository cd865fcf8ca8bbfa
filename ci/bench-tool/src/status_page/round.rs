//! One round in namespaces of its own: the Master's status page is idle, watched, and then flooded.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cias_host::parallel::parallel_map;
use cias_host::runner::HostRunner;
use cias_host::wait::Wait;
use cias_status_page::client::get_json;
use cias_status_page::snapshot::{GuestState, Level, Snapshot};
use cias_status_page::token::PageToken;
use serde::{Deserialize, Serialize};

use super::cluster::{self, BenchNode, GUEST_COUNT, NODE_COUNT};
use crate::measure::{cpu_seconds_of, peak_memory_of};

/// What is timed.
pub const PATHS: [&str; 5] = ["/", "/nodes", "/guests", "/status.json", "/metrics"];

/// Has two of the idle Master's polls of all nodes.
pub const IDLE_PERIOD: Duration = Duration::from_mins(1);

const REQUESTS_PER_PATH: usize = 9;

/// As in a browser. The cached snapshot has expired by then, so each request makes a new one.
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);

pub const FLOOD_CLIENTS: usize = 8;
const FLOOD_REQUESTS: usize = 500;

const START_TIMEOUT: Duration = Duration::from_mins(2);
const ELECTOR_INTERVAL: Duration = Duration::from_millis(500);
const READINGS_INTERVAL: Duration = Duration::from_secs(10);

/// What one of the Master's two processes has used.
#[derive(Debug, Deserialize, Serialize)]
pub struct ProcessFigures {
    /// Shares of a core.
    pub idle_cpu: f64,
    pub watched_cpu: f64,
    pub peak_bytes: f64,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct StatusPageFigures {
    pub server: ProcessFigures,
    pub collector: ProcessFigures,
    /// The seconds of the first request after the idle period.
    pub first_request: f64,
    /// The seconds of each request, for each of [`PATHS`].
    pub requests: Vec<Vec<f64>>,
}

/// Runs the round with the node program `program`, and prints its figures as JSON.
pub fn run_and_print(program: &Path, site: &Path) -> Result<()> {
    ensure!(
        std::process::id() == 1,
        "a round needs namespaces of its own: use `bench --only status-page`"
    );
    cluster::create(site)?;
    repeat_forever(ELECTOR_INTERVAL, cluster::publish_elector_view);
    repeat_forever(READINGS_INTERVAL, cluster::publish_readings);
    let processes = start_processes(program)?;

    let (idle_cpu, ()) = with_cpu_shares(processes, || {
        sleep(IDLE_PERIOD);
        Ok(())
    })?;
    let first_request = time_request("/")?;
    let (watched_cpu, requests) = with_cpu_shares(processes, watch)?;
    check_snapshot()?;
    flood()?;

    let figures_of = |index: usize| -> Result<ProcessFigures> {
        Ok(ProcessFigures {
            idle_cpu: idle_cpu[index],
            watched_cpu: watched_cpu[index],
            peak_bytes: peak_memory_of(processes[index])?,
        })
    };
    let figures = StatusPageFigures {
        server: figures_of(0)?,
        collector: figures_of(1)?,
        first_request,
        requests,
    };
    println!("{}", serde_json::to_string(&figures)?);
    Ok(())
}

/// After an error the readings grow stale, which fails [`check_snapshot`].
fn repeat_forever(interval: Duration, work: fn() -> Result<()>) {
    thread::spawn(move || {
        loop {
            sleep(interval);
            if let Err(error) = work() {
                eprintln!("{error:#}");
                return;
            }
        }
    });
}

/// Returns the process ids of the Master's server and collector, once those have read everything.
fn start_processes(program: &Path) -> Result<[u32; 2]> {
    let serve = |node: BenchNode| {
        node.spawn(
            program,
            &["status-page", "--address", &node.page().to_string()],
        )
    };
    for node in BenchNode::others() {
        serve(node)?;
    }
    let collector = BenchNode::MASTER.spawn(program, &["status-collector"])?;
    let server = serve(BenchNode::MASTER)?;

    // A request for the metrics does not count as a viewer, so the page stays idle. Only a node
    // that knows itself as the Master then fetches the other nodes' disks.
    let all_running = format!("cias_guests{{state=\"running\"}} {GUEST_COUNT}\n");
    let is_complete =
        |metrics: String| metrics.contains(&all_running) && metrics.contains("cias_disk_up{");
    let is_ready = Wait::new(&HostRunner::unrestricted(), START_TIMEOUT)
        .until(|| Ok(fetch("/metrics").is_ok_and(is_complete)))?;
    ensure!(
        is_ready,
        "the Master's page did not list the guests and disks"
    );
    Ok([server, collector])
}

/// Runs `work`, and also returns the share of a core that each process has used meanwhile.
fn with_cpu_shares<T>(
    processes: [u32; 2],
    work: impl FnOnce() -> Result<T>,
) -> Result<([f64; 2], T)> {
    let before = processes.map(cpu_seconds_of);
    let started = Instant::now();
    let result = work()?;
    let seconds = started.elapsed().as_secs_f64();

    let mut shares = [0.0; 2];
    for (index, before) in before.into_iter().enumerate() {
        shares[index] = (cpu_seconds_of(processes[index])? - before?) / seconds;
    }
    Ok((shares, result))
}

fn watch() -> Result<Vec<Vec<f64>>> {
    let mut requests = vec![Vec::new(); PATHS.len()];
    for _ in 0..REQUESTS_PER_PATH {
        for (path, seconds) in PATHS.iter().zip(&mut requests) {
            sleep(REQUEST_INTERVAL);
            seconds.push(time_request(path)?);
        }
    }
    Ok(requests)
}

fn flood() -> Result<()> {
    let paths: Vec<&str> = PATHS.into_iter().cycle().take(FLOOD_REQUESTS).collect();
    for result in parallel_map(&paths, FLOOD_CLIENTS, |path| time_request(path)) {
        result?;
    }
    Ok(())
}

/// The figures of a page that lacks its data would mean nothing.
fn check_snapshot() -> Result<()> {
    let snapshot: Snapshot = get_json(
        BenchNode::MASTER.page(),
        "/status.json",
        Some(&master_token()?),
        usize::MAX,
    )?;
    ensure!(
        snapshot.health.level == Level::Ok,
        "the page has findings: {:?}",
        snapshot.findings
    );

    let reporting_nodes = snapshot
        .nodes
        .iter()
        .filter(|node| node.version.is_some())
        .count();
    let complete_guests = snapshot
        .guests
        .iter()
        .filter(|guest| guest.state == GuestState::Running && !guest.name.is_empty())
        .count();
    ensure!(
        reporting_nodes == usize::from(NODE_COUNT) && complete_guests == GUEST_COUNT as usize,
        "the page has only {reporting_nodes} nodes and {complete_guests} guests"
    );
    Ok(())
}

/// The seconds from connecting to the last byte of the response.
fn time_request(path: &str) -> Result<f64> {
    let started = Instant::now();
    fetch(path).with_context(|| format!("fetching {path}"))?;
    Ok(started.elapsed().as_secs_f64())
}

fn master_token() -> Result<PageToken> {
    PageToken::of_this_node(&BenchNode::MASTER.root()).context("reading the page's token")
}

/// The Master's whole response to a request for `path`.
fn fetch(path: &str) -> Result<String> {
    let mut stream = TcpStream::connect(BenchNode::MASTER.page())?;
    let path = master_token()?.link(path);
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;

    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let status = response.split(' ').nth(1);
    ensure!(
        status == Some("200"),
        "found the HTTP status {status:?}, wanted 200"
    );
    Ok(response)
}
