//! Shows the node's state on the console: above the login prompt, and as lines during the boot.
//!
//! On Proxmox VE 3.2, `pvebanner` writes its own text to the same file after all other boot scripts
//! (docs/dev/facts.md 8). So init restores ours between the last script and the first prompt, and
//! the agent at other times. On Proxmox VE 9 ours has a file of its own.

use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Result;
use cias_host::console::Console;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::render::render;
use cias_host::system::{Sysroot, System};
use cias_host::text::{line, message};
use cias_host::wait::within;
use cias_master::management_files::wan;
use cias_platform::init;
use cias_site::{Site, installed};
use cias_state::journal::JournalState;
use cias_state::runtime::{self, AgentStatus};
use minijinja::context;

use super::votes::ElectionStatus;
use super::{NodeStatus, OverallState, page};

/// Locked while the file is written, because both `cias run` and the agent do that.
const ISSUE_LOCK_FILE: &str = "/var/lib/cias/issue.lock";

/// How our text begins, which tells it apart from that of other programs.
const BANNER_PREFIX: &str = "\nCIAS ";

/// How long the banner may delay the login prompt.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(5);

/// How many warnings the banner shows; `cias status` shows them all.
const MAX_WARNINGS_SHOWN: usize = 3;

/// Writes the banner of the state in which `cias run` has left the node, and prints it on the console.
pub fn show_after_run(
    system: &System,
    site: Option<&Site>,
    journal: &JournalState,
    stop_reason: Option<&str>,
) -> Result<()> {
    let mut status = NodeStatus::from_journal(journal, false).with_stop_reason(stop_reason);
    status.status_page_url = page::url(&system.root, status.address);
    status.wan_urls = wan::read_wan_urls(&system.root, site);
    let details = status_lines(&status);

    {
        let _lock = files::lock_blocking(&system.root.path(ISSUE_LOCK_FILE))?;
        // An unreadable agent status is left out of the banner; `cias status` reports the error.
        status.agent = runtime::read(&system.root).unwrap_or_default();
        write_issue_file(&system.root, &status)?;
    }

    log::info!("{}", status.headline());
    // A terminal has just shown the log. During a boot, stderr may be on one console only, or on
    // none.
    if !std::io::stderr().is_terminal() {
        let kernel_cmdline = system.root.read_text("/proc/cmdline").unwrap_or_default();
        let mut text = format!("\ncias: {}", line(&status.headline()));
        for detail in &details {
            text.extend(["\ncias:   ", &line(detail)]);
        }
        Console::open(&system.root.path("/dev"), &kernel_cmdline).print(&text);
    }
    Ok(())
}

/// True while a refresh waits for the lock. It reads the status afterwards, so no second one is
/// needed.
static REFRESH_PENDING: AtomicBool = AtomicBool::new(false);

/// Updates the banner from the journal and the agent's status. Call this whenever the agent has
/// published a change.
///
/// The work runs in its own thread, because the disk may be slow and an unresponsive agent is
/// replaced. A banner that cannot be written stops nothing.
pub fn refresh_in_background(root: &Sysroot) -> Option<JoinHandle<Result<()>>> {
    let root = root.clone();
    if REFRESH_PENDING.swap(true, Ordering::SeqCst) {
        return None;
    }
    Some(thread::spawn(move || {
        let lock = files::lock_blocking(&root.path(ISSUE_LOCK_FILE));
        REFRESH_PENDING.store(false, Ordering::SeqCst);
        let _lock = lock?;
        write_issue_file(&root, &NodeStatus::read(&root)?)
    }))
}

/// Has another program written the file?
pub fn is_overwritten(root: &Sysroot) -> bool {
    !root
        .read_text(init::of(root).issue_file())
        .is_ok_and(|text| text.starts_with(BANNER_PREFIX))
}

/// Restores the banner for init, which starts no login until this returns. Does nothing without a
/// site.
pub fn restore(root: &Sysroot) -> Result<()> {
    if !root.exists(installed::SITE_FILE) {
        return Ok(());
    }

    let issue_file = init::of(root).issue_file();
    let root = root.clone();
    let work = move || {
        let _lock = files::lock_blocking(&root.path(ISSUE_LOCK_FILE))?;
        write_issue_file(&root, &NodeStatus::read(&root)?)
    };
    within(RESTORE_TIMEOUT, work).unwrap_or_else(|| {
        Err(ErrorClass::Failed.error(format!(
            "{issue_file} could not be written within {} s: `cias status` shows the state of this \
             node",
            RESTORE_TIMEOUT.as_secs()
        )))
    })
}

