//! The README's way from the package to a cluster that outlives its Master. Here the servers are
//! containers, so the ISO's packages are installed without its installer; `ci/demo` boots the ISO
//! in QEMU.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use toml_edit::DocumentMut;

use crate::base::ImageVariant;
use crate::cache;
use crate::context::{Lab, Scenario};
use crate::harness::service_cluster::VIP;
use crate::harness::workstation::{Workstation, run_script};
use crate::net::LabNetwork;
use crate::rack::{self, Rack};
use crate::site::{self, LabSite, ROOT_PASSWORD};

/// The scenario.
pub(crate) const SCENARIO: Scenario = Scenario {
    name: "readme",
    description: "an ordinary user follows the README with the packaged tool; three nodes of that ISO share /mnt/mfs and outlive their Master",
    image: ImageVariant::Services,
    run,
};

/// Writes a file on the shared storage. It fails until each of its chunks has two copies.
pub(crate) const WRITE_FILE: &str = "rm -f /mnt/mfs/a/kept; seq 99999 | dd of=/mnt/mfs/a/kept conv=fsync && mfsfileinfo /mnt/mfs/a/kept | grep 'copy 2'";

/// Reads that file back, and writes another one.
pub(crate) const READ_AND_WRITE: &str =
    "seq 99999 | cmp - /mnt/mfs/a/kept && echo later | dd of=/mnt/mfs/a/$(hostname) conv=fsync";

/// What the README's commands have made.
pub(crate) struct ReadmeResult {
    /// The image.
    pub(crate) iso: PathBuf,
    /// The site file, as `init` wrote it.
    pub(crate) site: LabSite,
    /// All that the user's terminal showed.
    pub(crate) screen: String,
}

/// Installs the .deb on a fresh Debian, and has its user type the README's commands. The results
/// are moved to `directory`.
pub(crate) fn follow_readme(lab: &Lab, directory: &Path) -> Result<ReadmeResult> {
    let readme = std::fs::read_to_string("README.md").context("reading README.md")?;
    let commands = commands_for_an_iso(&readme)
        .context("found no block of README.md that runs `cias-builder init`")?;

    cache::remove(directory)?;
    run_script("ci/package", &[])?;
    let root = directory.join("workstation");
    let workstation = Workstation::new(lab, &root)?;
    workstation.install_package()?;

    let screen = workstation.user_at_terminal(commands, answer_prompt)?;
    ensure!(
        !screen.contains("compiling"),
        "the package lacks the storage, which was compiled:\n{screen}"
    );

    let built = ReadmeResult {
        iso: directory.join("cluster.iso"),
        site: LabSite::in_directory(directory),
        screen,
    };
    for (name, target) in [("cluster.iso", &built.iso), ("site.toml", &built.site.file)] {
        std::fs::rename(workstation.home().join(name), target)
            .with_context(|| format!("taking the user's {name}"))?;
    }
    cache::remove(&root)?;
    Ok(built)
}

/// The block of the README that makes an ISO.
fn commands_for_an_iso(readme: &str) -> Option<&str> {
    let mut blocks = readme
        .split("```sh\n")
        .skip(1)
        .filter_map(|rest| rest.split("```").next());
    blocks.find(|block| block.contains("cias-builder init"))
}

/// The user takes every default, and answers only what has none.
fn answer_prompt(screen: &str) -> Option<String> {
    let answers = [
        ("password for all nodes: ", ROOT_PASSWORD),
        ("Once more: ", ROOT_PASSWORD),
        ("mail address: ", "admin@example.com"),
        ("(yes/no) ", "yes"),
        ("]: ", ""),
    ];
    answers
        .iter()
        .find(|(question, _)| screen.ends_with(question))
        .map(|(_, typed)| (*typed).to_owned())
}

fn run(lab: &Lab) -> Result<()> {
    let directory = lab.directory.join("readme-iso");
    let built = follow_readme(lab, &directory)?;
    rack::image::install(&built.iso, &directory)?;

    let mut site: DocumentMut = std::fs::read_to_string(&built.site.file)?.parse()?;
    site::open_to_lab(&mut site, &built.site.key)?;

    let net = LabNetwork::new()?;
    let mut rack = Rack::with_site(lab, &net, SCENARIO.name, directory.clone(), site)?;
    for _ in 0..3 {
        rack.add_server()?.power_on()?;
    }
    rack.wait_until_joined(3)?;
    rack.wait_on_each("dpkg-query --show cias-moosefs cias-keepalived")?;
    rack.note("a cluster of 3");

    let master = holder_of_vip(&rack)?;
    rack.wait_on(master, WRITE_FILE)?;
    rack.wait_on_each("cias check-master")?;
    rack.servers[master].power_off()?;

    let successor = holder_of_vip(&rack)?;
    rack.wait_on_each(READ_AND_WRITE)?;
    rack.note(&format!(
        "server {successor} has taken over from server {master}, and the file is whole"
    ));

    drop(rack);
    cache::remove(&directory)
}

/// Waits until exactly one running server has the VIP, and returns its index.
fn holder_of_vip(rack: &Rack) -> Result<usize> {
    rack.retry(|| {
        let has_vip = |index: &usize| {
            rack.servers[*index]
                .run(&format!("ip address | grep -F ' {VIP}/'"))
                .is_ok()
        };
        match (0..rack.servers.len()).filter(has_vip).collect::<Vec<_>>()[..] {
            [index] => Ok(index),
            ref found => anyhow::bail!("found {VIP} on the servers {found:?}, wanted it on one"),
        }
    })
}
