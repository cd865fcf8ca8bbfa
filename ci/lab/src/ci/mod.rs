//! `lab ci`: runs as many jobs at a time as the machine can take, and names those that the budget
//! had no time for.

mod job;
mod list;
mod process;
mod report;
mod results;
mod revision;
mod schedule;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cias_host::outcome::ErrorClass;

use self::job::CiJob;
use self::process::{JobProcess, TimeLimit};
use self::results::{JobHistory, JobOutcome, JobResult};
use self::revision::Revision;
use crate::harness::install_run::PHASES_FILE;
use crate::phases::PhaseTimes;

/// How long an installation takes on a quick machine whose other processor is busy.
const REFERENCE_INSTALL_TIME: Duration = Duration::from_mins(2);

/// How long a slow machine needs for that installation and its images.
const SLOWEST_MEASUREMENT: Duration = Duration::from_mins(12);

/// The slowdown of a slow machine. A few named jobs assume it, because measuring takes minutes.
const ASSUMED_SLOWDOWN: f64 = 3.0;

/// The measurement has the machine to itself, but the jobs share it. Beside two clusters, an emulated
/// server gets about half a processor, even on the quickest machine.
const LEAST_SLOWDOWN: f64 = 2.0;

/// At most one job starts in this time, because a cluster is busiest while it boots.
const START_INTERVAL: Duration = Duration::from_secs(5);

/// The results that come with the repository, from which a new machine starts.
const SHARED_RESULTS: &str = "ci/results.jsonl";

/// What to run.
#[derive(Debug, clap::Args)]
pub struct CiOptions {
    /// Only these jobs; NAME@9 is a scenario on Proxmox VE 9
    jobs: Vec<String>,
    /// Run the core and some of the rotation within this time; by default each scenario runs once
    #[arg(long)]
    seconds: Option<u64>,
    /// Leave out the jobs that have passed with the same sources; documents do not count
    #[arg(long)]
    resume: bool,
    /// Leave out the jobs that have passed at this commit or a later one
    #[arg(long, value_name = "COMMIT")]
    since: Option<String>,
    /// Take over the newer results in another machine's results.jsonl
    #[arg(long, value_name = "FILE")]
    import: Vec<PathBuf>,
    /// How many times slower than a quick machine this one is; measured unless jobs are named
    #[arg(long)]
    slower: Option<f64>,
    /// Only print the jobs in their order, with their last results
    #[arg(long)]
    list: bool,
}

/// Runs the jobs, with their logs below `work`, and prints a table.
pub fn run(options: &CiOptions, work: &Path) -> Result<()> {
    let start = Instant::now();
    let budget = options.seconds.map_or(Duration::MAX, Duration::from_secs);
    let directory = work.join("jobs");
    std::fs::create_dir_all(&directory)
        .with_context(|| format!("making {}", directory.display()))?;
    let history_file = work.join("results.jsonl");
    let mut history = open_history(&history_file, &options.import)?;
    let revision = Revision::of(Path::new("."))?;

    let mut waiting = select_jobs(options, &history)?;
    let mut results = take_passed(&mut waiting, options, &history, &revision)?;
    if options.list {
        println!("{}", report::job_list(&waiting, &history));
        return Ok(());
    }

    let slowdown = match options.slower {
        Some(given) => given,
        None if !options.jobs.is_empty() => ASSUMED_SLOWDOWN,
        None if budget < SLOWEST_MEASUREMENT => {
            return conclude(results, &waiting);
        }
        None => prepare_and_measure()?.max(LEAST_SLOWDOWN),
    };
    eprintln!("lab: this machine takes {slowdown:.1} times as long as a quick one");
    eprintln!("lab: the jobs' logs are in {}", directory.display());

    let mut running = Vec::<JobProcess>::new();
    let mut failure_logs = Vec::new();
    loop {
        for mut process in std::mem::take(&mut running) {
            let Some(result) = process.poll(&revision)? else {
                running.push(process);
                continue;
            };
            let label = result.outcome.label();
            eprintln!("lab: {}: {label} after {} s", result.name, result.seconds);
            if result.outcome.is_failure() {
                failure_logs.push(process.end_of_log()?);
            }
            history.add(result.clone());
            history.save(&history_file)?;
            results.push(result);
        }

        let left = budget.saturating_sub(start.elapsed());
        let next = waiting
            .iter()
            .position(|job| job.expected_duration(&history, slowdown) < left);
        let sizes = running.iter().map(JobProcess::size);
        if let Some(index) = next
            && schedule::fit_together(sizes.chain([waiting[index].size]), slowdown)
        {
            let job = waiting.remove(index);
            let seconds = start.elapsed().as_secs();
            eprintln!("lab: {} begins at {seconds} s", job.name);
            let expected = job.expected_duration(&history, slowdown);
            let limit = TimeLimit::new(&job.name, expected, left, slowdown);
            running.push(JobProcess::start(job, &directory, slowdown, limit)?);
        } else if running.is_empty() {
            break;
        }
        std::thread::sleep(START_INTERVAL);
    }

    // The end of a long log is what people look at, and often all that is kept.
    for log in failure_logs {
        eprintln!("{log}");
    }
    conclude(results, &waiting)
}