fn write_issue_file(root: &Sysroot, status: &NodeStatus) -> Result<()> {
    let mut lines = status_lines(status);
    lines.extend(status.agent.iter().flat_map(agent_lines));
    if let Some(votes) = ElectionStatus::read(root).filter(|votes| votes.active) {
        lines.extend(votes.lines());
    }

    let path = root.path(init::of(root).issue_file());
    if let Some(directory) = path.parent().filter(|directory| !directory.exists()) {
        files::create_dir(directory, 0o755)?;
    }
    files::write_if_changed(&path, render_banner(status, &lines)?, 0o644)?;
    Ok(())
}

fn render_banner(status: &NodeStatus, lines: &[String]) -> Result<String> {
    // agetty takes a backslash for the beginning of an escape.
    let escape = |text: &str| line(text).replace('\\', "\\\\");
    let lines: Vec<String> = lines.iter().map(|line| escape(line)).collect();
    render(
        "issue",
        include_str!("../../../../../overlay/templates/issue.j2"),
        context! { headline => escape(&status.headline()), lines => lines },
    )
}

fn status_lines(status: &NodeStatus) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(address) = status.address
        && status.state == OverallState::Done
    {
        lines.push(format!("web interface: https://{address}:8006/"));
        lines.extend(status.wan_urls.iter().map(ToString::to_string));
    }
    if let Some(url) = &status.status_page_url {
        lines.push(format!("status page: {url}"));
    }
    if let Some(nics) = &status.nic_summary {
        lines.push(format!("NICs: {nics}"));
    }

    if let Some(step) = &status.step
        && status.state != OverallState::Waiting
    {
        lines.push(format!(
            "step {} of {}: {}",
            step.number, step.step_count, step.name
        ));
    }
    if let Some(error) = &status.error {
        let reason = message(&format!("reason: {error}"));
        lines.extend(reason.split('\n').map(ToOwned::to_owned));
    }

    for warning in status.warnings.iter().take(MAX_WARNINGS_SHOWN) {
        lines.push(format!("warning: {warning}"));
    }
    if status.warnings.len() > MAX_WARNINGS_SHOWN {
        lines.push(format!(
            "{} more warnings: `cias status`",
            status.warnings.len() - MAX_WARNINGS_SHOWN
        ));
    }
    if let Some(remedy) = &status.remedy {
        lines.push(format!("what to do: {remedy}"));
    }
    lines
}

