//! The step *keep the gateway's archive*, on every node. Cron copies the newest archive every week.
//! A node that has none yet starts a copy in the background, because copying takes minutes. A site
//! without a gateway VM makes no copies.

use std::time::Duration;

use anyhow::Result;
use cias_host::crontab::CronEntry;
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_platform::init;
use cias_site::Site;
use cias_state::jobs::FAILED_JOBS_DIR;
use cias_state::step::{Step, StepFinding};

use super::{ARCHIVE_DIR, LOCAL_GATEWAY_ARCHIVE, archive_names};
use crate::moosefs::detect;
use crate::moosefs::mount_point::is_moosefs_mounted;

const PROGRAM: &str = "/usr/sbin/cias-firstboot";

/// Runs two hours after the backups start, and waits for them to finish. A probe reports its failure.
pub const GATEWAY_BACKUP_CRON: CronEntry = CronEntry {
    path: "/etc/cron.d/cias",
    line: "0 4 * * 1 root export PATH=/usr/sbin:/usr/bin:/sbin:/bin; \
           test ! -x /usr/sbin/cias-firstboot || cias-firstboot backup-gateway >/dev/null 2>&1",
    command: "backup-gateway",
};

/// Holds the PID of the background copy.
const PID_FILE: &str = "/run/cias/backup-gateway.pid";

/// How long the background process may take to write [`PID_FILE`].
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// For this long a copy counts as started, although it may not be running yet or may have failed. A
/// failure goes to the copy's own log, and must not keep later steps from starting the guests.
const START_GRACE_PERIOD: Duration = Duration::from_mins(1);

pub struct KeepGatewayArchive {
    has_gateway: bool,
}

impl KeepGatewayArchive {
    pub fn new(site: &Site) -> Self {
        Self {
            has_gateway: site.gateway_vm().is_some(),
        }
    }
}

/// Whether there is an archive to copy, and neither a local copy nor a background copy under way.
fn needs_first_copy(root: &Sysroot) -> bool {
    let is_missing = !root.exists(LOCAL_GATEWAY_ARCHIVE)
        && is_moosefs_mounted(root)
        && archive_names::newest_gateway_archive(&root.list_dir(ARCHIVE_DIR)).is_some();
    is_missing && !root.is_process_running(PID_FILE, "cias-firstboot") && !was_just_started(root)
}

fn start_background_copy(system: &System) -> Result<()> {
    let root = &system.root;
    files::remove(&root.path(PID_FILE))?;
    let pid_file = root.path(PID_FILE).display().to_string();
    let command = Command::new("start-stop-daemon")
        .args(["--start", "--oknodo", "--background"])
        .args(["--make-pidfile", "--pidfile", &pid_file])
        .args(["--exec", PROGRAM, "--", "backup-gateway"]);
    system
        .runner
        .run(&init::detached(root, "backup-gateway", command))?;

    // start-stop-daemon returns before its child has done anything. After a timeout, the check that
    // follows this step reports the missing copy.
    Wait::fast(system.runner, START_TIMEOUT).until(|| Ok(!needs_first_copy(root)))?;
    Ok(())
}

fn was_just_started(root: &Sysroot) -> bool {
    let started = std::fs::metadata(root.path(PID_FILE)).and_then(|file| file.modified());
    started.is_ok_and(|started| started.elapsed().unwrap_or_default() < START_GRACE_PERIOD)
}

impl Step for KeepGatewayArchive {
    fn name(&self) -> &'static str {
        "keep the gateway's archive"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let root = &system.root;
        if detect::installed_dialect(root)?.is_none() {
            return Ok(StepFinding::done());
        }

        let cron_file = GATEWAY_BACKUP_CRON.path;
        let mut finding = StepFinding::done();
        if !self.has_gateway {
            if GATEWAY_BACKUP_CRON.is_present(root)? {
                let todo = format!("take our line out of {cron_file}: the site has no gateway");
                finding.todo.push(todo);
            }
            return Ok(finding);
        }

        if GATEWAY_BACKUP_CRON.needs_update(root)? {
            let todo =
                format!("write {cron_file}: the newest archive is taken on Mondays at 04:00");
            finding.todo.push(todo);
        }
        if needs_first_copy(root) {
            let todo = format!("fetch {LOCAL_GATEWAY_ARCHIVE} in the background");
            finding.todo.push(todo);
        }
        Ok(finding)
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        if !self.has_gateway {
            files::remove(&root.path(&format!("{FAILED_JOBS_DIR}/backup-gateway")))?;
            GATEWAY_BACKUP_CRON.remove(root)?;
            return Ok(Vec::new());
        }

        GATEWAY_BACKUP_CRON.write(root)?;
        if needs_first_copy(root) {
            start_background_copy(system)?;
        }
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use cias_host::runner::{Output, Runner};
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    use super::*;
    use crate::moosefs::dialect::ALL_DIALECTS;
    use crate::testing::dpkg_status;

    const STEP: KeepGatewayArchive = KeepGatewayArchive { has_gateway: true };
    const ARCHIVE: &str = "/mnt/mfs/backup/dump/vzdump-qemu-100-2014_03_10-02_00_01.vma = x\n";
    const MOUNTED: &str = "/proc/mounts = mfs#cias-pve-master:9421 /mnt/mfs fuse.mfs rw 0 0\n";

    fn node(more: &str) -> Tree {
        let tree = Tree::from_text(&format!(
            "/etc/cron.d/\n/run/cias/\n/var/lib/vz/dump/\n/var/lib/dpkg/status = x\n{more}"
        ));
        std::fs::write(
            tree.root().path("/var/lib/dpkg/status"),
            dpkg_status(ALL_DIALECTS[0], "1.6.27-5"),
        )
        .unwrap();
        tree
    }

