//! The enrolment's own sshd on the Master: another port, another host key, and the site's join key
//! for one forced command.
//!
//! Whoever holds the join key can do what `cias enrol serve` does for it, and nothing else: no
//! shell, no terminal, no forwarding. The system's sshd knows nothing of that key.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::render::render;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_platform::init;
use cias_site::Site;
use cias_state::runtime;
use serde_json::json;

pub(crate) const ENROL_CONFIG_DIR: &str = "/etc/cias/enrol";
pub const ENROL_SSHD_CONFIG: &str = "/etc/cias/enrol/sshd_config";
/// What the join key runs.
pub(crate) const FORCED_COMMAND: &str = "/usr/sbin/cias-firstboot enrol serve";

/// Written by sshd once it listens.
const PID_FILE: &str = "/run/cias/enrol-sshd.pid";

/// The directory to which sshd confines its unprivileged process. The init script of Debian's
/// regular sshd creates it, but may not have run.
const PRIVILEGE_SEPARATION_DIR: &str = "/run/sshd";

/// How long sshd may take until it listens.
const START_TIMEOUT: Duration = Duration::from_secs(10);

const SERVICE_FILE_MODE: u32 = 0o600;

struct ServiceFile {
    path: String,
    text: String,
}

/// Makes sure that the service runs with the site's keys at `listen`, an address that this node has
/// now. A service that already runs with the same files is left alone.
pub fn ensure_running(system: &System, site: &Site, listen: Ipv4Addr) -> Result<()> {
    ensure_running_with_command(system, site, listen, FORCED_COMMAND)
}

/// As [`ensure_running`], with another forced command, for tests that run the program from where it
/// was built.
pub fn ensure_running_with_command(
    system: &System,
    site: &Site,
    listen: Ipv4Addr,
    command: &str,
) -> Result<()> {
    let root = &system.root;
    let service_files = render_files(root, site, listen, command)?;
    let changed = service_files
        .iter()
        .any(|file| !files::has_content(&root.path(&file.path), &file.text, SERVICE_FILE_MODE));
    if !changed && is_running(root) {
        return Ok(());
    }

    // Stopped before the files change. Otherwise an interruption in between would leave it running
    // with the old files for ever.
    stop(system)?;
    files::create_dir(&root.path(ENROL_CONFIG_DIR), 0o700)?;
    for file in &service_files {
        files::write_if_changed(&root.path(&file.path), &file.text, SERVICE_FILE_MODE)?;
    }
    files::create_dir(&root.path(runtime::RUN_DIR), 0o755)?;
    files::create_dir(&root.path(PRIVILEGE_SEPARATION_DIR), 0o755)?;

    let config = root.path(ENROL_SSHD_CONFIG).display().to_string();
    system
        .runner
        .run(&Command::new("/usr/sbin/sshd").args(["-t", "-f", &config]))?;

    // Joins that are under way must outlive a restart of the agent.
    let start = start_stop_daemon(root, &["--start", "--oknodo"]).args(["--", "-f", &config]);
    system
        .runner
        .run(&init::detached(root, "enrolment sshd", start))?;

    // sshd goes to the background before it listens, so its exit code says nothing.
    let is_listening = Wait::new(system.runner, START_TIMEOUT).until(|| Ok(is_running(root)))?;
    if !is_listening {
        return Err(ErrorClass::Failed.error(format!(
            "the enrolment's sshd does not listen on {listen} port {} after {} s: \
             `/usr/sbin/sshd -D -e -f {config}` shows why (this node may lack the address, or the \
             port may be taken)",
            site.enrol.port,
            START_TIMEOUT.as_secs()
        )));
    }
    log::debug!("enrol: listens on {listen} port {}", site.enrol.port);
    Ok(())
}

/// Stops the service. Joins that are under way run to their end.
pub fn stop(system: &System) -> Result<()> {
    if !is_running(&system.root) {
        return Ok(());
    }
    let stop = start_stop_daemon(&system.root, &["--stop", "--oknodo", "--retry", "10"]);
    system.runner.run(&stop)?;
    Ok(())
}

fn start_stop_daemon(root: &Sysroot, action: &[&str]) -> Command {
    let pid_file = root.path(PID_FILE).display().to_string();
    Command::new("start-stop-daemon")
        .args(action.iter().copied())
        .args(["--pidfile", &pid_file, "--exec", "/usr/sbin/sshd"])
}

fn is_running(root: &Sysroot) -> bool {
    root.is_process_running(PID_FILE, "sshd")
}

