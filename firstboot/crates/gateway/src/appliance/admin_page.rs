//! Keeps the admin page's server running. It is a process of its own, so that nothing that a
//! client sends can stop the gateway's service.

use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::system::Sysroot;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{CURRENT_LINK, read_network_plan};

/// The server has a rotated log of its own, so only its warnings go to the service's.
const SERVER_ARGUMENTS: [&str; 3] = ["gateway", "admin-page", "--quiet"];

/// Lets a restarted service find the server that the previous one has left running.
const PID_FILE: &str = "/run/cias-router/admin-page.pid";

const MIN_START_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct AdminPageProcess {
    child: Option<Child>,
    last_start: Option<Instant>,
}

impl AdminPageProcess {
    /// Starts or stops the server, as the active version wants it.
    pub(super) fn supervise(&mut self, root: &Sysroot) -> Result<()> {
        let is_wanted =
            root.exists(CURRENT_LINK) && read_network_plan(root, CURRENT_LINK)?.has_admin_page;

        if let Some(child) = &mut self.child
            && let Some(status) = child.try_wait()?
        {
            self.child = None;
            if is_wanted {
                log::warn!("gateway: the admin page has ended ({status}), and is started again");
            }
        }

        let running = running_server(root);
        let may_start = self.child.is_none()
            && self
                .last_start
                .is_none_or(|at| at.elapsed() >= MIN_START_INTERVAL);
        match running {
            Some(pid) if !is_wanted => kill(pid, Signal::SIGTERM).context("stopping its server"),
            None if is_wanted && may_start => self.start(root),
            _ => Ok(()),
        }
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the server has no time limit, and writes to the service's log"
    )]
    fn start(&mut self, root: &Sysroot) -> Result<()> {
        self.last_start = Some(Instant::now());
        let child = std::process::Command::new(std::env::current_exe()?)
            .args(SERVER_ARGUMENTS)
            .stdin(Stdio::null())
            .spawn()
            .context("starting its server")?;

        let pid = child.id();
        self.child = Some(child);
        files::write(&root.path(PID_FILE), format!("{pid}\n"), 0o644)
    }
}

fn running_server(root: &Sysroot) -> Option<Pid> {
    let pid: i32 = root.read_trimmed(PID_FILE)?.parse().ok()?;
    let command_line = root.read_trimmed(&format!("/proc/{pid}/cmdline"))?;
    let arguments = command_line.split_terminator('\0').skip(1);
    arguments.eq(SERVER_ARGUMENTS).then_some(Pid::from_raw(pid))
}