    fn apply_step(tree: &Tree) -> Vec<String> {
        let root = tree.root();
        let files = [PID_FILE, "/proc/9/stat"].map(|path| root.path(path));
        let fake = Fake::default().does("start-stop-daemon", move || {
            std::fs::create_dir_all(files[1].parent().unwrap()).unwrap();
            std::fs::write(&files[0], "9\n").unwrap();
            std::fs::write(&files[1], "9 (cias-firstboot) S 1\n").unwrap();
        });
        let system = fake.on(root);
        let todo = STEP.check(&system).unwrap().todo;
        STEP.apply(&system).unwrap();
        assert_eq!(STEP.check(&system).unwrap(), StepFinding::done());
        todo.into_iter().chain(fake.lines()).collect()
    }

    #[test]
    fn the_cron_job_is_installed_and_a_first_copy_starts_in_the_background() {
        let tree = node(&[MOUNTED, ARCHIVE].concat());
        let done = apply_step(&tree);
        assert_eq!(done.len(), 3, "{done:?}");
        assert!(
            done[2].ends_with("--exec /usr/sbin/cias-firstboot -- backup-gateway"),
            "{done:?}"
        );
        assert!(tree.root().read_text(GATEWAY_BACKUP_CRON.path).unwrap().contains(
            "\n0 4 * * 1 root export PATH=/usr/sbin:/usr/bin:/sbin:/bin; test ! -x /usr/sbin/cias-firstboot || cias-firstboot backup-gateway "
        ));
        assert_eq!(apply_step(&tree), [""; 0]);
    }

    #[test]
    fn the_step_waits_for_a_copy_that_starts_late_and_does_not_fail_with_it() {
        /// Runs nothing. The background process writes its PID during the first pause, and exits at
        /// once.
        struct StartsLate {
            root: Sysroot,
            clock: Mutex<Duration>,
        }

        impl Runner for StartsLate {
            fn output(&self, _: &Command) -> Result<Output> {
                Ok(Output::default())
            }

            fn now(&self) -> Duration {
                *self.clock.lock().unwrap()
            }

            fn sleep(&self, pause: Duration) -> Result<()> {
                *self.clock.lock().unwrap() += pause;
                files::write(&self.root.path(PID_FILE), "9\n", 0o644)
            }
        }

        let tree = node(&[MOUNTED, ARCHIVE].concat());
        let runner = StartsLate {
            root: tree.root(),
            clock: Mutex::default(),
        };
        let system = System::new(tree.root(), &runner);
        STEP.apply(&system).unwrap();
        assert_eq!(STEP.check(&system).unwrap(), StepFinding::done());

        let pid_file = std::fs::File::open(tree.root().path(PID_FILE)).unwrap();
        pid_file
            .set_modified(std::time::SystemTime::now() - START_GRACE_PERIOD)
            .unwrap();
        assert_eq!(
            STEP.check(&system).unwrap().todo.len(),
            1,
            "a later run tries again"
        );
    }

    #[test]
    fn added_cron_lines_stay_and_our_line_is_corrected() {
        let tree = node(MOUNTED);
        let path = tree.root().path(GATEWAY_BACKUP_CRON.path);
        assert_eq!(apply_step(&tree).len(), 1);
        let added = format!(
            "# M\u{fc}ller\n{}30 5 * * * root /root/copy\n",
            std::fs::read_to_string(&path).unwrap()
        );
        std::fs::write(&path, &added).unwrap();
        assert_eq!(apply_step(&tree), [""; 0]);
        std::fs::write(&path, added.replace("0 4 * * 1 root", "0 5 * * 1 root")).unwrap();
        assert_eq!(apply_step(&tree).len(), 1);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), added);
    }

    #[test]
    fn no_copy_starts_without_mount_or_archive_or_if_one_exists() {
        let kept = format!("{LOCAL_GATEWAY_ARCHIVE} = x\n");
        for more in [ARCHIVE, MOUNTED, &[MOUNTED, ARCHIVE, &kept].concat()] {
            assert_eq!(apply_step(&node(more)).len(), 1, "{more}");
        }
    }

    #[test]
    fn a_site_without_a_gateway_copies_nothing_and_keeps_what_is_there() {
        let tree = node(&[MOUNTED, ARCHIVE].concat());
        let root = tree.root();
        let fake = Fake::default();
        let step = KeepGatewayArchive { has_gateway: false };
        let system = fake.on(root.clone());
        assert_eq!(step.check(&system).unwrap(), StepFinding::done());

        let own = "30 5 * * * root /root/copy\n";
        std::fs::write(
            root.path(GATEWAY_BACKUP_CRON.path),
            format!("{}\n{own}", GATEWAY_BACKUP_CRON.line),
        )
        .unwrap();
        assert_eq!(step.check(&system).unwrap().todo.len(), 1);
        step.apply(&system).unwrap();
        assert_eq!(step.check(&system).unwrap(), StepFinding::done());
        assert_eq!(
            (
                root.read_text(GATEWAY_BACKUP_CRON.path).unwrap().as_str(),
                fake.lines().len()
            ),
            (own, 0)
        );
    }

    #[test]
    fn without_moosefs_there_are_no_archives() {
        let tree = Tree::from_text("/etc/cron.d/\n/var/lib/dpkg/status = x\n");
        let fake = Fake::default();
        assert_eq!(
            STEP.check(&fake.on(tree.root())).unwrap(),
            StepFinding::done()
        );
    }
}
