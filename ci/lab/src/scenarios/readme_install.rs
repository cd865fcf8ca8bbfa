//! Each way to install the builder on a minimal Debian, and the README's lines as they are written.
//!
//! Only `cargo install` compiles Rust here. The packages have the released programs,
//! which `ci/package` takes from `ci/build released`.

use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::builder_install::{self, check_build};
use super::readme::{self, ISO_NAME, answer_prompt, quick_start_commands};
use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::harness::workstation::{Workstation, path_arg, run_script};
use crate::net::LabNetwork;
use crate::{cache, shell_blocks};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "readme-install",
    description: "on minimal Debian 12 and 13, an ordinary user installs the builder in each way and types the README's lines; three nodes of that ISO outlive their Master",
    image: ImageVariant::Services,
    run,
};

/// Gives the user sudo, which has no /dev/pts here, and the certificates that rustup needs.
const PREPARE_SYSTEM: &str = "\
    apt-get -q update && apt-get -q install -y --no-install-recommends sudo ca-certificates\n\
    rm -r /var/lib/apt/lists/*\n\
    printf '%s\\n' 'Defaults !use_pty' 'anna ALL=NOPASSWD: ALL' >/etc/sudoers.d/anna\n";

/// A stand-in for rustup's installer: copies this machine's Rust into the home `$1`, with the
/// crates that it has downloaded.
const COPY_RUST: &str = r#"
    cargo fetch --quiet --locked
    mkdir -p "$1"/.rustup/toolchains "$1"/.cargo/bin
    toolchain=$(rustup show active-toolchain | cut -d ' ' -f 1)
    cp -a "$(rustc --print sysroot)/." "$1/.rustup/toolchains/$toolchain"
    cp -a "${CARGO_HOME:-$HOME/.cargo}/registry" "$1"/.cargo
    for name in rustup cargo rustc; do cp "$(command -v rustup)" "$1/.cargo/bin/$name"; done
    echo 'export PATH=$HOME/.cargo/bin:$PATH CARGO_NET_OFFLINE=true' >>"$1"/.profile
"#;

/// Copies the tracked files of this repository into a new one, because CI's own may lack its
/// history.
const CLONE_SCRIPT: &str = "\
    git ls-files -z | tar --null --files-from=- --create | tar --extract --directory \"$1\"\n\
    cd \"$1\" && git init --quiet && git add --all\n\
    git -c user.name=lab -c user.email=lab@example.com commit --quiet --message 'the files of today'\n";

/// Installs from the URL of a repository in the user's home, and removes the repository. Outside a
/// clone, rustup needs to be told the toolchain.
///
/// Offline, cargo refuses even a local URL until it has fetched it once. Asking for a package that
/// does not exist fetches it without asking the registry.
const INSTALL_FROM_URL: &str = r#"
    export RUSTUP_TOOLCHAIN=$(ls .rustup/toolchains)
    url=file://$HOME/cias.git
    CARGO_NET_OFFLINE=false cargo install --git "$url" no-such-package || true
    cargo install --locked --git "$url" --root from-url cias-builder
    rm -rf cias.git .cargo/git
"#;

/// Fails unless the builder takes the node program from the file that cargo has put beside it.
const USES_SECOND_BINARY: &str = "\
    cp .cargo/bin/cias-builder alone\n\
    { ./alone node-program 2>&1 || true; } | grep 'cias-node-program is missing'\n\
    rm alone\n";

fn run(lab: &Lab) -> Result<()> {
    let directory = lab.directory.join("workstations");
    cache::remove(&directory)?;

    builder_install::pack_twice()?;
    let workstation = Workstation::new(lab, &directory.join("without-rust"), "bookworm")?;
    workstation.install_package()?;
    make_iso_with_package(&workstation, &directory)?;
    check_failover(lab, &directory)?;
    builder_install::check_packages(&workstation)?;

    // The README's lines install a C compiler, so only this workstation shows what is missing.
    install_with_cargo(lab, &directory, &workstation.home())?;
    builder_install::check_storage_compiled_once(&workstation, "/home/anna")?;
    check_build(&workstation, "/home/anna")?;
    cache::remove(&directory)
}

