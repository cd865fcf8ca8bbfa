//! The README's lines as they are written, from `apt` to the ISO, on minimal Debian 12 and 13.

use std::path::Path;

use anyhow::{Context, Result};

use super::builder_install::{CLONE_SCRIPT, check_build};
use super::readme::{ISO_NAME, answer_prompt, quick_start_commands};
use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::harness::workstation::{Workstation, path_arg, run_script};
use crate::{cache, shell_blocks};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "readme-install",
    description: "on minimal Debian 12 and 13, an ordinary user types the README's lines, and gets an ISO of each platform",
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

/// The clone moves on to Debian 13 with its compiled Rust code, which saves ten minutes. `MooseFS`
/// and keepalived are compiled on both.
fn run(lab: &Lab) -> Result<()> {
    let directory = lab.directory.join(SCENARIO.name);
    cache::remove(&directory)?;
    let clone = directory.join("clone");
    std::fs::create_dir_all(&clone).with_context(|| format!("making {}", clone.display()))?;
    run_script(CLONE_SCRIPT, &[&path_arg(&clone)])?;
    let pve9_iso = lab.with_image(ImageVariant::Pve9)?.base.iso;
    std::fs::copy(pve9_iso, clone.join("proxmox-ve.iso"))?;

    for suite in ["bookworm", "trixie"] {
        let root = directory.join(suite);
        let workstation = Workstation::with_suite(lab, &root, suite)?;
        follow_readme(&workstation, &clone).with_context(|| format!("on Debian {suite}"))?;
        eprintln!("lab: {}: passed on Debian {suite}", SCENARIO.name);
        cache::remove(&root)?;
    }
    cache::remove(&directory)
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

    // The ISO in the home directory is that of Proxmox VE 3.2.
    workstation.run_as_user("openssl passwd -6 secret >hash")?;
    check_build(workstation, "/home/anna/.cargo/bin")
}

fn install_commands() -> Result<String> {
    let block = shell_blocks::read_document("README.md")?
        .into_iter()
        .find(|block| block.text.contains("cargo install"))
        .context("no block of README.md runs `cargo install`")?;
    Ok(block.text)
}
