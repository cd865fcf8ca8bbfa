//! Says in words where a site keeps its guests' disks, and when and where it backs them up. Pure.

use cias_gateway::vm::GATEWAY_VM_ID;
use cias_site::{Site, ceph};

use crate::payload::shipped::PackageSelection;

const WEEKDAYS: [&str; 7] = [
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
    "Sunday",
];

/// The plan's lines on the shared storage and the backups.
pub(super) fn to_text(site: &Site, selection: &PackageSelection) -> String {
    let has_moosefs = site.moosefs.enable && selection.has_moosefs() && selection.has_keepalived();
    let pool = site.disks.zfs_pool.map(|layout| {
        format!(
            "{} (ZFS), on {} in each node; another node has only what you replicate",
            site.zfs_storage(),
            layout.describe()
        )
    });
    let storage = match site.moosefs.goal {
        _ if site.ceph.enable => format!(
            "{} (Ceph), with 3 copies on different nodes{}",
            ceph::POOL,
            pool.map_or_default(|pool| format!("\nstorage   {pool}"))
        ),
        _ if let Some(pool) = pool => pool,
        _ if !has_moosefs => "neither MooseFS nor Ceph".to_owned(),
        1 => "a_mfs (MooseFS), with 1 copy, so a failed disk loses data".to_owned(),
        copies => format!("a_mfs (MooseFS), with {copies} copies on different nodes"),
    };

    let when = describe_schedule(&site.backup.guests);
    let backups = match &site.backup.storage {
        Some(name) => format!("backed up {when} to {name}{}", describe_host(site, name)),
        None if has_moosefs => format!(
            "backed up {when} to a_mfs, on the guests' own disks, unless you set backup.storage"
        ),
        None => format!(
            "backed up {when} to cias-backup, on each node's system disk, unless you set backup.storage"
        ),
    };

    let mut lines = vec![format!("storage   {storage}\nguests    {backups}\n")];
    if has_moosefs && site.gateway.is_some() {
        let when = describe_schedule(&site.backup.gateway);
        lines.push(format!(
            "guests    number {GATEWAY_VM_ID} is the gateway VM, backed up {when} to MooseFS\n"
        ));
    }
    lines.concat()
}

/// Where the storage `name` is, if the site file says so.
fn describe_host(site: &Site, name: &str) -> String {
    let storage = site.storage.iter().find(|it| it.name == name);
    let server = storage.and_then(|it| it.options.get("server"));
    server.map_or(String::new(), |server| format!(" on {server}"))
}

/// A valid schedule has cron's form unless it needs Proxmox's own, which is shown as it is.
fn describe_schedule(schedule: &str) -> String {
    let [minute, hour, "*", "*", days] = schedule.split(' ').collect::<Vec<_>>()[..] else {
        return format!("by the schedule {schedule:?}");
    };
    let time = format!("at {hour:0>2}:{minute:0>2}");
    if days == "*" {
        return format!("every day {time}");
    }

    let chosen = ('1'..).zip(WEEKDAYS).filter(|(day, _)| days.contains(*day));
    let names: Vec<String> = chosen.map(|(_, name)| format!("{name}s")).collect();
    format!("on {} {time}", names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_is_said_in_words_unless_it_has_several_times() {
        for (schedule, wanted) in [
            ("0 4 * * 7", "on Sundays at 04:00"),
            ("30 21 * * *", "every day at 21:30"),
            ("05 00 * * 6,3", "on Wednesdays, Saturdays at 00:05"),
            ("*/2:00", "by the schedule \"*/2:00\""),
        ] {
            assert_eq!(describe_schedule(schedule), wanted);
        }
    }
}
