//! The step *set the time servers*: gives the time daemon the servers of `network.ntp`.
//! Nothing here stops the stage, because a cluster runs without time servers.

use anyhow::Result;
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_platform::clock::{self, TimeDaemon};
use cias_platform::init::{self, ServiceAction};
use cias_site::Site;
use cias_state::runtime;
use cias_state::step::{Step, StepFinding};

/// This file exists while the running daemon may not have read the new servers. After a boot it has.
const RESTART_PENDING_MARKER: &str = "/run/cias/ntp-restart-pending";

/// Ends each line that this step has written, if the daemon allows that.
const OWN_LINE_SUFFIX: &str = "# network.ntp in /etc/cias/site.toml";

/// Turns the line of another server into a comment.
const REPLACED_LINE_PREFIX: &str = "# replaced by network.ntp: ";

/// ntpd names a radio or GPS clock of the server itself by an address that begins like this.
const REFERENCE_CLOCK_PREFIX: &str = "127.127.";

pub(crate) struct TimeServersStep {
    servers: Vec<String>,
}

impl TimeServersStep {
    /// `None` for a site that names no time server: the daemon is then left as it is.
    pub(crate) fn new(site: &Site) -> Option<Self> {
        let servers = site.network.ntp.clone();
        (!servers.is_empty()).then_some(Self { servers })
    }
}

impl Step for TimeServersStep {
    fn name(&self) -> &'static str {
        "set the time servers"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let mut finding = StepFinding::done();
        let daemon = clock::time_daemon(&system.root);
        let TimeDaemon {
            service,
            program,
            conf: path,
            ..
        } = daemon;
        let Some(conf) = read_conf(&system.root, &daemon)? else {
            finding.warnings.push(format!(
                "network.ntp: found no {program} with {path}, so the time servers are not used: install the package {service}, then start `cias run`"
            ));
            return Ok(finding);
        };

        let is_outdated = with_servers(&conf, &self.servers, &daemon) != conf;
        if is_outdated {
            let servers = self.servers.join(", ");
            finding
                .todo
                .push(format!("write {path}: the time comes from {servers}"));
        }
        if is_outdated || system.root.exists(RESTART_PENDING_MARKER) {
            finding.todo.push(format!("restart {service}"));
        }
        Ok(finding)
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        files::create_dir(&root.path(runtime::RUN_DIR), 0o755)?;
        files::write(&root.path(RESTART_PENDING_MARKER), "", 0o644)?;

        let daemon = clock::time_daemon(root);
        let service = daemon.service;
        let conf = with_servers(&root.read_text(daemon.conf)?, &self.servers, &daemon);
        files::rewrite(&root.path(daemon.conf), files::encode_lossless(&conf))?;

        let mut warnings = Vec::new();
        if let Some(stderr) = init::control(system, service, ServiceAction::Restart)? {
            warnings.push(format!(
                "{service} did not restart, so it may not use network.ntp until the next boot: {stderr}"
            ));
        }
        files::remove(&root.path(RESTART_PENDING_MARKER))?;
        Ok(warnings)
    }
}

/// The configuration of `daemon`; `None` if that is not installed.
fn read_conf(root: &Sysroot, daemon: &TimeDaemon) -> Result<Option<String>> {
    if !init::is_installed(root, daemon.service) {
        return Ok(None);
    }
    files::read_editable(&root.path(daemon.conf))
}

/// Takes the `servers` of a former site file out, and puts back those that they have replaced.
pub(crate) fn withdraw_servers(root: &Sysroot, servers: &[String]) -> Result<()> {
    let daemon = clock::time_daemon(root);
    let Some(conf) = read_conf(root, &daemon)? else {
        return Ok(());
    };

    let own_lines = own_lines(servers, &daemon);
    let mut output = String::new();
    for line in conf.split_inclusive('\n') {
        if own_lines.iter().all(|own| own != line.trim_end()) {
            output.push_str(line.trim_start_matches(REPLACED_LINE_PREFIX));
        }
    }
    files::rewrite(&root.path(daemon.conf), files::encode_lossless(&output))
}

fn own_lines(servers: &[String], daemon: &TimeDaemon) -> Vec<String> {
    let own_line = |server: &String| {
        if daemon.allows_trailing_comments {
            format!("server {server} iburst {OWN_LINE_SUFFIX}")
        } else {
            format!("server {server} iburst")
        }
    };
    servers.iter().map(own_line).collect()
}

/// Returns `conf` with `servers` as its only time servers in the network. Other lines stay, and a
/// file that already has these servers does not change.
fn with_servers(conf: &str, servers: &[String], daemon: &TimeDaemon) -> String {
    let own_lines = own_lines(servers, daemon);
    let mut output = String::new();
    for line in conf.split_inclusive('\n') {
        let content = line.trim_end();
        if own_lines.iter().any(|own| own == content) || !names_network_server(content) {
            output.push_str(line);
        } else if !content.ends_with(OWN_LINE_SUFFIX) {
            output.extend([REPLACED_LINE_PREFIX, line]);
        }
    }

    for own in own_lines {
        if !output.lines().any(|line| line.trim_end() == own) {
            files::ensure_final_newline(&mut output);
            output.extend([own.as_str(), "\n"]);
        }
    }
    output
}

