//! `cias bundle` and `cias recover`.

use std::path::PathBuf;

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_operations::recovery::recover::{self, RecoverOptions, bundles};
use cias_operations::{run_cluster_operation, run_operation};
use cias_storage::moosefs::detect;
use clap::Args;

use super::OutputArgs;
use super::operations::{ConfirmArgs, print_report, print_report_or_json};

const ADVICE_FOR_CEPH: &str = "its monitors are lost with the system disks, so restore the guests \
    from their backups, or rebuild the monitors from the OSDs by hand; `cias bundle FILE --unpack \
    DIR` gives you the lost /etc/pve";

#[derive(Debug, Args)]
pub struct BundleArgs {
    /// The file to write, which must not exist; with --unpack, the bundle to read
    file: Option<PathBuf>,
    /// Write the bundle's /etc/pve and site file to this new directory
    #[arg(long, value_name = "DIR", requires = "file")]
    unpack: Option<PathBuf>,
    /// Decrypt the secrets with the key of this site file, as after `cias rotate`
    #[arg(long, value_name = "SITE_FILE", requires = "unpack")]
    key_from: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

impl BundleArgs {
    pub(super) fn run(&self, root: &Sysroot) -> Result<()> {
        let report = run_operation(root, "cias bundle", |local_node| {
            match (&self.file, &self.unpack) {
                (Some(file), Some(directory)) => {
                    bundles::unpack(local_node, file, directory, self.key_from.as_deref())
                }
                (Some(file), None) => bundles::export(local_node, file),
                (None, _) => bundles::list(local_node),
            }
        })?;
        print_report(self.output, &report)
    }
}

#[derive(Debug, Args)]
pub struct RecoverArgs {
    #[command(flatten)]
    options: RecoverOptions,
    /// After a recovery: let the chunks that no file uses be deleted
    #[arg(long, conflicts_with = "RecoverOptions")]
    accept: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

impl RecoverArgs {
    pub(super) fn run(&self, root: &Sysroot) -> Result<()> {
        detect::refuse_with_ceph(root, ADVICE_FOR_CEPH)?;
        if self.accept {
            return self.confirm.run(root, "recover --accept", recover::accept);
        }

        let confirmation = self.confirm.confirmation();

        let report = run_cluster_operation(root, "cias recover", confirmation, |local_node| {
            recover::run(local_node, &self.options, confirmation)
        })?;
        print_report_or_json(self.confirm.output, &report.text, &report)
    }
}
