//! Embeds the static node program in `cias-builder`, unless the builder is to find it in its own
//! directory at run time.
//!
//! `CIAS_NODE_BINARY` may name one that is built already. Without it, nothing is embedded in a debug
//! build, or if this package's binary `cias-node-program` suits the nodes. Any other build runs an
//! inner cargo build, which compiles the shared crates a second time.
//!
//! It also lists the man pages and the patches that the builder embeds.

#[path = "src/payload/node_program/elf.rs"]
mod elf;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use elf::{NAME, TARGET};

/// The environment variable that names a node program that is built already.
const PREBUILT_VAR: &str = "CIAS_NODE_BINARY";

/// What a build of the node program depends on besides its sources and their manifests, relative to
/// the workspace.
const WORKSPACE_FILES: [&str; 2] = [".cargo", "Cargo.lock"];

fn main() {
    println!("cargo::rerun-if-env-changed={PREBUILT_VAR}");
    let result = write_man_page_list()
        .and_then(|()| write_patch_lists())
        .and_then(|()| embed_node_program());
    if let Err(message) = result {
        for line in message.lines() {
            println!("cargo::error={line}");
        }
    }
}

/// Writes the list of the nodes' man pages, which are those of section 8.
fn write_man_page_list() -> Result<(), String> {
    let directory = PathBuf::from(cargo_var("CARGO_MANIFEST_DIR")?).join("../docs/man");
    println!("cargo::rerun-if-changed=../docs/man");

    let page = |file: &String| {
        let name = file.strip_suffix(".8")?;
        Some(format!(
            r#"("{name}", include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/man/{file}")))"#
        ))
    };
    let mut pages: Vec<String> = file_names(&directory)?.iter().filter_map(page).collect();
    pages.sort();
    write_list("manuals.rs", &pages)
}

