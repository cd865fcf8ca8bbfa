//! A stand-in for the ISO of Proxmox VE 9: the same layout, and 1.8 GB of made-up content.

use std::path::Path;

use anyhow::Result;

use crate::image_generator::common::pve9;
use crate::loops::run_program;
use crate::standin::{self, PseudoRandom, StandinImage, write_file};

/// Part of the cache key. Change it when the content changes.
const CONTENT_VERSION: &str = "pve9 2: 700 packages of 1.44 MB, 720 MB of noise, initrd of 250 MB";

/// Returns the image, which is created once and cached below `work`.
pub fn cached_image(work: &Path) -> Result<StandinImage> {
    standin::cached(work, CONTENT_VERSION, |directory| {
        let tree = pve9::tree(directory);
        let mut noise = PseudoRandom(0x0C1A_5009);
        standin::add_packages(&tree.iso, 700, 1_440_000, &mut noise)?;

        // A build reads only a few blocks of the two squashfs files, so noise stands for the rest.
        for number in 0..72 {
            let path = tree.iso.join(format!("noise/{number}"));
            write_file(&path, &noise.bytes(10_000_000))?;
        }

        let initrd = tree.iso.join("boot/initrd.img");
        write_initrd(&directory.join("initrd"), &initrd, &mut noise)?;
        Ok(tree.master())
    })
}

/// Packs 250 MB of drivers and then `/init`, which is the worst order for a reader. The window is
/// that of `zstd -19`.
fn write_initrd(tree: &Path, initrd: &Path, noise: &mut PseudoRandom) -> Result<()> {
    // Words from a dictionary, which zstd packs about as well as machine code.
    let dictionary = noise.bytes(4096 * 8);
    for number in 0..250 {
        let mut driver = Vec::new();
        for choice in noise.bytes(250_000).chunks(2) {
            let word = usize::from(u16::from_le_bytes([choice[0], choice[1]]) % 4096);
            driver.extend_from_slice(&dictionary[word * 8..][..8]);
        }
        write_file(&tree.join(format!("drivers/{number}")), &driver)?;
    }
    write_file(&tree.join("init"), pve9::INIT.as_bytes())?;

    let script = "cd \"$0\" && find drivers init | cpio -o -H newc --quiet | \
                  zstd -q -f --zstd=wlog=23 -o \"$1\"";
    let (tree, initrd) = (tree.to_string_lossy(), initrd.to_string_lossy());
    run_program("sh", &["-c", script, &tree, &initrd])?;
    Ok(())
}
