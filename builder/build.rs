//! Puts the node's static program into `cias-builder`, which then needs no other file to build an ISO.
//!
//! `CIAS_NODE_BINARY` names one that is built already. Without it a release build makes one here, because `cargo install`
//! builds the programs of a single package, for a single target. A debug build holds none, and looks for it when it runs.

#[path = "src/binary/elf.rs"]
mod elf;

use elf::{NAME, TARGET};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// Names a program that is built already.
const GIVEN: &str = "CIAS_NODE_BINARY";

/// What the program is made from, below the repository.
const SOURCES: [&str; 6] = [
    ".cargo",
    "Cargo.lock",
    "Cargo.toml",
    "firstboot/Cargo.toml",
    "firstboot/src",
    "overlay/templates",
];

fn main() {
    println!("cargo::rerun-if-env-changed={GIVEN}");
    if let Err(message) = list_manuals().and_then(|()| embed()) {
        for line in message.lines() {
            println!("cargo::error={line}");
        }
    }
}

/// Writes the list of the nodes' man pages, which are those of section 8.
fn list_manuals() -> Result<(), String> {
    let folder = PathBuf::from(variable("CARGO_MANIFEST_DIR")?).join("../docs/man");
    println!("cargo::rerun-if-changed=../docs/man");
    let entries =
        fs::read_dir(&folder).map_err(|error| format!("listing {}: {error}", folder.display()))?;
    let page = |entry: fs::DirEntry| {
        let name = entry.file_name().to_str()?.strip_suffix(".8")?.to_owned();
        Some(format!(
            r#"("{name}", include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/man/{name}.8")))"#
        ))
    };
    let mut pages: Vec<String> = entries.flatten().filter_map(page).collect();
    pages.sort();
    let list = PathBuf::from(variable("OUT_DIR")?).join("manuals.rs");
    fs::write(&list, format!("&[{}]", pages.join(",\n")))
        .map_err(|error| format!("writing {}: {error}", list.display()))
}

/// Writes the program to the place from which the source includes it; an empty file stands for none.
fn embed() -> Result<(), String> {
    let out = PathBuf::from(variable("OUT_DIR")?);
    let bytes = if let Some(path) = env::var_os(GIVEN) {
        given(Path::new(&path))?
    } else if variable("PROFILE")? == "release" {
        let program = make(&out)?;
        read(&program)?
    } else {
        Vec::new()
    };
    let copy = out.join(NAME);
    fs::write(&copy, bytes).map_err(|error| format!("writing {}: {error}", copy.display()))
}

/// The program at `path`, if it is one of this version.
fn given(path: &Path) -> Result<Vec<u8>, String> {
    println!("cargo::rerun-if-changed={}", path.display());
    let bytes = read(path).map_err(|message| format!("{GIVEN}: {message}"))?;
    let said = Command::new(path).arg("--version").output();
    let said = said.map_err(|error| format!("{GIVEN}: starting {}: {error}", path.display()))?;
    let said = String::from_utf8_lossy(&said.stdout).trim().to_owned();
    let wanted = variable("CARGO_PKG_VERSION")?;
    if said.split(' ').next_back() != Some(&wanted) {
        return Err(format!(
            "{GIVEN}: {} says that it is {said:?}, wanted version {wanted}; build it anew",
            path.display()
        ));
    }
    Ok(bytes)
}

/// Builds the program below `out`: the folder of the outer build is locked.
fn make(out: &Path) -> Result<PathBuf, String> {
    let root = PathBuf::from(variable("CARGO_MANIFEST_DIR")?).join("..");
    for source in SOURCES {
        println!("cargo::rerun-if-changed={}", root.join(source).display());
    }
    let mut library = Command::new(variable("RUSTC")?);
    let library = library
        .args(["--print", "target-libdir", "--target", TARGET])
        .output();
    let library = library.map_err(|error| format!("starting rustc: {error}"))?;
    if !Path::new(String::from_utf8_lossy(&library.stdout).trim()).exists() {
        return Err(format!(
            "the program of the nodes needs the Rust target {TARGET}, which is not installed: run `rustup target add {TARGET}`"
        ));
    }
    let folder = out.join("node");
    let built = Command::new(variable("CARGO")?)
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
        .arg(&folder)
        // Here cargo finds the flags of `.cargo/config.toml`, and no others may take their place.
        .current_dir(&root)
        .env_remove("CARGO_ENCODED_RUSTFLAGS")
        .env_remove("RUSTFLAGS")
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .output()
        .map_err(|error| format!("starting cargo: {error}"))?;
    if !built.status.success() {
        return Err(format!(
            "building {NAME} failed:\n{}",
            String::from_utf8_lossy(&built.stderr)
        ));
    }
    Ok(folder.join(TARGET).join("release").join(NAME))
}

/// Reads a program that is fit for the nodes.
fn read(path: &Path) -> Result<Vec<u8>, String> {
    let bytes = fs::read(path).map_err(|error| format!("reading {}: {error}", path.display()))?;
    elf::check(&bytes).map_err(|what| format!("{} {what}", path.display()))?;
    Ok(bytes)
}

/// A variable that cargo sets for build scripts.
fn variable(name: &str) -> Result<String, String> {
    env::var(name).map_err(|error| format!("{name}: {error}"))
}