/// Writes the list of patches for each directory in `storage/patches`.
fn write_patch_lists() -> Result<(), String> {
    let directory = PathBuf::from(cargo_var("CARGO_MANIFEST_DIR")?).join("storage/patches");
    println!("cargo::rerun-if-changed=storage/patches");

    for source in file_names(&directory)? {
        let patches: Vec<String> = file_names(&directory.join(&source))?
            .iter()
            .filter(|file| Path::new(file).extension() == Some("patch".as_ref()))
            .map(|file| format!(r#"embedded!("patches/{source}/{file}")"#))
            .collect();
        write_list(&format!("patches-{source}.rs"), &patches)?;
    }
    Ok(())
}

/// The names in `directory`, sorted.
fn file_names(directory: &Path) -> Result<BTreeSet<String>, String> {
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    fs::read_dir(directory)
        .and_then(|entries| entries.map(|entry| entry.map(name)).collect())
        .map_err(|error| format!("listing {}: {error}", directory.display()))
}

/// Writes a slice of these Rust expressions to a file that the source includes.
fn write_list(name: &str, items: &[String]) -> Result<(), String> {
    let list = PathBuf::from(cargo_var("OUT_DIR")?).join(name);
    fs::write(&list, format!("&[{}]", items.join(",\n")))
        .map_err(|error| format!("writing {}: {error}", list.display()))
}

/// Writes the node program to the file that the source includes. An empty file means that there is
/// none.
fn embed_node_program() -> Result<(), String> {
    let out = PathBuf::from(cargo_var("OUT_DIR")?);
    let bytes = if let Some(path) = env::var_os(PREBUILT_VAR) {
        read_prebuilt(Path::new(&path))?
    } else if cargo_var("PROFILE")? == "release" && !has_settings_for_nodes()? {
        let program = build_node_program(&out)?;
        read_checked(&program)?
    } else {
        Vec::new()
    };

    let copy = out.join(NAME);
    fs::write(&copy, bytes).map_err(|error| format!("writing {}: {error}", copy.display()))
}

/// Whether this build has exactly the target and the flags of `.cargo/config.toml`, and the profile
/// of `Cargo.toml`. `cargo install --git` does not read the first file. A user's own settings, such
/// as `target-cpu=native`, are meant for the workstation.
fn has_settings_for_nodes() -> Result<bool, String> {
    Ok(cargo_var("TARGET")? == TARGET
        && cargo_var("CARGO_ENCODED_RUSTFLAGS")? == "-C\x1frelocation-model=static"
        && profile_overrides().next().is_none())
}

/// The names of the environment variables that change a profile.
fn profile_overrides() -> impl Iterator<Item = OsString> {
    let names = env::vars_os().map(|(name, _)| name);
    names.filter(|name| name.to_string_lossy().starts_with("CARGO_PROFILE_"))
}

/// Reads the node program at `path`, and checks that it has the version of this package.
fn read_prebuilt(path: &Path) -> Result<Vec<u8>, String> {
    println!("cargo::rerun-if-changed={}", path.display());
    let bytes = read_checked(path).map_err(|message| format!("{PREBUILT_VAR}: {message}"))?;

    let reported = Command::new(path).arg("--version").output();
    let reported = reported
        .map_err(|error| format!("{PREBUILT_VAR}: starting {}: {error}", path.display()))?;
    let reported = String::from_utf8_lossy(&reported.stdout).trim().to_owned();
    let wanted = cargo_var("CARGO_PKG_VERSION")?;
    if reported.split(' ').next_back() != Some(&wanted) {
        return Err(format!(
            "{PREBUILT_VAR}: {} says that it is {reported:?}, wanted version {wanted}; build it \
             again",
            path.display()
        ));
    }
    Ok(bytes)
}

/// Builds the node program, and returns its path.
fn build_node_program(out_dir: &Path) -> Result<PathBuf, String> {
    require_rust_target()?;
    let workspace = PathBuf::from(cargo_var("CARGO_MANIFEST_DIR")?).join("..");
    let workspace = workspace
        .canonicalize()
        .map_err(|error| format!("finding {}: {error}", workspace.display()))?;
    // The outer build has locked its own target directory.
    let target_dir = out_dir.join("node");

    let mut cargo = Command::new(cargo_var("CARGO")?);
    // The node program gets the profile of Cargo.toml, whatever the environment gives the builder.
    for name in profile_overrides() {
        cargo.env_remove(name);
    }

    let output = cargo
        .args([
            "build",
            "--locked",
            "--release",
            "--package",
            NAME,
            "--target",
            TARGET,
            "--target-dir",
        ])
        .arg(&target_dir)
        // There cargo finds the flags of `.cargo/config.toml`, which no others may override.
        .current_dir(&workspace)
        .env_remove("CARGO_ENCODED_RUSTFLAGS")
        .env_remove("RUSTFLAGS")
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        // Makes the paths in the dep-info file relative to the workspace, whatever the user has
        // set.
        .env("CARGO_BUILD_DEP_INFO_BASEDIR", &workspace)
        .output()
        .map_err(|error| format!("starting cargo: {error}"))?;
    if !output.status.success() {
        return Err(format!(
            "building {NAME} failed:\n{}",
            String::from_utf8_lossy(&output.stderr)
        ));
    }

    let program = target_dir.join(TARGET).join("release").join(NAME);
    for input in inputs_of(&program, &workspace)? {
        // What the inner build generates follows from its other inputs.
        if !input.starts_with(&target_dir) {
            println!("cargo::rerun-if-changed={}", input.display());
        }
    }
    Ok(program)
}

fn require_rust_target() -> Result<(), String> {
    let output = Command::new(cargo_var("RUSTC")?)
        .args(["--print", "target-libdir", "--target", TARGET])
        .output()
        .map_err(|error| format!("starting rustc: {error}"))?;
    if Path::new(String::from_utf8_lossy(&output.stdout).trim()).exists() {
        return Ok(());
    }
    Err(format!(
        "the node program needs the Rust target {TARGET}, which is not installed: run `rustup \
         target add {TARGET}`"
    ))
}

/// Every file whose change makes `program` stale.
///
/// Cargo's dep-info file lists the sources and included files of all workspace crates in the
/// program. It lacks the manifests, the lock file and cargo's configuration.
fn inputs_of(program: &Path, workspace: &Path) -> Result<BTreeSet<PathBuf>, String> {
    let dep_info = program.with_extension("d");
    let text = fs::read_to_string(&dep_info)
        .map_err(|error| format!("reading {}: {error}", dep_info.display()))?;
    let sources = parse_dep_info(&text);
    if sources.is_empty() {
        return Err(format!("{} lists no sources", dep_info.display()));
    }

    let mut inputs = BTreeSet::from(WORKSPACE_FILES.map(|name| workspace.join(name)));
    for source in sources {
        let source = workspace.join(source);
        let manifests = source
            .ancestors()
            .take_while(|directory| directory.starts_with(workspace))
            .map(|directory| directory.join("Cargo.toml"));
        inputs.extend(manifests.filter(|manifest| manifest.is_file()));
        inputs.insert(source);
    }
    Ok(inputs)
}

/// The prerequisites in a make rule `TARGET: FILE FILE...`, where a space in a path has a backslash
/// before it.
fn parse_dep_info(text: &str) -> Vec<String> {
    // NUL stands in for the escaped spaces, because no path can contain it.
    let text = text.replace("\\ ", "\0");
    let (_target, files) = text.split_once(": ").unwrap_or_default();
    files
        .split_ascii_whitespace()
        .map(|file| file.replace('\0', " "))
        .collect()
}

/// Reads a program, and checks that it can run on the nodes.
fn read_checked(path: &Path) -> Result<Vec<u8>, String> {
    let bytes = fs::read(path).map_err(|error| format!("reading {}: {error}", path.display()))?;
    elf::check(&bytes).map_err(|what| format!("{} {what}", path.display()))?;
    Ok(bytes)
}

/// A variable that cargo sets for build scripts.
fn cargo_var(name: &str) -> Result<String, String> {
    env::var(name).map_err(|error| format!("{name}: {error}"))
}
