//! `cias status-page`: the process that serves the status page. It never reads the site file, and
//! gives up root before it opens its port.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::logging::LogScope;
use cias_host::system::Sysroot;
use cias_host::{files, startup};
use cias_site::STATUS_PAGE_PORT;
use cias_state::repeated_error::RepeatedError;
use cias_state::runtime::RUN_DIR;
use cias_status_page::readings::{PageSettings, Published, READINGS_DIR, VIEWED_MARKER};
use cias_status_page::server::StatusServer;
use cias_status_page::token::{PageToken, TOKEN_FILE};
use nix::fcntl::Flock;
use nix::unistd::{self, Gid, Uid};

const STATUS_PAGE_LOG: &str = "/var/log/cias/status-page.log";

/// Debian's user `nobody` and group `nogroup`.
const NOBODY: u32 = 65534;

/// Guests and the cluster's daemons get the processor first.
const NICENESS: i32 = 10;

/// How often the page's processes check their settings, and whether their program was replaced.
pub(super) const SETTINGS_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// What the server and the collector each hold while they run.
pub(super) struct PageProcess {
    _lock: Flock<File>,
    _log: Option<LogScope>,
}

impl PageProcess {
    /// Call this before any thread is started: each inherits its priority.
    pub(super) fn start(root: &Sysroot, command: &str) -> Result<Self> {
        let command_line = format!("cias {command}");
        root.require_root(&command_line)?;
        files::create_dir(&root.path(RUN_DIR), 0o755)?;
        files::create_dir(&root.path(READINGS_DIR), 0o755)?;

        let busy = || format!("`{command_line}` runs already: init keeps it running");
        let lock = files::try_lock(&root.path(&format!("{RUN_DIR}/{command}.lock")), busy)?;
        // A node whose disk has become read-only needs its page most.
        let log = cias_platform::command::open_log(&root.path(STATUS_PAGE_LOG))
            .inspect_err(|error| log::warn!("{error:#}"))
            .ok();
        rustix::process::nice(NICENESS).context("lowering the priority")?;
        Ok(Self {
            _lock: lock,
            _log: log,
        })
    }
}

/// The URL of the page that this node serves at `address`, unless the page is turned off.
pub(super) fn url(root: &Sysroot, address: Option<Ipv4Addr>) -> Option<String> {
    let address = address?;
    let is_enabled = PageSettings::last(root)?.is_enabled;
    is_enabled.then(|| format!("http://{address}:{STATUS_PAGE_PORT}/"))
}

/// Hands the token to the server, which may not read the site key.
pub(super) fn publish_token(root: &Sysroot, token: &PageToken) -> Result<()> {
    let file = root.path(TOKEN_FILE);
    files::write(&file, token.as_str(), 0o600)?;
    // Only a test starts the collector as another user.
    if unistd::geteuid().is_root() {
        files::set_owner(&file, (NOBODY, NOBODY))?;
    }
    Ok(())
}

/// Serves the page until the program is replaced.
pub fn serve(root: &Sysroot, address: Option<SocketAddrV4>) -> Result<()> {
    let _process = PageProcess::start(root, "status-page")?;
    let marker = root.path(VIEWED_MARKER);
    files::write(&marker, "\n", 0o644)?;
    // Only a test starts the server as another user.
    if unistd::geteuid().is_root() {
        files::set_owner(&marker, (NOBODY, NOBODY))?;
        become_nobody().context("giving up root")?;
    }

    let all_addresses = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, STATUS_PAGE_PORT);
    let mut server = StatusServer::new(root, address.unwrap_or(all_addresses))?;
    let mut errors = RepeatedError::default();
    while !startup::is_executable_replaced() {
        errors.observe(&server.apply_settings());
        std::thread::sleep(SETTINGS_POLL_INTERVAL);
    }
    Ok(())
}

fn become_nobody() -> nix::Result<()> {
    unistd::setgroups(&[])?;
    unistd::setgid(Gid::from_raw(NOBODY))?;
    unistd::setuid(Uid::from_raw(NOBODY))
}
