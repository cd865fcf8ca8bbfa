//! Whether the daemons of Proxmox VE run. Guests go on without them, so a stopped one is easily
//! missed. The cluster stack, ha-manager and units that have failed have checks of their own.

use anyhow::Result;
use cias_host::system::System;
use cias_platform::init;
use cias_status_page::problem::Problem;

use super::{ProbedNode, pending, warning};

pub(super) const SERVICES_PROBE: &str = "stopped-services";

/// Each service, and what fails without it.
const SERVICES: [(&str, &str); 6] = [
    ("pvedaemon", "nobody can log in to its web interface or API"),
    ("pveproxy", "its web interface and API do not answer"),
    ("pvestatd", "the web interface shows no state of its guests"),
    ("pvescheduler", "no backup or replication job starts there"),
    ("qmeventd", "VMs that shut down are not cleaned up"),
    ("spiceproxy", "SPICE consoles do not open"),
];

pub(super) fn check(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    let root = &system.root;
    let mut problems = Vec::new();
    for (service, effect) in SERVICES {
        // An administrator who has disabled a service does not want it.
        if !init::is_enabled(root, service) || !init::of(root).is_daemon_stopped(system, service)? {
            continue;
        }
        if node.is_setting_up || init::is_shutting_down(root) {
            let message = "the services of Proxmox VE are starting or stopping";
            return Ok(vec![pending(SERVICES_PROBE, message)]);
        }

        let message = format!("the service {service} is stopped: {effect}");
        let start = init::command_advice(root, service, "start");
        problems.push(
            warning(format!("stopped:{service}"), message).with_command(start.trim_matches('`')),
        );
    }
    Ok(problems)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::{Fake, Pve9Fake};

    use super::super::{example_node, summary};
    use super::*;

    #[test]
    fn a_unit_that_is_enabled_and_waits_for_nothing_must_run() {
        let tree = Tree::from_text(
            "/usr/lib/systemd/system/pvescheduler.service = x\n/usr/lib/systemd/system/pveproxy.service = x\n\
             /etc/systemd/system/multi-user.target.wants/pvescheduler.service = x\n",
        );
        cias_platform::testing::mark_as_pve9(&tree.root());
        for (scheduler, job, wanted) in [
            ("active", "", ""),
            ("inactive", "97 pvescheduler.service start waiting", ""),
            ("inactive", "", "warning stopped:pvescheduler"),
        ] {
            let fake = Pve9Fake::default()
                .prints("systemctl is-active pveproxy", "inactive")
                .prints("systemctl is-active pvescheduler", scheduler)
                .prints("systemctl list-jobs pvescheduler.service", job);
            assert_eq!(
                summary(check(&fake.on(tree.root()), &example_node())),
                wanted
            );
        }
    }

    #[test]
    fn without_systemd_the_pid_file_must_name_the_daemon() {
        for (process, wanted) in [("pveproxy", ""), ("bash", "warning stopped:pveproxy")] {
            let tree = Tree::from_text(&format!(
                "/etc/init.d/pveproxy = x\n/etc/rc2.d/S20pveproxy = x\n/usr/bin/pveproxy = x\n\
                 /var/run/pveproxy/pveproxy.pid = 7\n/proc/7/stat = 7 ({process}) S\n"
            ));
            let outcome = check(&Fake::default().on(tree.root()), &example_node());
            assert_eq!(summary(outcome), wanted);
        }
    }
}
