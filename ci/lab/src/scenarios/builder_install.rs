//! `cias-builder` as people install it: from the .deb, from the .tar.gz, and by cargo from a
//! repository. Each one makes an image in an empty directory, without this
//! repository, as an ordinary user of a freshly installed Debian.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use crate::cache;
use crate::context::Lab;
use crate::harness::workstation::{Workstation, path_arg, run_script};

/// What a user does in an empty directory; Proxmox's image lies beside it.
const BUILD_SCRIPT: &str = "\
    mkdir empty && cd empty\n\
    cias-builder init --mail admin@example.com --accept-eula --password-hash \"$(cat ../hash)\"\n\
    cias-builder build --iso ../proxmox-ve.iso --site site.toml --out cluster.iso\n\
    cias-builder inspect --verify --site site.toml cluster.iso\n\
    cd .. && rm -r empty\n";

/// Copies the tracked files of this repository into a new one, because CI's own may lack its
/// history.
pub(super) const CLONE_SCRIPT: &str = "\
    git ls-files -z | tar --null --files-from=- --create | tar --extract --directory \"$1\"\n\
    cd \"$1\" && git init --quiet && git add --all\n\
    git -c user.name=lab -c user.email=lab@example.com commit --quiet --message 'the files of today'\n";

/// `cargo install` from a directory where the toolchain and the settings of this repository don't
/// count. The builder compiles sooner without link-time optimization. That setting must not reach
/// the build of the node's program.
const CARGO_INSTALL_SCRIPT: &str = "\
    toolchain=$(rustup show active-toolchain | cut -d ' ' -f 1)\n\
    export CARGO_TARGET_DIR=$1 CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16\n\
    shift && cd / && cargo \"+$toolchain\" install --locked --no-track \"$@\"\n";

/// Each way to install, with a build after it.
pub(crate) fn tool(lab: &Lab) -> Result<()> {
    let directory = lab.directory.join("tool");
    cache::remove(&directory)?;
    pack_twice()?;
    let workstation = Workstation::new(lab, &directory.join("root"))?;
    run_script(
        "openssl passwd -6 secret >\"$1/hash\"",
        &[&path_arg(&workstation.home())],
    )?;

    workstation.install_package()?;
    check_build(&workstation, "/usr/bin")?;
    workstation.run_as_root(
        "source /usr/share/bash-completion/completions/cias-builder; complete -p cias-builder",
    )?;
    workstation.run_as_root("apt-get -q remove -y cias-builder")?;
    let left = workstation.run_as_root(
        "find / -xdev -name '*cias-builder*' -not -path '/home/*' -not -path '/var/lib/dpkg/*'",
    )?;
    ensure!(left.is_empty(), "a removal left: {left}");

    workstation.run_as_user("tar -xzf cias-builder-*.tar.gz && mv cias-builder-*/ unpacked")?;
    check_build(&workstation, "/home/anna/unpacked/bin")?;

    let clone = directory.join("clone");
    std::fs::create_dir_all(&clone).with_context(|| format!("making {}", clone.display()))?;
    run_script(CLONE_SCRIPT, &[&path_arg(&clone)])?;

    // Kept from run to run, because it holds the compiled dependencies.
    let cargo_target = path_arg(&lab.directory.join("cargo"));
    let repository = format!("file://{}", path_arg(&clone));
    let root = path_arg(&workstation.home().join("git"));
    run_script(
        CARGO_INSTALL_SCRIPT,
        &[
            &cargo_target,
            "--root",
            &root,
            "--git",
            &repository,
            "cias-builder",
        ],
    )?;
    check_storage_compiled_once(&workstation, "/home/anna/git/bin")?;
    check_build(&workstation, "/home/anna/git/bin")?;
    cache::remove(&directory)
}

/// Packs the programs twice, which must give the same bytes.
fn pack_twice() -> Result<()> {
    let pack = || -> Result<Vec<(PathBuf, Vec<u8>)>> {
        run_script("ci/package", &[])?;
        let directory = std::fs::read_dir("target/package").context("listing the packages")?;
        let mut files = directory
            .map(|entry| {
                let path = entry?.path();
                Ok((path.clone(), std::fs::read(path)?))
            })
            .collect::<std::io::Result<Vec<_>>>()
            .context("reading the packages")?;
        files.sort();
        Ok(files)
    };

    let packages = pack()?;
    let names: Vec<_> = packages.iter().map(|(path, _)| path.clone()).collect();
    ensure!(
        names.len() == 6,
        "found {names:?}, wanted a .deb, a .tar.gz, sources, licences, an SBOM and checksums"
    );
    run_script("cd target/package && sha256sum --check SHA256SUMS", &[])?;
    ensure!(pack()? == packages, "packed twice, {names:?} differ");
    run_script(
        "lintian --no-cfg --allow-root --fail-on error,warning target/package/*.deb",
        &[],
    )?;
    Ok(())
}

/// The program in the directory `bin` makes an intact image with the storage.
pub(super) fn check_build(workstation: &Workstation, bin: &str) -> Result<()> {
    let found = workstation.run_as_user(&format!(
        "PATH={bin}:/usr/bin:/bin\ncommand -v cias-builder\n{BUILD_SCRIPT}"
    ))?;
    let program = format!("{bin}/cias-builder\n");
    ensure!(
        found.starts_with(&program),
        "found {found:?}, wanted {program:?} to be run"
    );
    ensure!(
        found.contains("cluster.iso: intact"),
        "found no intact image: {found}"
    );
    ensure!(
        found.contains("with cias-keepalived + cias-moosefs"),
        "found no storage on the image: {found}"
    );
    Ok(())
}

/// After `cargo install` the first build names the tools that it lacks. With exactly those it
/// compiles the packages, and gets the bytes that this machine got for the .tar.gz, in another
/// directory and as another user.
fn check_storage_compiled_once(workstation: &Workstation, bin: &str) -> Result<()> {
    let build = format!("PATH={bin}:/usr/bin:/bin\n{BUILD_SCRIPT}");
    let refusal = workstation.run_as_user(&format!(
        "{bin}/cias-builder packages storage 2>&1 || echo \"exit code $?\""
    ))?;
    let command = refusal
        .split("install them with `")
        .nth(1)
        .and_then(|rest| rest.split('`').next());
    let command = command.filter(|_| refusal.ends_with("exit code 4\n"));
    let command = command.with_context(|| {
        format!("found {refusal:?}, wanted exit code 4 and the packages to install")
    })?;
    workstation.run_as_root(&format!("{command} -q -y --no-install-recommends"))?;

    let first = workstation.run_as_user(&format!("exec 2>&1\n{build}"))?;
    ensure!(
        first.contains("cias-moosefs: compiling moosefs (3 of 3)"),
        "found no progress: {first}"
    );
    let second = workstation.run_as_user(&format!("exec 2>&1\n{build}"))?;
    ensure!(
        !second.contains("compiling"),
        "the second build has compiled again: {second}"
    );

    // Only the same compiler gives the same bytes, and this machine's may be older than the one
    // that was just installed.
    let versions = "dpkg-query --show gcc-12 libgcc-12-dev binutils musl-dev linux-libc-dev";
    if workstation.run_as_root(versions)? == run_script(versions, &[])? {
        workstation.run_as_user("for made in .cache/cias-builder/storage/*/*.deb; do cmp $made unpacked/lib/cias-builder/${made##*/}; done")?;
    } else {
        eprintln!(
            "lab: tool: SKIPPED the comparison of the compiled packages: this machine has other versions of the compiler's packages"
        );
    }
    Ok(())
}
