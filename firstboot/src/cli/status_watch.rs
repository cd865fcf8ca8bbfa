//! `cias status --watch`: shows the snapshot of this node's status page until Ctrl-C.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use anyhow::Result;
use cias_host::colour::Palette;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_host::text::line;
use cias_site::STATUS_PAGE_PORT;
use cias_status_page::client::get_json;
use cias_status_page::snapshot::Snapshot;
use cias_status_page::terminal::Screen;
use cias_status_page::token::PageToken;

use super::StatusArgs;
use super::print::write_stdout;

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
const MAX_SNAPSHOT_BYTES: usize = 64 << 20;

/// Moves the cursor to the top, and clears the screen below it.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

pub(super) fn run(root: &Sysroot, options: &StatusArgs) -> Result<()> {
    let own_page = SocketAddrV4::new(Ipv4Addr::LOCALHOST, STATUS_PAGE_PORT);
    let page = options.page.address.unwrap_or(own_page);
    let fetch = || {
        // `cias rotate` replaces the token.
        let token = PageToken::of_this_node(root);
        get_json::<Snapshot>(page, "/status.json", token.as_ref(), MAX_SNAPSHOT_BYTES)
    };

    let first = fetch().map_err(|error| {
        ErrorClass::TryLater.error(format!(
            "{error:#}: `--watch` needs this node's status page; check `status_page.enable` in \
             /etc/cias/site.toml, and /var/log/cias/status-page.log"
        ))
    })?;
    show(&first, options.json)?;

    loop {
        std::thread::sleep(REFRESH_INTERVAL);
        match fetch() {
            Ok(snapshot) => show(&snapshot, options.json)?,
            // The server is away for a moment during an upgrade.
            Err(error) => log::warn!("the last update is stale: {}", line(&format!("{error:#}"))),
        }
    }
}

fn show(snapshot: &Snapshot, as_json: bool) -> Result<()> {
    if as_json {
        return write_stdout(&(serde_json::to_string(snapshot)? + "\n"));
    }

    let palette = Palette::stdout();
    let Ok(size) = rustix::termios::tcgetwinsize(std::io::stdout()) else {
        let text = Screen::of(snapshot, usize::MAX).to_text(usize::MAX, palette);
        return write_stdout(&(text + "\n"));
    };

    // A serial console does not know its size. The last row is left for the cursor.
    let (rows, columns) = match (size.ws_row, size.ws_col) {
        (0, _) | (_, 0) => (24, 80),
        known => known,
    };
    let text = Screen::of(snapshot, usize::from(rows) - 1).to_text(columns.into(), palette);
    write_stdout(&format!("{CLEAR_SCREEN}{text}"))
}
