//! Loop devices and mounts that are removed when they go out of scope.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::runner::{Command, HostRunner, Runner};

/// Runs `program`; any exit code but 0 is an error.
pub fn run_program(program: &str, args: &[&str]) -> Result<String> {
    let limit = std::time::Duration::from_mins(20);
    Ok(HostRunner::unrestricted()
        .run(
            &Command::new(program)
                .args(args.iter().copied())
                .timeout(limit),
        )?
        .stdout)
}

/// A loop device on a sparse file of its own.
#[derive(Debug)]
pub struct LoopDevice {
    /// Such as `loop3`.
    name: String,
    image: PathBuf,
}

impl LoopDevice {
    /// A device of `bytes` bytes on the new file `image`.
    pub fn new(image: &Path, bytes: u64) -> Result<Self> {
        let file =
            fs::File::create(image).with_context(|| format!("making {}", image.display()))?;
        file.set_len(bytes)
            .with_context(|| format!("sizing {}", image.display()))?;

        let image_path = image.to_string_lossy();
        let device = run_program("losetup", &["--find", "--show", &image_path])?;
        let name = device.trim().trim_start_matches("/dev/").to_owned();
        Ok(Self {
            name,
            image: image.to_owned(),
        })
    }

    /// Such as `/dev/loop3`.
    pub fn path(&self) -> String {
        format!("/dev/{}", self.name)
    }

    /// Major and minor number, as `7:3`.
    pub fn device_number(&self) -> Result<String> {
        let path = format!("/sys/block/{}/dev", self.name);
        Ok(fs::read_to_string(&path)
            .with_context(|| format!("reading {path}"))?
            .trim()
            .to_owned())
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        // Errors are ignored: a device that is still mounted disappears with its last user.
        let _ = run_program("losetup", &["--detach", &self.path()]);
        let _ = fs::remove_file(&self.image);
    }
}

/// A mounted file system.
#[derive(Debug)]
pub struct MountedFileSystem {
    pub point: PathBuf,
}

impl MountedFileSystem {
    /// Mounts `device` at the new directory `point`.
    pub fn new(device: &str, point: &Path) -> Result<Self> {
        fs::create_dir_all(point).with_context(|| format!("making {}", point.display()))?;
        run_program("mount", &[device, &point.to_string_lossy()])?;
        Ok(Self {
            point: point.to_owned(),
        })
    }
}

impl Drop for MountedFileSystem {
    fn drop(&mut self) {
        // Errors are ignored: the directory below target/ can be unmounted by hand.
        let _ = run_program("umount", &[&self.point.to_string_lossy()]);
    }
}
