//! How long new servers wait. Containers have no firmware and no installer, so the waits before the
//! first boot are read from the release's ISO.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use cias_builder::formats::grub_menu::MENU_PATH;
use cias_builder::formats::iso9660::IsoImage;

use super::Timings;
use crate::harness::cluster::unpin_founder;
use crate::rack::{Rack, RackServer};
use crate::{cache, site};

/// A server gets its name with its address. From then on it works more than it waits.
const HAS_NAME: &str = "hostname | grep ^pve-";

pub(super) fn new_cluster(rack: &mut Rack, timings: &mut Timings) -> Result<()> {
    let on_iso = waits_on_iso(rack)?;
    unpin_founder(&mut rack.site);
    for _ in 0..3 {
        rack.add_server()?;
    }

    let began = Instant::now();
    rack.servers.iter().try_for_each(RackServer::power_on)?;
    rack.wait_on_each(HAS_NAME)?;
    timings.add(
        "fixed waits of a new cluster of three",
        on_iso + began.elapsed(),
    );
    timings.add("forming: menus and countdown", on_iso);

    rack.wait_until_healthy(3)?;
    timings.add("forming: from the first boot to green", began.elapsed());
    Ok(())
}

pub(super) fn further_server(rack: &mut Rack, timings: &mut Timings) -> Result<()> {
    let on_iso = waits_on_iso(rack)?;
    rack.form_cluster(1)?;
    let server = rack.add_server()?;

    let began = Instant::now();
    server.power_on()?;
    rack.wait_on(1, HAS_NAME)?;
    timings.add("fixed waits of an added server", on_iso + began.elapsed());

    rack.wait_until_joined(2)?;
    timings.add("adding: from the first boot to its vote", began.elapsed());
    Ok(())
}

fn waits_on_iso(rack: &Rack) -> Result<Duration> {
    let lab = rack.lab;
    let directory = rack.directory().join("iso");
    let iso = directory.join("cluster.iso");
    let site = site::make(&lab.programs, &directory, |_| ())?;
    site::remaster(&lab.programs, &lab.base, &site, &iso)?;

    let image = IsoImage::open(&iso)?;
    let menu = image.get(MENU_PATH).context("the ISO has no menu")?;
    let menu = String::from_utf8(image.read(menu, 1 << 20)?)?;
    let seconds = menu_seconds(&menu)? + default_countdown(&std::fs::read_to_string(&site.file)?)?;
    cache::remove(&directory)?;
    Ok(Duration::from_secs(seconds))
}

/// A server passes the menu before its installation, and again after it while the media stay in.
fn menu_seconds(menu: &str) -> Result<u64> {
    match numbers_after("set timeout=", menu)[..] {
        [both] => Ok(2 * both),
        [one, other] => Ok(one + other),
        ref found => bail!("{MENU_PATH}: found the timeouts {found:?}, wanted one or two"),
    }
}

/// The lab sets its own countdown, but `init` has written the default into a comment.
fn default_countdown(site: &str) -> Result<u64> {
    let found = numbers_after("# countdown = ", site).pop();
    found.context("the site file shows no default for install.countdown")
}

fn numbers_after(prefix: &str, text: &str) -> Vec<u64> {
    let values = text.lines().filter_map(|it| it.trim().strip_prefix(prefix));
    values.filter_map(|value| value.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_menu_counts_twice_and_only_the_default_countdown_counts() {
        assert_eq!(
            menu_seconds("set timeout_style=menu\nset timeout=10").unwrap(),
            20
        );
        assert_eq!(
            menu_seconds("  set timeout=1\nelse\n  set timeout=3").unwrap(),
            4
        );
        assert!(menu_seconds("set timeout=$seconds").is_err());
        assert_eq!(
            default_countdown("countdown = 2\n# countdown = 10").unwrap(),
            10
        );
    }
}
