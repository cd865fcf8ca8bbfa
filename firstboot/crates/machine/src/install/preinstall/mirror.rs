//! Chooses the two disks of a mirror. There is no fallback to one: nobody would notice that the
//! server lacks its protection.

use cias_site::DiskFilter;

use crate::facts::disks::{Disk, format_gigabytes};

/// The pair among `candidates`, which are sorted as `filter.pick` prefers them, or why there is none.
pub(super) fn choose_pair<'a>(
    candidates: &[&'a Disk],
    filter: &DiskFilter,
) -> Result<Vec<&'a Disk>, String> {
    let (first, second, others) = match candidates {
        [] => return Err("a mirror needs two disks, and none is fit for the system".to_owned()),
        [only] => {
            return Err(format!(
                "a mirror needs two disks, and only {} is fit for the system",
                only.path.display()
            ));
        }
        [first, second, others @ ..] => (*first, *second, others),
    };

    // Proxmox's installer allows a tenth of whichever disk it lists first.
    let sizes_match = first.size.abs_diff(second.size) <= first.size.min(second.size) / 10;
    let is_ambiguous = others
        .first()
        .is_some_and(|third| match filter.pick.as_deref() {
            None => true,
            Some("first") => false,
            Some(_) => sizes_match && third.size == second.size,
        });
    if is_ambiguous {
        return Err(format!(
            "{} disks are fit for the mirror and install.disk.pick does not say which two",
            candidates.len()
        ));
    }

    if !sizes_match {
        return Err(format!(
            "the disks of a mirror may differ in size by a tenth, but {} has {} and {} has {}",
            first.path.display(),
            format_gigabytes(first.size),
            second.path.display(),
            format_gigabytes(second.size)
        ));
    }
    Ok(vec![first, second])
}
