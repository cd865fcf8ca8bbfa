//! The site's two backup jobs in `/etc/pve/vzdump.cron`. Does no I/O.
//!
//! Every node runs every line, but only for its own guests, so a job still covers a guest that has
//! migrated (docs/facts.md 19).

use std::collections::{BTreeMap, BTreeSet};

use cias_gateway::vm::GATEWAY_VM_ID;
use cias_host::crontab;
use cias_host::crontab::LineMatch;
use cias_platform::guests::BACKUP_PROGRAM;
use cias_site::BackupConfig;

use super::config::LOCAL_BACKUP_STORAGE;

/// The storages to which the two jobs write.
#[derive(Clone, Copy, Debug)]
pub struct BackupStorages {
    pub(crate) gateway: &'static str,
    pub(crate) guests: &'static str,
}

impl BackupStorages {
    pub const SHARED: Self = Self {
        gateway: "mfs-backup",
        guests: "a_mfs",
    };
    pub(super) const LOCAL: Self = Self {
        gateway: LOCAL_BACKUP_STORAGE,
        guests: LOCAL_BACKUP_STORAGE,
    };
    const ALL: [Self; 2] = [Self::SHARED, Self::LOCAL];

    pub(crate) fn new(is_diskless: bool) -> Self {
        if is_diskless {
            Self::LOCAL
        } else {
            Self::SHARED
        }
    }
}

/// The head of a new file, as Proxmox VE writes it.
const FILE_HEADER: &str = "# cluster wide vzdump cron schedule\n# Atomatically generated file - do not edit\n\nPATH=\"/usr/sbin:/usr/bin:/sbin:/bin\"\n\n";

/// A parsed vzdump line of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
struct BackupJob {
    /// The five time fields of cron.
    time: Vec<String>,
    /// The guest IDs, and every other word that belongs to no option.
    guests: BTreeSet<String>,
    /// Each option with its value.
    options: BTreeMap<String, String>,
}

impl BackupJob {
    fn has_option(&self, option: &str, value: &str) -> bool {
        self.options.get(option).is_some_and(|found| found == value)
    }
}

/// The job in a line, or `None` if the line has none or is commented out.
fn parse_job(line: &str) -> Option<BackupJob> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let (time, rest) = words.split_at_checked(5)?;
    let ["root", BACKUP_PROGRAM, rest @ ..] = rest else {
        return None;
    };
    if time[0].starts_with('#') {
        return None;
    }

    let mut guests = BTreeSet::new();
    let mut options = BTreeMap::new();
    let mut rest = rest.iter().peekable();
    while let Some(word) = rest.next() {
        if !word.starts_with('-') {
            guests.extend(
                word.split(',')
                    .filter(|id| !id.is_empty())
                    .map(str::to_owned),
            );
            continue;
        }

        let name = word.trim_start_matches('-');
        let (name, value) = match name.split_once('=') {
            Some((name, value)) => (name, value),
            // An option without a value is on.
            None => (
                name,
                rest.next_if(|next| !next.starts_with('-'))
                    .map_or("1", |next| *next),
            ),
        };
        options.insert(name.to_owned(), value.to_owned());
    }

    Some(BackupJob {
        time: time.iter().map(|field| (*field).to_owned()).collect(),
        guests,
        options,
    })
}

/// The settings that determine a cluster's backup jobs.
#[derive(Clone, Debug)]
pub struct ScheduleSettings<'a> {
    /// When the jobs run.
    pub backup: &'a BackupConfig,
    /// The address for reports. vzdump of 3.2 mails a report for every job, successful or not, but
    /// only if it has an address (docs/facts.md 19).
    pub mail: &'a str,
    /// What VM 100 is.
    pub gateway: GatewayPresence,
    pub storages: BackupStorages,
}