/// The user types the README's commands. The ISO and the site file are moved to `directory`.
fn make_iso_with_package(workstation: &Workstation, directory: &Path) -> Result<()> {
    let screen = workstation.user_at_terminal(&quick_start_commands()?, answer_prompt)?;
    ensure!(
        !screen.contains("compiling"),
        "the package lacks the storage, which was compiled:\n{screen}"
    );

    for name in [ISO_NAME, "site.toml"] {
        std::fs::rename(workstation.home().join(name), directory.join(name))
            .with_context(|| format!("taking the user's {name}"))?;
    }
    Ok(())
}

/// Three nodes of the ISO in `directory` outlive their Master.
fn check_failover(lab: &Lab, directory: &Path) -> Result<()> {
    let net = LabNetwork::new()?;
    let rack = readme::form_cluster(lab, &net, SCENARIO.name, directory)?;
    readme::wait_until_green(&rack)?;
    let master = readme::prepare_failover(&rack)?;
    readme::kill_master(&rack, master)?;
    Ok(())
}

/// Follows the README on Debian 12 and 13, and copies the programs of Debian 12 to `copies`.
/// The clone moves on to Debian 13 with its compiled Rust code, which saves ten minutes. `MooseFS`
/// and keepalived are compiled on both. On Debian 13, the user then also installs from a URL.
fn install_with_cargo(lab: &Lab, directory: &Path, copies: &Path) -> Result<()> {
    let clone = directory.join("clone");
    std::fs::create_dir_all(&clone).with_context(|| format!("making {}", clone.display()))?;
    run_script(CLONE_SCRIPT, &[&path_arg(&clone)])?;
    let pve9 = lab.with_image(ImageVariant::Pve9)?.base;
    std::fs::copy(&pve9.iso, clone.join("proxmox-ve.iso"))?;
    std::fs::write(clone.join("SHA256SUMS"), pve9.checksum_line()?)?;

    for suite in ["bookworm", "trixie"] {
        let root = directory.join(suite);
        let workstation = Workstation::new(lab, &root, suite)?;
        follow_readme(&workstation, &clone).with_context(|| format!("on Debian {suite}"))?;
        eprintln!("lab: {}: passed on Debian {suite}", SCENARIO.name);

        if suite == "bookworm" {
            for name in ["cias-builder", "cias-node-program"] {
                let installed = workstation.home().join(".cargo/bin").join(name);
                std::fs::copy(installed, copies.join(name))
                    .with_context(|| format!("copying the {name} that cargo has installed"))?;
            }
        } else {
            install_from_url(&workstation, &clone).context("with `cargo install --git`")?;
        }
        cache::remove(&root)?;
    }
    Ok(())
}

fn follow_readme(workstation: &Workstation, clone: &Path) -> Result<()> {
    let home = workstation.home();
    std::fs::rename(clone, home.join("cias"))?;
    workstation.run_as_root(PREPARE_SYSTEM)?;
    run_script(COPY_RUST, &[&path_arg(&home)])?;
    workstation.run_as_root("cd /home/anna && chown -R anna: cias .cargo .rustup")?;

    let lines = format!(
        "cd cias\n{}{}",
        install_commands()?,
        quick_start_commands()?
    );
    workstation.user_at_terminal(&lines, answer_prompt)?;
    workstation.run_as_user(&format!(
        "cd cias && cias-builder inspect --verify --site site.toml {ISO_NAME} && rm site.toml {ISO_NAME}"
    ))?;
    std::fs::rename(home.join("cias"), clone)?;
    workstation
        .run_as_user(USES_SECOND_BINARY)
        .context("the builder has a node program of its own, so the crates were compiled twice")?;

    // The ISO in the home directory is that of Proxmox VE 3.2.
    check_build(workstation, "/home/anna/.cargo/bin")
}

/// `cargo install --git` compiles everything again, and reads neither the repository's
/// `rust-toolchain.toml` nor its `.cargo/config.toml`. So its builder embeds the node program.
fn install_from_url(workstation: &Workstation, clone: &Path) -> Result<()> {
    let repository = workstation.home().join("cias.git");
    // The clone belongs to the workstation's user, so this machine's git would refuse to read it.
    run_script(
        "cp -a \"$1/.git\" \"$2\"",
        &[&path_arg(clone), &path_arg(&repository)],
    )?;
    workstation.run_as_user(INSTALL_FROM_URL)?;
    check_build(workstation, "/home/anna/from-url/bin")
}

fn install_commands() -> Result<String> {
    let block = shell_blocks::read_document("README.md")?
        .into_iter()
        .find(|block| block.text.contains("cargo install"))
        .context("no block of README.md runs `cargo install`")?;
    Ok(block.text)
}