fn names_network_server(line: &str) -> bool {
    let mut words = line.split_whitespace();
    matches!(words.next(), Some("server" | "pool"))
        && words
            .next()
            .is_some_and(|host| !host.starts_with(REFERENCE_CLOCK_PREFIX))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::{Fake, Pve9Fake};
    use cias_site::testing::{example_site, example_with};
    use cias_state::testing::run_step_to_completion;

    use super::*;

    const NTP_CONF: &str = "/etc/ntp.conf";

    const STOCK_CONF: &str = "#server ntp.your-provider.example\n\
        server 0.debian.pool.ntp.org iburst\nserver 127.127.20.0\nrestrict 127.0.0.1";

    fn node() -> Tree {
        let tree = Tree::from_text("/etc/init.d/ntp = x\n");
        files::write(&tree.root().path(NTP_CONF), STOCK_CONF, 0o644).unwrap();
        tree
    }

    fn step(servers: &str) -> TimeServersStep {
        TimeServersStep::new(&example_with(&format!("[network]\nntp = [{servers}]\n"))).unwrap()
    }

    #[test]
    fn the_sites_servers_replace_all_others_and_the_rest_of_the_file_stays() {
        let tree = node();
        let fake = Fake::default();
        let system = fake.on(tree.root());

        for servers in [
            "'192.0.2.1', 'a.example.org'",
            "'a.example.org', '192.0.2.2'",
        ] {
            run_step_to_completion(&step(servers), &system).unwrap();
        }

        assert_eq!(
            tree.root().read_text(NTP_CONF).unwrap(),
            "#server ntp.your-provider.example\n\
             # replaced by network.ntp: server 0.debian.pool.ntp.org iburst\n\
             server 127.127.20.0\nrestrict 127.0.0.1\n\
             server a.example.org iburst # network.ntp in /etc/cias/site.toml\n\
             server 192.0.2.2 iburst # network.ntp in /etc/cias/site.toml\n"
        );
        assert_eq!(fake.lines(), ["invoke-rc.d ntp restart"; 2]);
        assert!(TimeServersStep::new(&example_site()).is_none());
    }

    #[test]
    fn chrony_gets_the_servers_without_a_comment_on_their_lines() {
        let tree = Tree::from_text(
            "/usr/lib/systemd/system/chrony.service = x\n\
             /etc/systemd/system/multi-user.target.wants/chrony.service = x\n\
             /etc/chrony/chrony.conf = pool 2.debian.pool.ntp.org iburst\n",
        );
        cias_platform::testing::mark_as_pve9(&tree.root());
        let fake = Pve9Fake::default();
        run_step_to_completion(&step("'192.0.2.1'"), &fake.on(tree.root())).unwrap();

        assert_eq!(
            tree.root().read_text("/etc/chrony/chrony.conf").unwrap(),
            "# replaced by network.ntp: pool 2.debian.pool.ntp.org iburst\nserver 192.0.2.1 iburst\n"
        );
        assert_eq!(fake.lines().last().unwrap(), "systemctl restart chrony");

        withdraw_servers(&tree.root(), &["192.0.2.1".to_owned()]).unwrap();
        assert_eq!(
            tree.root().read_text("/etc/chrony/chrony.conf").unwrap(),
            "pool 2.debian.pool.ntp.org iburst\n"
        );
    }

    #[test]
    fn an_interrupted_run_still_restarts_the_daemon() {
        let tree = node();
        let step = step("'192.0.2.1'");
        step.apply(&Fake::default().cut_at(0).on(tree.root()))
            .unwrap_err();

        let fake = Fake::default();
        let todo = run_step_to_completion(&step, &fake.on(tree.root())).unwrap();
        assert_eq!(todo, ["restart ntp"]);
        assert_eq!(fake.lines(), ["invoke-rc.d ntp restart"]);
    }

    #[test]
    fn a_missing_or_failing_daemon_is_only_a_warning() {
        let step = step("'192.0.2.1'");
        let fake = Fake::default().fails("invoke-rc.d", 1, "no such user");

        let without_ntp = Tree::from_text("/etc/\n");
        let finding = step.check(&fake.on(without_ntp.root())).unwrap();
        assert!(finding.todo.is_empty(), "{finding:?}");
        assert!(finding.warnings[0].contains("install the package ntp"));

        let tree = node();
        let warnings = step.apply(&fake.on(tree.root())).unwrap();
        assert!(warnings[0].contains("no such user"), "{warnings:?}");
        assert_eq!(
            step.check(&fake.on(tree.root())).unwrap(),
            StepFinding::done()
        );
    }
}
