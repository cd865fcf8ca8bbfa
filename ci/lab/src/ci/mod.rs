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
use self::process::JobProcess;
use self::results::{JobHistory, JobOutcome, JobResult};
use self::revision::Revision;
use self::schedule::TimeLeft;
use crate::harness::install_run::PHASES_FILE;
use crate::phases::PhaseTimes;

/// How long an installation takes on a quick machine whose other processor is busy.
const REFERENCE_INSTALL_TIME: Duration = Duration::from_mins(2);

/// At most one job starts in this time, because a cluster is busiest while it boots.
const START_INTERVAL: Duration = Duration::from_secs(5);

/// The results that come with the repository, from which a new machine starts.
const SHARED_RESULTS: &str = "ci/results.jsonl";

/// What to run.
#[derive(Debug, clap::Args)]
pub struct CiOptions {
    /// Only these jobs; NAME@9 is a scenario on Proxmox VE 9
    jobs: Vec<String>,
    /// The time budget, which only the core may exceed; 0 skips all jobs, and by default all run
    #[arg(long)]
    seconds: Option<u64>,
    /// Leave out the jobs that have passed with the same sources; documents do not count
    #[arg(long)]
    resume: bool,
    /// Leave out the jobs that have passed at this commit or a later one
    #[arg(long, value_name = "COMMIT")]
    since: Option<String>,
    /// Leave out the jobs that only a release needs, as a time budget does
    #[arg(long)]
    no_release_jobs: bool,
    /// Take over the newer results in another machine's results.jsonl
    #[arg(long, value_name = "FILE")]
    import: Vec<PathBuf>,
    /// How many times slower than a quick machine this one is; by default it is measured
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
    let mut results = valid_passes(options, &waiting, &history, &revision)?;
    waiting.retain(|job| !results.iter().any(|result| result.name == job.name));
    if options.list {
        println!("{}", report::job_list(&waiting, &history));
        let (_, duration) = schedule::simulate(waiting, 1.0, budget);
        let minutes = duration.as_secs() / 60;
        println!("a quick machine needs about {minutes} minutes for this run");
        return Ok(());
    }

    if budget.is_zero() {
        return conclude(results, &waiting);
    }

    let slowdown = options.slower.map_or_else(prepare_and_measure, Ok)?;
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

        let left = TimeLeft::of(budget, start.elapsed());
        let occupied: Vec<_> = running.iter().map(JobProcess::occupancy).collect();
        if let Some(index) = schedule::next_job(&waiting, &occupied, left, slowdown) {
            let job = waiting.remove(index);
            eprintln!(
                "lab: {} begins at {} s",
                job.name,
                start.elapsed().as_secs()
            );
            running.push(JobProcess::start(job, &directory, slowdown, left.for_all)?);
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
    let mut all = list::all_jobs();
    for job in &mut all {
        if let Some(result) = history.last_result(&job.name) {
            job.learn_duration(result);
        }
    }

    if options.jobs.is_empty() {
        if options.seconds.is_some() || options.no_release_jobs {
            all.retain(|job| !list::RELEASE_JOBS.contains(&job.name.as_str()));
            eprintln!("lab: left for a release: {}", list::RELEASE_JOBS.join(", "));
        }
        if options.seconds.is_some() {
            let seed = revision::commit_date(Path::new("."))?;
            schedule::sort_for_budget(&mut all, history, &seed);
        } else {
            schedule::sort_for_full_run(&mut all, history);
        }
        return Ok(all);
    }

    let mut selected = Vec::new();
    for name in &options.jobs {
        let Some(job) = all.iter().find(|job| job.name == *name) else {
            let message = format!("there is no job {name}: `lab ci --list` names them all");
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

/// The earlier passes of `jobs` that `--resume` or `--since` accepts.
fn valid_passes(
    options: &CiOptions,
    jobs: &[CiJob],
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

    let passes = jobs
        .iter()
        .filter_map(|job| history.last_result(&job.name))
        .filter(|result| result.outcome == JobOutcome::Passed && is_accepted(&result.revision));
    Ok(passes.cloned().collect())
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