fn render_files(
    root: &Sysroot,
    site: &Site,
    listen: Ipv4Addr,
    command: &str,
) -> Result<Vec<ServiceFile>> {
    let shown = |path: &str| root.path(path).display().to_string();
    let values = json!({
        "port": site.enrol.port, "listen": listen, "folder": shown(ENROL_CONFIG_DIR), "pid_file": shown(PID_FILE), "command": command,
        "keys": ([vec![site.secrets.join_key_public.clone()], super::returning::allowed_keys(root)].concat()),
    });

    let config = render(
        "sshd_config",
        include_str!("../../../../../overlay/templates/enrol-sshd_config.j2"),
        &values,
    )?;
    let keys = render(
        "authorized_keys",
        include_str!("../../../../../overlay/templates/enrol-authorized_keys.j2"),
        &values,
    )?;
    let host_key = format!("{}\n", site.secrets.enrol_host_key.trim());

    let file = |name: &str, text| ServiceFile {
        path: format!("{ENROL_CONFIG_DIR}/{name}"),
        text,
    };
    Ok(vec![
        file("host_key", host_key),
        file("authorized_keys", keys),
        file("sshd_config", config),
    ])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::os::unix::fs::PermissionsExt;

    use cias_host::testing::{Tree, word_rows};
    use cias_platform::programs::Fake;
    use cias_site::testing::example_site;

    use super::*;

    const LISTEN: Ipv4Addr = Ipv4Addr::new(10, 254, 0, 254);

    /// A machine on which sshd runs as soon as it is started.
    const STARTED: &str = "/run/cias/enrol-sshd.pid = 77\n/proc/77/stat = 77 (sshd) S 1\n";

    fn site() -> Site {
        example_site()
    }

    #[test]
    fn every_keyword_is_one_of_the_targets_and_each_is_used() {
        let items = render_files(&Sysroot::default(), &site(), LISTEN, FORCED_COMMAND).unwrap();
        let config = &items[2].text;
        let used: BTreeSet<&str> = config
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(|line| line.split(' ').next().unwrap())
            .collect();
        let allowed = word_rows::<1>(include_str!("sshd_keywords.txt"));
        assert_eq!(used, allowed.into_iter().flatten().collect());
        assert!(
            config.contains("\nListenAddress 10.254.0.254\n") && config.contains("\nPort 7322\n")
        );
        assert!(
            config.contains("\nHostKey /etc/cias/enrol/host_key\n"),
            "{config}"
        );
    }

    #[test]
    fn the_join_key_has_one_command_and_nothing_else() {
        let items = render_files(&Sysroot::default(), &site(), LISTEN, FORCED_COMMAND).unwrap();
        let line = items[1].text.trim_end();
        let options = "command=\"/usr/sbin/cias-firstboot enrol serve\",no-port-forwarding,no-X11-forwarding,no-agent-forwarding,no-pty,no-user-rc";
        assert_eq!(
            line,
            format!("{options} {}", site().secrets.join_key_public)
        );
    }

    #[test]
    fn changed_files_restart_the_service_and_secrets_are_private() {
        let tree = Tree::from_text(STARTED);
        let fake = Fake::default();
        let system = fake.on(tree.root());
        let site = site();
        ensure_running(&system, &site, LISTEN).unwrap();
        let first: Vec<String> = fake
            .lines()
            .iter()
            .map(|line| line.split(" --pidfile").next().unwrap().into())
            .collect();
        let config = tree
            .path()
            .join("etc/cias/enrol/sshd_config")
            .display()
            .to_string();
        let test = format!("/usr/sbin/sshd -t -f {config}");
        // The test starts with an sshd that runs with other files.
        assert_eq!(
            first,
            [
                "start-stop-daemon --stop --oknodo --retry 10",
                &test,
                "start-stop-daemon --start --oknodo"
            ]
        );
        let mode = |path: &str| {
            std::fs::metadata(tree.path().join(path))
                .unwrap()
                .permissions()
                .mode()
                & 0o777
        };
        assert_eq!(
            (mode("etc/cias/enrol"), mode("etc/cias/enrol/host_key")),
            (0o700, 0o600)
        );
    }

    #[test]
    fn what_runs_with_the_same_files_is_left_alone() {
        let tree = Tree::from_text(STARTED);
        let fake = Fake::default();
        let system = fake.on(tree.root());
        let site = site();
        for item in render_files(&system.root, &site, LISTEN, FORCED_COMMAND).unwrap() {
            let path = system.root.path(&item.path);
            files::create_dir(path.parent().unwrap(), 0o700).unwrap();
            files::write(&path, &item.text, SERVICE_FILE_MODE).unwrap();
        }
        ensure_running(&system, &site, LISTEN).unwrap();
        assert_eq!(fake.lines(), [""; 0]);
        stop(&system).unwrap();
        assert_eq!(fake.lines().len(), 1);
        std::fs::remove_dir_all(tree.path().join("proc/77")).unwrap();
        stop(&system).unwrap();
        assert_eq!(fake.lines().len(), 1, "one that is gone is not ended");
    }
}
