use cias_host::testing::Tree;
use cias_platform::backup_jobs::JOBS_CFG;
use cias_platform::programs::Pve9Fake;
use cias_site::BackupConfig;

use super::*;

/// Our job for all guests after an edit in the web interface.
const EDITED: &str = "vzdump: cias-guests\n\tschedule sat 23:00\n\tall 1\n\tcompress lzo\n\
                      \tenabled 0\n\texclude 100,205\n\tmode snapshot\n\tstorage a_mfs\n\n";

/// The gateway VM's job as the real pvesh writes it.
const GATEWAY: &str = "vzdump: cias-gateway\n\tschedule mon 02:00\n\tcompress 0\n\tenabled 1\n\
                       \tmode snapshot\n\tstorage mfs-backup\n\tvmid 100\n\n";

const SUNDAY: &str = "0 2 * * 7";

struct Cluster(Tree);

impl Cluster {
    fn new() -> Self {
        Self(Tree::from_text("/etc/pve/.members = {}\n/etc/pve/priv/\n"))
    }

    /// Applies the plan to a cluster with these `jobs`, and returns the commands.
    fn converge(&self, jobs: &str, time: &str, gateway: GatewayPresence) -> Vec<String> {
        let root = self.0.root();
        std::fs::write(root.path(JOBS_CFG), jobs).unwrap();
        let backup = BackupConfig {
            guests: time.to_owned(),
            gateway: "0 2 * * 1".to_owned(),
            ..BackupConfig::default()
        };
        let settings = ScheduleSettings {
            backup: &backup,
            mail: "root@example.com",
            gateway,
            storages: BackupStorages::SHARED,
            default_retention: DefaultRetention::default(),
        };

        let runner = Pve9Fake::default();
        let plan = JobPlan::with_ids(&root, &settings).unwrap();
        plan.apply(&System::new(root, &runner)).unwrap();
        runner.lines()
    }
}

#[test]
fn a_new_cluster_gets_both_jobs() {
    assert_eq!(
        Cluster::new().converge("", SUNDAY, GatewayPresence::Present),
        [
            "pvesh create /cluster/backup --id cias-guests --all 1 --compress zstd --exclude 100 \
             --mailto root@example.com --mode snapshot --quiet 1 --schedule 'sun 02:00' \
             --storage a_mfs",
            "pvesh create /cluster/backup --id cias-gateway --compress 0 --mailto root@example.com \
             --mode snapshot --quiet 1 --schedule 'mon 02:00' --storage mfs-backup --vmid 100"
        ]
    );
}

#[test]
fn an_edited_job_is_neither_added_again_nor_reset() {
    let cluster = Cluster::new();
    // The first run has no record yet, as after a power cut.
    for _ in 0..2 {
        let calls = cluster.converge(EDITED, SUNDAY, GatewayPresence::Missing);
        assert!(calls.is_empty(), "{calls:?}");
    }
}

#[test]
fn a_deleted_job_returns_only_with_a_new_schedule() {
    let cluster = Cluster::new();
    let created = [SUNDAY, SUNDAY, "30 4 * * *"]
        .map(|time| cluster.converge("", time, GatewayPresence::Present).len());
    assert_eq!(created, [2, 0, 1]);
}

#[test]
fn a_job_under_another_id_replaces_ours_if_it_has_the_same_scope() {
    let own = EDITED.replace("cias-guests", "backup-1f2e");
    for (jobs, added) in [
        (own.clone(), 0),
        (own.replace("a_mfs", "nas"), 1),
        (own.replace("all 1", "vmid 101"), 1),
        (own.replace("all 1", "all 1\n\tnode one"), 1),
    ] {
        let calls = Cluster::new().converge(&jobs, SUNDAY, GatewayPresence::Missing);
        assert_eq!(calls.len(), added, "{jobs}");
    }
}

#[test]
fn a_change_of_the_site_file_sets_only_its_own_option() {
    let cluster = Cluster::new();
    cluster.converge("", SUNDAY, GatewayPresence::Missing);

    assert_eq!(
        cluster.converge(EDITED, "30 4 * * *", GatewayPresence::Missing),
        ["pvesh set /cluster/backup/cias-guests --schedule 04:30"]
    );
    assert_eq!(
        cluster.converge(EDITED, "30 4 * * *", GatewayPresence::None),
        ["pvesh set /cluster/backup/cias-guests --exclude 205"]
    );
}

#[test]
fn vm_100_becomes_an_ordinary_guest_when_the_site_gives_up_its_gateway() {
    let cluster = Cluster::new();
    cluster.converge("", SUNDAY, GatewayPresence::Present);

    let jobs = EDITED.replace("100,205", "100") + GATEWAY;
    assert_eq!(
        cluster.converge(&jobs, SUNDAY, GatewayPresence::None),
        [
            "pvesh set /cluster/backup/cias-guests --delete exclude",
            "pvesh delete /cluster/backup/cias-gateway"
        ]
    );
}

#[test]
fn the_gateway_job_stays_without_its_vm_if_it_has_other_guests() {
    let cluster = Cluster::new();
    cluster.converge("", SUNDAY, GatewayPresence::Present);

    let jobs = EDITED.to_owned() + &GATEWAY.replace("vmid 100", "vmid 100,101");
    let calls = cluster.converge(&jobs, SUNDAY, GatewayPresence::Missing);
    assert!(calls.is_empty(), "{calls:?}");
}

#[test]
fn cron_times_become_calendar_events() {
    for (time, event) in [
        (SUNDAY, "sun 02:00"),
        ("5 23 * * 1,4", "mon,thu 23:05"),
        ("59 0 * * *", "00:59"),
    ] {
        assert_eq!(calendar_event(time), event);
    }
}

#[test]
fn the_first_data_disk_moves_a_job_unless_the_administrator_has_moved_it() {
    let on = |storage: &str| JobOptions::from([("storage".to_owned(), storage.to_owned())]);
    let changes = |found| changed_options(&on(found), &on("cias-backup"), &on("a_mfs"));
    assert_eq!(changes("cias-backup"), on("a_mfs"));
    assert_eq!(changes("nas"), JobOptions::new());
}

#[test]
fn a_storage_that_the_site_names_is_set_once_even_on_a_job_that_was_moved() {
    let on = |storage: &str| JobOptions::from([("storage".to_owned(), storage.to_owned())]);
    assert_eq!(
        changed_options(&on("usb"), &on("a_mfs"), &on("pbs")),
        on("pbs")
    );
    assert!(changed_options(&on("usb"), &on("pbs"), &on("pbs")).is_empty());
    assert!(changed_options(&on("usb"), &on("pbs"), &on("a_mfs")).is_empty());
}