/// Whether the site has a gateway VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatewayPresence {
    /// The site has none, so VM 100 is backed up like any other guest.
    None,
    /// The VM does not exist just now. A job for it would fail on every node.
    Missing,
    /// The VM exists.
    Present,
}

/// One of the two jobs that this program maintains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnJob {
    /// Backs up only the gateway VM, to its own storage.
    GatewayVm,
    /// Backs up all other guests.
    OtherGuests,
}

/// The ways in which a line that we have written may vary.
#[derive(Clone, Copy)]
struct LineVariant {
    /// Earlier releases had no address for reports.
    has_mail: bool,
    /// Whether the job for the other guests leaves out VM 100.
    excludes_gateway: bool,
}

impl ScheduleSettings<'_> {
    fn cron_line(&self, own_job: OwnJob, variant: LineVariant) -> String {
        let exclude = if variant.excludes_gateway {
            format!(" --exclude {GATEWAY_VM_ID}")
        } else {
            String::new()
        };
        let mail = if variant.has_mail {
            format!(" --mailto {}", self.mail)
        } else {
            String::new()
        };
        let (time, options, storage) = match own_job {
            OwnJob::GatewayVm => (
                &self.backup.gateway,
                format!("{GATEWAY_VM_ID} --quiet 1 --mode snapshot --compress 0"),
                self.storages.gateway,
            ),
            OwnJob::OtherGuests => (
                &self.backup.guests,
                format!("--quiet 1 --mode snapshot --compress gzip --all 1{exclude}"),
                self.storages.guests,
            ),
        };
        format!(
            "{} root vzdump {options} --storage {storage}{mail}",
            pad_time(time)
        )
    }
}

/// Formats the time fields as Proxmox VE does, which pads the last one.
fn pad_time(time: &str) -> String {
    let fields: Vec<&str> = time.split_whitespace().collect();
    match fields.as_slice() {
        [minute, hour, day, month, weekday] => {
            format!("{minute} {hour} {day} {month} {weekday:<11}")
        }
        _ => time.to_owned(),
    }
}

/// Which of our jobs covers the same guests and storage as `job`. Any other job is the
/// administrator's.
fn matching_own_job(job: &BackupJob, settings: &ScheduleSettings) -> Option<OwnJob> {
    let gateway = GATEWAY_VM_ID.to_string();
    // A job follows when the cluster gets its first data disk.
    let writes_to = |shared| {
        job.has_option("storage", shared) || job.has_option("storage", LOCAL_BACKUP_STORAGE)
    };
    let is_only_gateway = job.guests.len() == 1 && job.guests.contains(&gateway);
    if is_only_gateway && writes_to(BackupStorages::SHARED.gateway) {
        return Some(OwnJob::GatewayVm);
    }

    let covers_all =
        settings.gateway == GatewayPresence::None && !job.options.contains_key("exclude");
    let is_other_guests = job.guests.is_empty()
        && job.has_option("all", "1")
        && (covers_all || job.has_option("exclude", &gateway));
    if is_other_guests && writes_to(BackupStorages::SHARED.guests) {
        return Some(OwnJob::OtherGuests);
    }
    None
}

/// A function that returns the corrected file, or `None` if the file is already correct.
pub(crate) type Correction = fn(Option<&[u8]>, &ScheduleSettings) -> Option<Vec<u8>>;

/// The file with both jobs corrected, or `None` if it is already correct.
///
/// Other lines stay where they are. A second job for the same guests is the administrator's and
/// stays too, as long as one of the two is correct.
pub fn corrected(text: Option<&[u8]>, settings: &ScheduleSettings) -> Option<Vec<u8>> {
    let first = correct_gateway_job(text, settings);
    let second = correct_job(first.as_deref().or(text), settings, OwnJob::OtherGuests);
    second.or(first)
}

