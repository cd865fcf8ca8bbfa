//! A stand-in for /cluster/backup: the backup jobs in jobs.cfg, and the older ones in vzdump.cron.
//!
//! From transcript 03: a new job, and the list with its mix of numbers and strings. Read in the
//! source: changing and deleting. Any schedule is taken, and the jobs of vzdump.cron are read-only.

use std::collections::BTreeMap;

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use crate::host::Host;
use crate::pve9::guests::vzdump;
use crate::pve9::options::Options;
use crate::pve9::sections::{self, Section};
use crate::pve9::{lock, read_text};
use crate::pvesm::schema::split_list;

const JOBS_CFG: &str = "/etc/pve/jobs.cfg";
const WEEKDAYS: [&str; 8] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/// The options of a job, and one more.
pub fn options(extra: &str) -> String {
    format!(
        "{} comment enabled? repeat-missed? schedule vmid {extra}",
        vzdump::OPTIONS
    )
}

fn to_json(values: &BTreeMap<String, String>) -> Value {
    let known = options("");
    let convert = |name: &str, value: &str| {
        if known.split(' ').any(|word| word == format!("{name}?")) {
            json!(u8::from(value == "1"))
        } else if name == "prune-backups" {
            let parts = value.split(',').filter_map(|part| part.split_once('='));
            parts.collect()
        } else {
            json!(value)
        }
    };
    let fields = values
        .iter()
        .map(|(name, value)| (name.clone(), convert(name, value)));
    fields.collect::<Map<_, _>>().into()
}

/// A line such as `0 2 * * 0 root vzdump --all 1`.
fn cron_job(line: &str) -> Option<Value> {
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let [minute, hour, _, _, days, _, program, args @ ..] = &words[..] else {
        return None;
    };
    if program != "vzdump" {
        return None;
    }

    let time = format!("{hour:0>2}:{:02}", minute.parse::<u8>().ok()?);
    let day = |day: &str| WEEKDAYS.get(day.parse::<usize>().ok()?).copied();
    let days: Option<Vec<&str>> = days.split(',').map(day).collect();

    let mut job = to_json(&vzdump::parse_args(args).ok()?.values);
    job["schedule"] = match days {
        Some(days) => format!("{} {time}", days.join(",")).into(),
        None => time.into(),
    };
    job["enabled"] = "1".into();
    Some(job)
}

pub fn list(host: &Host) -> Vec<Value> {
    let cron = read_text(host, "/etc/pve/vzdump.cron");
    let digest = base16ct::lower::encode_string(&Sha256::digest(&cron));
    let mut jobs: Vec<Value> = cron.lines().filter_map(cron_job).collect();
    for (number, job) in (1..).zip(&mut jobs) {
        job["id"] = format!("{}:{number}", &digest[..40]).into();
    }

    for section in sections::read(host, JOBS_CFG) {
        if section.kind == "vzdump" {
            let mut job = to_json(&section.values);
            job["id"] = section.id.into();
            job["type"] = section.kind.into();
            jobs.push(job);
        }
    }
    jobs
}

fn no_such_job(id: &str) -> anyhow::Error {
    anyhow!("400 Parameter verification failed.\nid: No such job '{id}'")
}

pub fn find(host: &Host, id: &str) -> Result<Value> {
    let found = list(host).into_iter().find(|job| job["id"] == id);
    found.ok_or_else(|| no_such_job(id))
}

fn edit(host: &Host, change: impl FnOnce(&mut Vec<Section>) -> Result<()>) -> Result<()> {
    lock::with_lock(host, "file-jobs_cfg", || {
        let mut jobs = sections::read(host, JOBS_CFG);
        change(&mut jobs)?;
        sections::write(host, JOBS_CFG, &jobs)
    })
}

pub fn create(host: &Host, mut options: Options) -> Result<()> {
    if options.get("schedule").is_none() {
        return Err(options.invalid("schedule", "neither 'starttime' nor 'schedule' were set"));
    }
    vzdump::validate(&mut options)?;
    vzdump::require_guests(&options)?;

    let id = match options.take("id") {
        id if id.is_empty() => crate::pve9::guests::random_uuid()?,
        id => id,
    };
    let mut values = options.values;
    values.entry("enabled".into()).or_insert_with(|| "1".into());
    edit(host, |jobs| {
        ensure!(
            jobs.iter().all(|job| job.id != id),
            "Job '{id}' already exists"
        );
        let kind = "vzdump".to_owned();
        jobs.push(Section { id, kind, values });
        Ok(())
    })
}

pub fn update(host: &Host, id: &str, mut options: Options) -> Result<()> {
    ensure!(!options.values.is_empty(), "no options specified");
    let mut deleted = split_list(&options.take("delete"));
    vzdump::validate(&mut options)?;
    // A job has one way to choose its guests.
    if options.get("vmid").is_some() {
        deleted.extend(["all", "exclude"].map(str::to_owned));
    } else if options.is_on("all") {
        deleted.push("vmid".to_owned());
    }

    edit(host, |jobs| {
        let job = jobs.iter_mut().find(|job| job.id == id);
        let job = job.context("no such vzdump job")?;
        job.values.retain(|name, _| !deleted.contains(name));
        job.values.append(&mut options.values);
        options.values.clone_from(&job.values);
        vzdump::require_guests(&options)
    })
}

pub fn delete(host: &Host, id: &str) -> Result<()> {
    edit(host, |jobs| {
        let index = jobs.iter().position(|job| job.id == id);
        jobs.remove(index.ok_or_else(|| no_such_job(id))?);
        Ok(())
    })
}