/// Prints the table, and fails if a job has.
fn conclude(mut results: Vec<JobResult>, waiting: &[CiJob]) -> Result<()> {
    let not_started: Vec<&str> = waiting.iter().map(|job| job.name.as_str()).collect();
    println!("{}", report::run_summary(&results, &not_started));
    results.retain(|result| result.outcome.is_failure());
    let failed: Vec<String> = results.into_iter().map(|result| result.name).collect();
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

fn select_jobs(options: &CiOptions, history: &JobHistory) -> Result<Vec<CiJob>> {
    let all = list::all_jobs();
    if options.jobs.is_empty() {
        let seed = revision::commit_date(Path::new("."))?;
        if options.seconds.is_some() {
            let run = schedule::routine_run(all.clone(), history, &seed);
            let others = all.iter().filter(|job| !run.contains(job));
            let others: Vec<&str> = others.map(|job| job.name.as_str()).collect();
            eprintln!("lab: left for other runs: {}", others.join(", "));
            return Ok(run);
        }

        let mut run = schedule::one_per_subject(all, history, &seed);
        // Processors idle while a large job waits for small ones to end.
        run.sort_by_key(|job| job.size);
        return Ok(run);
    }

    let mut selected = Vec::new();
    for name in &options.jobs {
        let Some(job) = all.iter().find(|job| job.name == *name) else {
            let message = format!("there is no job {name}: see `lab ci --list`");
            return Err(ErrorClass::Usage.error(message));
        };
        selected.push(job.clone());
    }
    Ok(selected)
}

/// Adds the repository's results and the `imports` to this machine's in `file`.
fn open_history(file: &Path, imports: &[PathBuf]) -> Result<JobHistory> {
    let mut history = JobHistory::default();
    history.merge_file(Path::new(SHARED_RESULTS))?;
    for import in imports {
        ensure!(
            import.exists(),
            "--import: {} does not exist",
            import.display()
        );
        history.merge_file(import)?;
    }
    history.save(file)?;
    Ok(history)
}

/// Removes the jobs from `waiting` that have a pass which `--resume` or `--since` accepts, and
/// returns those passes. A pass on the other platform counts, unless the job is named or has failed.
fn take_passed(
    waiting: &mut Vec<CiJob>,
    options: &CiOptions,
    history: &JobHistory,
    current: &Revision,
) -> Result<Vec<JobResult>> {
    let commits = match &options.since {
        Some(first) => revision::commits_since(Path::new("."), first)?,
        None => Vec::new(),
    };
    let is_accepted = |tested: &Revision| {
        (options.resume && tested.sources == current.sources) || commits.contains(&tested.commit)
    };

    let all = list::all_jobs();
    let mut passes = Vec::new();
    for job in std::mem::take(waiting) {
        let last = history.last_result(&job.name);
        let has_failed = last.is_some_and(|last| last.outcome.is_failure());
        let accepts_twin = options.jobs.is_empty() && !has_failed;
        let pass = all
            .iter()
            .filter(|other| **other == job || (accepts_twin && other.subject() == job.subject()))
            .filter_map(|other| history.last_result(&other.name))
            .find(|result| result.outcome == JobOutcome::Passed && is_accepted(&result.revision));
        match pass {
            Some(pass) => passes.push(pass.clone()),
            None => waiting.push(job),
        }
    }
    Ok(passes)
}

/// Installs the emulated server that many scenarios begin with, and meanwhile makes the containers'
/// disks. Returns how many times slower than on a quick machine the installation was.
fn prepare_and_measure() -> Result<f64> {
    let output = shell_output(
        "ci/in-memory \"$LAB\" prepare --containers >&2 & \"$LAB\" prepare && wait $!",
    )?;
    // After a new installation, the table of its phases comes before the directory.
    let directory = output
        .lines()
        .last()
        .context("`lab prepare` printed nothing")?;
    let took = PhaseTimes::total_duration(&Path::new(directory).join(PHASES_FILE))?;
    Ok(took.div_duration_f64(REFERENCE_INSTALL_TIME).max(1.0))
}

/// The path by which this program was started. Unlike `current_exe`, it stays valid when a job
/// builds the lab again.
fn lab_program() -> Result<PathBuf> {
    let path = std::env::args_os().next().context("finding this program")?;
    Ok(path.into())
}

/// Runs a line of shell that may use `$LAB`, and passes its error output on.
fn shell_output(line: &str) -> Result<String> {
    let output = Command::new("bash")
        .args(["-c", line])
        .env("LAB", lab_program()?)
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("running `{line}`"))?;
    ensure!(output.status.success(), "`{line}` failed: see above");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