/// Like [`corrected`], for the gateway VM's job alone. That job exists only while the VM does.
pub(crate) fn correct_gateway_job(
    text: Option<&[u8]>,
    settings: &ScheduleSettings,
) -> Option<Vec<u8>> {
    if settings.gateway == GatewayPresence::Present {
        return correct_job(text, settings, OwnJob::GatewayVm);
    }

    let mut ours = Vec::new();
    for storages in BackupStorages::ALL {
        let settings = ScheduleSettings {
            storages,
            ..*settings
        };
        for has_mail in [true, false] {
            let variant = LineVariant {
                has_mail,
                excludes_gateway: true,
            };
            ours.push(parse_job(&settings.cron_line(OwnJob::GatewayVm, variant)));
        }
    }
    let rest = crontab::without_lines(text?, |line| {
        parse_job(line).is_some_and(|found| ours.contains(&Some(found)))
    })?;

    // An ordinary VM 100 that loses its own job must be covered by the other job at once.
    if settings.gateway == GatewayPresence::None {
        return correct_job(Some(&rest), settings, OwnJob::OtherGuests).or(Some(rest));
    }
    Some(rest)
}

/// The file with one job corrected, or `None` if that job is already correct.
fn correct_job(
    text: Option<&[u8]>,
    settings: &ScheduleSettings,
    own_job: OwnJob,
) -> Option<Vec<u8>> {
    let excludes_gateway = settings.gateway != GatewayPresence::None;
    let line = settings.cron_line(
        own_job,
        LineVariant {
            has_mail: true,
            excludes_gateway,
        },
    );
    let current = parse_job(&line);

    // What earlier releases wrote, and what this one wrote before the site got or lost its gateway
    // VM.
    let earlier = [
        LineVariant {
            has_mail: false,
            excludes_gateway: true,
        },
        LineVariant {
            has_mail: true,
            excludes_gateway: !excludes_gateway,
        },
    ]
    .map(|variant| parse_job(&settings.cron_line(own_job, variant)));

    crontab::with_lines(
        text.unwrap_or(FILE_HEADER.as_bytes()),
        &[&line],
        |_, line| match parse_job(line) {
            None => LineMatch::Unrelated,
            found if found == current => LineMatch::Identical,
            found if earlier.contains(&found) => LineMatch::EarlierVersion,
            Some(found) if matching_own_job(&found, settings) == Some(own_job) => {
                LineMatch::Changed
            }
            Some(_) => LineMatch::Unrelated,
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAIL: &str = "admin@example.com";

    fn with_guests(text: Option<&str>, backup: &BackupConfig, has_gateway: bool) -> Option<String> {
        with_gateway(
            text,
            backup,
            if has_gateway {
                GatewayPresence::Present
            } else {
                GatewayPresence::Missing
            },
        )
    }

    fn with_gateway(
        text: Option<&str>,
        backup: &BackupConfig,
        gateway: GatewayPresence,
    ) -> Option<String> {
        let wanted = ScheduleSettings {
            backup,
            mail: MAIL,
            gateway,
            storages: BackupStorages::SHARED,
        };
        super::corrected(text.map(str::as_bytes), &wanted)
            .map(|text| String::from_utf8(text).unwrap())
    }

    fn corrected(text: Option<&str>, backup: &BackupConfig) -> Option<String> {
        with_guests(text, backup, true)
    }

    fn backup() -> BackupConfig {
        BackupConfig {
            guests: "0 2 * * 7".into(),
            gateway: "0 2 * * 1".into(),
        }
    }

    const LINES: &str = "0 2 * * 1           root vzdump 100 --quiet 1 --mode snapshot --compress 0 --storage mfs-backup --mailto admin@example.com\n\
                         0 2 * * 7           root vzdump --quiet 1 --mode snapshot --compress gzip --all 1 --exclude 100 --storage a_mfs --mailto admin@example.com\n";

    /// [`LINES`] as earlier releases wrote them.
    fn earlier() -> String {
        LINES.replace(" --mailto admin@example.com", "")
    }

    #[test]
    fn lines_of_an_earlier_version_get_the_address_and_a_persons_own_beside_them_stay() {
        let own = earlier()
            .replace("0 2 * * 1 ", "0 2 * * 4 ")
            .replace("0 2 * * 7 ", "0 2 * * 3 ");
        for (found, wanted) in [
            (earlier(), LINES.to_owned()),
            (format!("{own}{}", earlier()), format!("{own}{LINES}")),
            (format!("{}{own}", earlier()), format!("{LINES}{own}")),
            (format!("{}{LINES}", earlier()), LINES.to_owned()),
        ] {
            assert_eq!(
                corrected(Some(&format!("{FILE_HEADER}{found}")), &backup()),
                Some(format!("{FILE_HEADER}{wanted}")),
                "{found}"
            );
        }
    }

    #[test]
    fn the_gateways_job_comes_and_goes_with_the_gateway() {
        let (gateways, others) = LINES.split_at(LINES.find('\n').unwrap() + 1);
        let own = "0 2 * * 4           root vzdump 100 --storage mfs-backup\n";
        for (found, has_gateway, wanted) in [
            (None, false, Some(format!("{FILE_HEADER}{others}"))),
            (Some(format!("{FILE_HEADER}{others}")), false, None),
            (
                Some(format!("{FILE_HEADER}{others}")),
                true,
                Some(format!("{FILE_HEADER}{others}{gateways}")),
            ),
            (
                Some(format!("{FILE_HEADER}{LINES}")),
                false,
                Some(format!("{FILE_HEADER}{others}")),
            ),
            (
                Some(format!("{FILE_HEADER}{}", earlier())),
                false,
                Some(format!("{FILE_HEADER}{others}")),
            ),
            (
                Some(format!("{FILE_HEADER}{own}{LINES}")),
                false,
                Some(format!("{FILE_HEADER}{own}{others}")),
            ),
        ] {
            assert_eq!(
                with_guests(found.as_deref(), &backup(), has_gateway),
                wanted,
                "{found:?}"
            );
        }
    }

    #[test]
    fn without_a_gateway_vm_100_is_backed_up_like_any_guest() {
        let others = LINES.lines().nth(1).unwrap();
        let all = format!("{FILE_HEADER}{}\n", others.replace(" --exclude 100", ""));
        let released = format!("{FILE_HEADER}{LINES}");
        // A Master of an earlier version adds its own lines to the new one.
        for found in [
            None,
            Some(&released),
            Some(&format!("{all}{LINES}")),
            Some(&all.replace("0 2 ", "0 3 ")),
        ] {
            let text = with_gateway(found.map(String::as_str), &backup(), GatewayPresence::None);
            assert_eq!(text.as_ref(), Some(&all), "{found:?}");
        }
        assert_eq!(
            with_gateway(Some(&all), &backup(), GatewayPresence::None),
            None
        );

        let wanted = ScheduleSettings {
            backup: &backup(),
            mail: MAIL,
            gateway: GatewayPresence::None,
            storages: BackupStorages::SHARED,
        };
        assert_eq!(
            correct_gateway_job(Some(released.as_bytes()), &wanted),
            Some(all.clone().into_bytes())
        );
        assert_eq!(
            with_gateway(Some(&all), &backup(), GatewayPresence::Missing),
            Some(format!("{FILE_HEADER}{others}\n"))
        );
    }

    #[test]
    fn a_file_that_is_not_there_or_empty_of_jobs_gets_both_lines() {
        let wanted = format!("{FILE_HEADER}{LINES}");
        assert_eq!(corrected(None, &backup()).as_deref(), Some(wanted.as_str()));
        assert_eq!(
            corrected(Some(FILE_HEADER), &backup()).as_deref(),
            Some(wanted.as_str())
        );
        assert_eq!(corrected(Some(&wanted), &backup()), None);
    }

    #[test]
    fn the_order_of_words_is_proxmox_ves_own_and_a_persons_jobs_stay() {
        let other =
            "30 4 * * 3           root vzdump 101 102 --storage local --quiet 1 --mode stop\n";
        let shuffled = LINES.replace("--quiet 1 --mode snapshot", "--mode snapshot --quiet 1");
        assert_eq!(
            corrected(Some(&format!("{FILE_HEADER}{other}{shuffled}")), &backup()),
            None
        );
        let earlier = BackupConfig {
            gateway: "15 1 * * 1,4".into(),
            ..backup()
        };
        let found = corrected(Some(&format!("{FILE_HEADER}{LINES}{other}")), &earlier).unwrap();
        assert!(
            found.contains("15 1 * * 1,4         root vzdump 100 --quiet 1"),
            "{found}"
        );
        assert!(
            found.ends_with(other) && found.lines().count() == FILE_HEADER.lines().count() + 3,
            "{found}"
        );
    }

    #[test]
    fn a_changed_job_is_corrected_and_a_duplicate_is_removed() {
        let changed = LINES
            .replace("--compress gzip", "--compress lzo")
            .replace("0 2 * * 1  ", "0 3 * * 1  ");
        let twice = LINES.replace("--quiet 1 --mode snapshot", "-mode=snapshot  --quiet");
        let wanted = format!("{FILE_HEADER}{LINES}");
        for text in [
            changed,
            format!("{LINES}{LINES}"),
            format!("{LINES}{twice}"),
        ] {
            assert_eq!(
                corrected(Some(&format!("{FILE_HEADER}{text}")), &backup()).as_deref(),
                Some(wanted.as_str()),
                "{text}"
            );
        }
    }

    /// An administrator's jobs that resemble ours.
    const SIMILAR_JOBS: [&str; 8] = [
        "0 2 * * 1           root vzdump 100 101 --storage mfs-backup\n",
        "0 2 * * 1           root vzdump 100,101 --quiet 1 --storage mfs-backup\n",
        "0 2 * * 1           root vzdump 100 --quiet 1 --mode snapshot --compress 0 --storage local\n",
        "0 2 * * 7           root vzdump 101 --quiet 1 --all 1 --exclude 100 --storage a_mfs\n",
        "0 2 * * 7           root vzdump --quiet 1 --all 1 --exclude 100,101 --storage a_mfs\n",
        "#0 2 * * 1 root vzdump 100 --storage mfs-backup\n",
        "@daily root vzdump 100 --storage mfs-backup\n",
        "0 2 * * 1 root vzdump 100 --storage mfs-backup; poweroff\n",
    ];

    #[test]
    fn a_persons_job_for_other_guests_is_not_ours() {
        for other in SIMILAR_JOBS {
            let whole = format!("{FILE_HEADER}{other}{LINES}");
            assert_eq!(corrected(Some(&whole), &backup()), None, "{other}");
            assert_eq!(
                corrected(Some(&format!("{FILE_HEADER}{other}")), &backup()).as_deref(),
                Some(whole.as_str()),
                "{other}"
            );
        }
    }

    #[test]
    fn a_persons_second_job_for_the_same_guests_stays_where_ours_is_as_it_should_be() {
        let second = LINES
            .replace("0 2 * * 1 ", "0 2 * * 4 ")
            .replace("0 2 * * 7 ", "0 2 * * 3 ");
        for text in [format!("{second}{LINES}"), format!("{LINES}{second}")] {
            assert_eq!(
                corrected(Some(&format!("{FILE_HEADER}{text}")), &backup()),
                None,
                "{text}"
            );
        }
        // If none is right, the first one is corrected.
        let third = second.replace("--quiet 1", "--quiet 0");
        assert_eq!(
            corrected(Some(&format!("{FILE_HEADER}{second}{third}")), &backup()),
            Some(format!("{FILE_HEADER}{LINES}{third}"))
        );
    }
}
