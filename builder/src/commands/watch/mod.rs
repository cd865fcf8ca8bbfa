//! `cias-builder watch`: follows the servers of a site from their installation into the cluster.

mod observer;
pub(super) mod view;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_host::text;
use cias_host::wait::Wait;
use cias_site::{MAX_NODES, Site};
use cias_status_page::token::PageToken;
use clap::builder::RangedU64ValueParser;
use clap::{ArgGroup, Args};
use observer::SiteObserver;
use view::SiteView;

use super::site_urls::{show_page_link, status_page_addresses};
use crate::io::{output, runner};
use crate::source::secrets::{SecretsArgs, findings_error};

pub(super) const MAX_SNAPSHOT_BYTES: usize = 16 << 20;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps a pipeline from waiting for ever.
const DEFAULT_TIMEOUT: Duration = Duration::from_hours(1);

/// Arguments of `watch`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("end").multiple(true)))]
pub struct WatchArgs {
    /// The site file
    #[arg(value_name = "FILE")]
    site: PathBuf,
    /// Where the site's secrets come from.
    #[command(flatten)]
    secrets: SecretsArgs,
    /// Do not read the secrets, and show only what the status page tells without its token
    #[arg(long, conflicts_with = "secrets")]
    no_secrets: bool,
    /// End once the cluster has quorum, and N nodes are online and have finished their setup
    ///
    /// They must also be able to use the storage that CIAS sets up; with Ceph, from three nodes on.
    /// Other findings are printed, and not waited for.
    #[arg(long, value_name = "N", group = "end")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=MAX_NODES as u64))]
    until_nodes: Option<usize>,
    /// End after this time, such as 90s or 45m [default: 1h with --until-nodes]
    #[arg(long, value_name = "TIME", group = "end", value_parser = humantime::parse_duration)]
    timeout: Option<Duration>,
    /// Print the last state as JSON at the end, and the progress to standard error
    #[arg(long, requires = "end")]
    json: bool,
}

/// Prints each change, until enough nodes are ready or the time is up.
pub(crate) fn run(args: &WatchArgs) -> Result<()> {
    let site = load_site(args)?;
    let timeout = match (args.timeout, args.until_nodes) {
        (Some(timeout), _) => timeout,
        (None, Some(_)) => DEFAULT_TIMEOUT,
        (None, None) => Duration::MAX,
    };

    let view = Interrupt::install()?.exit_on_signal_during(|| follow(args, &site, timeout))?;
    if args.json {
        output::print_json(&view)?;
    }

    let Some(wanted) = args.until_nodes else {
        return Ok(());
    };
    let time_is_up = |what: &str, why: &str| {
        let (timeout, why) = (humantime::format_duration(timeout), text::line(why));
        Err(ErrorClass::TryLater.error(format!("{what} after {timeout}: {why}")))
    };
    let progress = format!("{} of {wanted} nodes are ready", view.ready_nodes);
    if view.ready_nodes < wanted {
        return time_is_up(&progress, &view.obstacle());
    }
    if view.awaits_ceph(&site, wanted) {
        let note = view.ceph_notes().next();
        let why = note.map_or("`cias status` on a node says why", String::as_str);
        return time_is_up("Ceph has no pool", why);
    }
    if let Some(why) = view.storage_obstacle(&site) {
        return time_is_up("the shared storage is not ready", why);
    }
    log::info!("{progress}");
    Ok(())
}

fn load_site(args: &WatchArgs) -> Result<Site> {
    let loaded = if args.no_secrets {
        cias_site::validate_public_half(&args.site)?
            .map_err(|findings| findings_error(&args.site, " --no-secrets", &findings))?
    } else {
        args.secrets.load_site(&args.site)?
    };

    if !loaded.site.status_page.enable {
        return Err(ErrorClass::BadInput.error(format!(
            "{}: the site has no status page, so its servers report nothing: set \
             status_page.enable = true, or run `cias status` on a node",
            text::line(&loaded.file)
        )));
    }
    Ok(loaded.site)
}

/// Returns the last view.
fn follow(args: &WatchArgs, site: &Site, timeout: Duration) -> Result<SiteView> {
    let mut observer = SiteObserver::new(site);
    if !args.no_secrets {
        let token = PageToken::of_site(&site.secrets.key)?;
        for page in status_page_addresses(site, site.network.vip) {
            show_page_link(page, &token);
        }
        observer.token = Some(token);
        observer.listen();
    }

    let start = Instant::now();
    let mut view = SiteView::default();
    let runner = runner::uninterruptible();
    Wait::new(&runner, timeout).every(POLL_INTERVAL).until(|| {
        let shown = view.lines();
        view = observer.observe()?;
        for line in view.lines().iter().filter(|line| !shown.contains(line)) {
            print_change(line, start.elapsed(), args.json)?;
        }
        let has_nodes = |wanted| view.ready_nodes >= wanted && !view.awaits_ceph(site, wanted);
        Ok(args.until_nodes.is_some_and(has_nodes) && view.storage_obstacle(site).is_none())
    })?;
    Ok(view)
}

/// Returns the line as it was printed.
pub(super) fn print_change(line: &str, elapsed: Duration, to_stderr: bool) -> Result<String> {
    let seconds = elapsed.as_secs();
    // Names and messages come from other computers.
    let line = format!(
        "{:02}:{:02}  {}",
        seconds / 60,
        seconds % 60,
        text::line(line)
    );
    if to_stderr {
        log::info!("{line}");
    } else {
        output::print_text(&format!("{line}\n"))?;
    }
    Ok(line)
}