/// The lines about the agent. They leave out the frame counters, whose changes would rewrite the
/// file.
fn agent_lines(agent: &AgentStatus) -> Vec<String> {
    let status = &agent.published;
    if !agent.running {
        return vec![format!("agent: not running; it last said {}", status.phase)];
    }

    let interface = match &status.interface {
        Some(name) if status.carrier => name.clone(),
        Some(name) => format!("{name} without a link"),
        None => "no port yet".to_owned(),
    };
    let mut lines = vec![format!(
        "agent: {} on {interface}, hears {} other servers of the site",
        status.phase, status.peers_heard
    )];
    lines.push(match &status.leader {
        _ if status.phase == "serving" => "Master: this server".to_owned(),
        Some(leader) => format!(
            "Master: {} ({}, priority {})",
            leader.id, leader.phase, leader.priority
        ),
        None => "Master: none is heard".to_owned(),
    });

    lines.extend(status.silence_reason.clone());
    lines.extend(status.cluster_problem.clone());
    lines.extend(status.election_problems());
    lines.extend(status.run_outcome.iter().cloned());
    lines
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_site::NodeIdentity;
    use cias_state::journal::{JournalState, NodeRole, WorkProgress};
    use cias_state::runtime::{HeardLeader, RuntimeStatus};

    use super::*;

    const ISSUE_FILE: &str = "/etc/issue";

    #[test]
    fn the_banner_of_a_failed_node_names_role_address_step_reason_and_way_out() {
        let mut journal = JournalState {
            role: Some(NodeRole::Founder),
            identity: Some(NodeIdentity {
                address: [10, 254, 0, 1].into(),
                name: "pve-a-0-1".into(),
                fqdn: "pve-a-0-1.example.com".into(),
            }),
            ..JournalState::default()
        };
        let stage = journal.stage_mut("identity");
        stage.progress = WorkProgress::Failed;
        stage.reason = Some("step 1 of 1: write \\dev\u{7}x: broken".into());
        stage.steps = vec![cias_state::journal::StepRecord {
            name: "write /etc/hosts".into(),
            progress: WorkProgress::Failed,
            warnings: (1..=5)
                .map(|number| format!("disk {number} was refused"))
                .collect(),
        }];
        let status = NodeStatus::from_journal(&journal, false);
        let wanted = concat!(
            "\nCIAS ",
            env!("CARGO_PKG_VERSION"),
            ": pve-a-0-1.example.com (founder, 10.254.0.1): failed at step 1 of 1 of identity
  step 1 of 1: write /etc/hosts
  reason: step 1 of 1: write \\\\dev\\\\u{7}x: broken
  warning: disk 1 was refused
  warning: disk 2 was refused
  warning: disk 3 was refused
  2 more warnings: `cias status`
  what to do: fix the cause, then continue with `cias run`; the log is /var/log/cias/firstboot.log

"
        );
        assert_eq!(
            render_banner(&status, &status_lines(&status)).unwrap(),
            wanted
        );
    }

    #[test]
    fn a_banner_that_pvebanner_overwrote_is_restored() {
        let tree = Tree::from_text("/var/lib/cias/\n/etc/cias/site.toml = x\n/run/cias/\n");
        let root = tree.root();
        for text in [
            None,
            Some("\nWelcome to the Proxmox Virtual Environment.\n\n"),
        ] {
            if let Some(text) = text {
                std::fs::write(root.path(ISSUE_FILE), text).unwrap();
            }
            assert!(is_overwritten(&root), "{text:?}");
            restore(&root).unwrap();
            assert!(!is_overwritten(&root), "{text:?}");
        }
        let own = Tree::from_text("/etc/issue = mine\n");
        restore(&own.root()).unwrap();
        assert_eq!(own.root().read_text(ISSUE_FILE).unwrap(), "mine\n");
    }

    #[test]
    fn the_agent_lines_follow_its_published_status() {
        let tree = Tree::from_text("/var/lib/cias/\n/etc/issue = Debian\n/run/cias/\n");
        let root = tree.root();
        let mut published = RuntimeStatus {
            phase: "candidate".into(),
            role: "waiting".into(),
            interface: Some("bond0".into()),
            carrier: true,
            peers_heard: 2,
            leader: Some(HeardLeader {
                id: "ab12".into(),
                priority: 9,
                phase: "serving".into(),
            }),
            refused: Some("all places are given; tried again in 15 s".into()),
            founder_obstacles: vec!["the memory is 4.2 GB".into()],
            ..RuntimeStatus::of_this_process()
        };
        let shown = |published: &RuntimeStatus| {
            published.write(&root).unwrap();
            refresh_in_background(&root)
                .unwrap()
                .join()
                .unwrap()
                .unwrap();
            root.read_text(ISSUE_FILE).unwrap()
        };
        let wanted = concat!(
            "\nCIAS ",
            env!("CARGO_PKG_VERSION"),
            ": a node without a name (unsettled): pending
  what to do: start the setup with `cias run`, or reboot
  agent: candidate on bond0, hears 2 other servers of the site
  Master: ab12 (serving, priority 9)
  a Master refused this server: all places are given; tried again in 15 s
  no server here may create a cluster: the memory is 4.2 GB

"
        );
        assert_eq!(shown(&published), wanted);
        published.dropped.forged = 7;
        let inode =
            || std::os::unix::fs::MetadataExt::ino(&root.path(ISSUE_FILE).metadata().unwrap());
        let before = inode();
        shown(&published);
        assert_eq!(
            inode(),
            before,
            "a counter of frames alone must not write to the disk"
        );
        published = RuntimeStatus {
            phase: "serving".into(),
            refused: None,
            founder_obstacles: vec![],
            ..published
        };
        let text = shown(&published);
        assert!(
            text.contains(
                "  agent: serving on bond0, hears 2 other servers of the site\n  Master: this server\n\n"
            ),
            "{text}"
        );
        published.pid = 0;
        let text = shown(&published);
        assert!(
            text.contains("  agent: not running; it last said serving\n"),
            "{text}"
        );
    }
}
