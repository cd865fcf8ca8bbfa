//! Copies the vendor's image for a build, and looks at all of its bytes meanwhile.

use crate::build::Request;
use crate::copy;
use crate::holes::{self, Zeros};
use crate::iso9660::FileSource;
use crate::original::Original;
use crate::plan::Range;
use crate::progress::{Phase, Progress};
use crate::sums::{self, Sums};
use crate::vendor::{Shared, Stream, Vendor};
use anyhow::Result;
use cias_firstboot::host::interrupt::Interrupt;
use cias_firstboot::host::outcome::Class;
use std::fs::File;
use std::path::Path;
use std::rc::Rc;

/// The copy of a build. It opens the image by itself, so that a thread can make it while another one prepares the
/// rest.
pub struct Copying<'a> {
    /// What is built.
    pub request: &'a Request,
    /// Shows how far the copy is.
    pub progress: Progress,
    /// Ends it.
    pub interrupt: &'a Interrupt,
    /// Where the copy goes.
    pub file: &'a File,
}

impl Copying<'_> {
    /// Copies the image, unless its bytes are `shared` already. Returns its sums and its SHA-256, which is
    /// refused if it is not the wanted one.
    pub fn copy(&self, shared: bool) -> Result<(String, Sums)> {
        let Self {
            request,
            interrupt,
            mut file,
            ..
        } = *self;
        let original = Original::open(&request.iso)?;
        let (sha256, sums) = self.look(&original, |see, phase| {
            if shared {
                return Ok(copy::hash_and_show(&mut file, see, interrupt, phase)?.0);
            }
            let source = original.image.source();
            copy::copy_and_hash(
                &mut Stream::new(source.as_ref()),
                file,
                see,
                interrupt,
                phase,
            )
        })?;
        if let Some(wanted) = &request.sha256 {
            let inside = if original.taken_out.is_some() {
                "the vendor's ISO inside of "
            } else {
                ""
            };
            matches(
                &format!("{inside}{}", request.iso.display()),
                wanted,
                &sha256,
            )?;
        }
        original.is_as_it_was(&sha256)?;
        Ok((sha256, sums))
    }

    /// The sums of an image whose bytes are shared and whose SHA-256 another thread checks.
    pub fn sum(&self) -> Result<Sums> {
        let original = Original::open(&self.request.iso)?;
        let ((), sums) = self.look(&original, |see, phase| {
            copy::show(&mut &*self.file, see, self.interrupt, phase)
        })?;
        Ok(sums)
    }

    /// Sums the image and refuses one with holes. `read` passes all bytes of the image to the callback.
    fn look<T>(
        &self,
        original: &Original,
        read: impl FnOnce(&mut dyn FnMut(&[u8]), &mut Phase) -> Result<T>,
    ) -> Result<(T, Sums)> {
        let image = &original.image;
        let mut sums = Sums::new(sums::stretches(image)?);
        let mut zeros = Zeros::default();
        let mut see = |bytes: &[u8]| {
            sums.update(bytes);
            zeros.update(bytes);
        };
        let mut phase = self.progress.phase("copy", image.size());
        let read = read(&mut see, &mut phase)?;
        phase.done();
        original.same_length()?;
        holes::check(image, &zeros, self.interrupt)?;
        Ok((read, sums))
    }
}

/// Refuses an image whose SHA-256 is not the wanted one.
pub fn matches(shown: &str, wanted: &str, found: &str) -> Result<()> {
    if wanted.eq_ignore_ascii_case(found) {
        return Ok(());
    }
    Err(Class::BadInput.error(format!(
        "{shown} has the SHA-256 {found}, wanted {wanted}; get the image again"
    )))
}

/// SHA-256 of the vendor's image of `size` bytes, read from `copy` while the build writes to that file.
/// `kept` has the original bytes of the `overwritten` ranges.
pub fn hash_of_vendor(
    copy: &Path,
    size: u64,
    overwritten: &[Range],
    kept: &[u8],
    interrupt: &Interrupt,
) -> Result<String> {
    let vendor = Vendor::new(
        Shared(Rc::new(FileSource::open(copy)?)),
        size,
        overwritten,
        kept,
    )?;
    let mut phase = Phase::silent();
    Ok(copy::hash_and_show(&mut Stream::new(&vendor), |_| (), interrupt, &mut phase)?.0)
}
