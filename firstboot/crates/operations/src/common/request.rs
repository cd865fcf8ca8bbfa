//! The requests by which one node has another do its part of an operation, and their replies.
//!
//! Nodes of different versions exchange them as JSON, so neither a request nor a reply may change
//! its form. The module `serve` has the receiving side.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers::ClusterPeer;
use cias_guests::Plan;
use cias_host::system::Sysroot;
use cias_platform::apt::PackageChange;
use cias_platform::cluster::ha_fencing::HaDaemon;
use cias_platform::cluster::pvecm::LinkAddresses;
use cias_platform::cluster::snapshot::PmxcfsSnapshot;
use cias_platform::guests::GuestKind;
use cias_state::update::UpdateRecord;
use cias_storage::moosefs::chunk_file::BlockChecksums;
use cias_storage::moosefs::detect::MooseFsOrigin;
use cias_storage::moosefs::old_mount::MountFacts;
use cias_storage::recovery::store::FoundBundle;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::report::OperationReport;

/// Ties a request to the type of its reply, for the sender and the receiver alike.
pub(crate) trait Request: Into<AnyRequest> {
    type Reply: Serialize + DeserializeOwned;
}

/// Turns each line `"name on the wire" => Name(Payload) -> Reply;` into a struct that implements
/// [`Request`], and a variant of [`AnyRequest`].
macro_rules! requests {
    ($($(#[$doc:meta])* $wire:literal $(| $alias:literal)? => $name:ident $(($field:ident: $payload:ty))? -> $reply:ty;)*) => {
        /// A request as it travels.
        #[derive(Serialize, Deserialize)]
        pub(crate) enum AnyRequest {
            $(#[serde(rename = $wire $(, alias = $alias)?)] $name $(($payload))?,)*
        }

        $(
            $(#[$doc])*
            pub(crate) struct $name $((pub $payload))?;

            impl Request for $name {
                type Reply = $reply;
            }

            impl From<$name> for AnyRequest {
                fn from($name $(($field))?: $name) -> Self {
                    Self::$name $(($field))?
                }
            }
        )*
    };
}

requests! {
    /// The reply is a sentence about the cluster-wide operation that the node is busy with.
    "running-operation" => GetRunningOperation -> Option<String>;

    // Guests
    /// Start the guests that were shut down for the node's maintenance.
    "start-stopped-guests" => StartStoppedGuests -> OperationReport;
    /// Do the next step of this guest's move, if the journal has one for the node.
    "advance-move" => AdvanceMove(id: u32) -> ();
    /// The reply is a line for the plan of [`SendGuest`].
    "plan-migration" => PlanMigration(migration: PlannedMigration) -> String;
    /// Sync the local disks of a guest that ha-manager has moved to the node.
    "receive" => SyncArrivedGuest(arrival: GuestArrival) -> ();
    /// Migrate a guest to another node. ONLY-FOR-0.5.0: the second name, and `$alias` above.
    "send" | "send-without-overwriting" => SendGuest(migration: PlannedMigration) -> ();
    /// Copy the newest archive of the gateway VM to the local disk.
    "keep-gateway" => KeepGatewayArchive -> String;
    /// Do one step of `cias revert`.
    "revert" => Revert(step: RevertStep) -> OperationReport;

    // Membership
    /// Where `cias leave` would move the guests.
    "plan-leave" => PlanLeave -> Plan;
    /// Run `cias leave`.
    "leave" => Leave(options: LeaveOptions) -> OperationReport;
    /// To the Master: remove a dead node, with the plan for its guests that the administrator has confirmed.
    "remove-as-shown" => RemoveAsShown(removal: ShownRemoval) -> OperationReport;
    /// Take a node that has left out of all lists. Any node forwards this to the Master.
    "forget" => ForgetNode(notice: RemovalNotice) -> OperationReport;

    // The HA manager
    /// Stop one of its daemons, and keep it stopped.
    "disarm-ha" => DisarmHa(disarmament: HaDisarmament) -> ();
    /// Start it again if the operation of this name has disarmed it.
    "arm-ha" => ArmHa(operation: String) -> ();
    /// Keep it from the node's guests until the next boot.
    "freeze-ha" => FreezeHaResources -> ();

    // `cias maintenance --site`
    "is-in-site-maintenance" => IsInSiteMaintenance -> bool;
    "site-maintenance" => SetSiteMaintenance(is_on: bool) -> ();

    // `cias rebuild`
    "holdings" => GetHoldings -> NodeHoldings;
    /// Which of these guests need a restore.
    "plan-recovery" => PlanRecovery(files: GuestFiles) -> Plan;
    /// Leave the old cluster and set its database aside.
    "dissolve" => DissolveCluster(founder: String) -> ();
    "join" => JoinRebuiltCluster(founder: ClusterPeer) -> ();
    /// Start services and guests again.
    "resume" => ResumeAfterRebuild -> OperationReport;
    /// The same, and restore no other guests than these.
    "resume-as-shown" => ResumeAsShown(restores: BTreeSet<u32>) -> OperationReport;

    // `cias recover`
    "survey-recovery" => SurveyRecovery -> NodeSurvey;
    /// The reply has the file in base64.
    "read-bundle" => ReadBundle(path: String) -> String;
    "recover" => Recover(step: RecoveryStep) -> OperationReport;

    // The watchers
    "reads" => CanReadMount(mount_point: String) -> bool;
    "is-on-mains" => IsOnMains -> bool;
    "stop-guests" => StopGuests -> ();
    "power-off" => PowerOff -> ();

    // Configuration
    /// Run `cias run`.
    "converge" => Converge -> ();
    "compare" => CompareSiteFile(text: String) -> SiteDifference;
    "install" => InstallSiteFile(text: String) -> ();
    "rekey" => InstallSecrets(secrets: NewSecrets) -> ();
    /// Stop keepalived until the next `cias run`, unless the node holds the VIP.
    "rest-keepalived" => StopKeepalived -> ();
    "restart-web-services" => RestartWebServices -> ();
    /// Would the node's chunkserver be accepted if authentication were required?
    "can-authenticate" => CanAuthenticate -> bool;

    // `cias repair`
    /// Read all copies of the chunks with these ids.
    "inspect-chunks" => InspectChunks(ids: BTreeSet<u64>) -> ChunkInventory;
    "keep-originals" => KeepOriginals(ids: BTreeSet<u64>) -> ();
    /// The reply has each block in base64.
    "read-blocks" => ReadBlocks(source: BlockSource) -> Vec<String>;
    "stage-chunk" => StageChunk(recipe: ChunkRecipe) -> ();
    "exchange-chunks" => ExchangeChunks(exchange: ChunkExchange) -> ();

    // `cias update`
    /// Fetch the package lists, and say what apt would do.
    "list-updates" => ListUpdates -> Vec<PackageChange>;
    "guests-to-stop" => ListGuestsToStop(options: EvacuationOptions) -> BTreeSet<u32>;
    "boot-state" => GetBootState -> BootState;
    "update" => Update(step: UpdateStep) -> OperationReport;

    // `cias upgrade`
    "version" => GetVersions -> NodeVersions;
    /// Install this package, which is in base64, or roll back. The reply is the installed version.
    "upgrade" => InstallPackage(package: Option<String>) -> String;
    "moosefs-state" => GetMooseFsState -> MooseFsState;
    "mount-facts" => GetMountFacts -> MountFacts;
    "upgrade-moosefs" => UpgradeMooseFs(step: MooseFsUpgradeStep) -> ();
}

impl AnyRequest {
    /// How long the sender waits for the reply.
    pub(crate) fn timeout(&self) -> Duration {
        match self {
            Self::GetRunningOperation => Duration::from_secs(30),
            Self::GetHoldings
            | Self::CanReadMount(_)
            | Self::IsOnMains
            | Self::PowerOff
            | Self::GetMooseFsState
            | Self::GetMountFacts
            | Self::GetBootState
            | Self::GetVersions => Duration::from_mins(1),
            Self::IsInSiteMaintenance | Self::SetSiteMaintenance(_) => Duration::from_mins(2),
            Self::StopGuests
            | Self::CompareSiteFile(_)
            | Self::Update(UpdateStep::CheckNoFindings | UpdateStep::Reboot)
            | Self::CanAuthenticate
            | Self::KeepOriginals(_)
            | Self::DisarmHa(_)
            | Self::FreezeHaResources
            | Self::ArmHa(_) => Duration::from_mins(5),
            // The rest may copy disks.
            _ => Duration::from_hours(24 * 30),
        }
    }

    /// Whether this request takes a node out of service or back, which may go on for hours after
    /// the command that sent it has died.
    pub(crate) fn excludes_operations(&self) -> bool {
        matches!(
            self,
            Self::Leave(LeaveOptions {
                is_dry_run: false,
                ..
            }) | Self::RemoveAsShown(_)
                | Self::Update(
                    UpdateStep::EvacuateWith(_) | UpdateStep::Install | UpdateStep::EndMaintenance
                )
        )
    }

    /// Whether this request must wait for an earlier one, which is still running if the command
    /// that sent it was killed.
    pub(crate) fn needs_lock(&self) -> bool {
        matches!(
            self,
            Self::SyncArrivedGuest(_)
                | Self::DissolveCluster(_)
                | Self::JoinRebuiltCluster(_)
                | Self::InstallSiteFile(_)
                | Self::InstallSecrets(_)
                | Self::InstallPackage(_)
                | Self::UpgradeMooseFs(_)
                | Self::Revert(_)
                | Self::Recover(_)
                | Self::StageChunk(_)
                | Self::ExchangeChunks(_)
        )
    }
}

/// The migration of one guest to another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PlannedMigration {
    pub(crate) id: u32,
    pub(crate) kind: GuestKind,
    pub(crate) to: String,
    /// The guest has left under [`StopConsent::LiveOnly`], which also holds for its return.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_live_only: bool,
}

/// A guest that has arrived on its new node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GuestArrival {
    pub(crate) id: u32,
    pub(crate) kind: GuestKind,
    /// ONLY-FOR-0.5.0: it cannot read the request without this, which is always false.
    #[serde(default, rename = "starts")]
    pub(crate) should_start: bool,
}

/// What one node does for `cias revert`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RevertStep {
    /// The node that holds the copy with this name checks that it is usable.
    Check(String),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LeaveOptions {
    pub(crate) is_dry_run: bool,
    /// The reply to [`PlanLeave`].
    pub(crate) guests: Plan,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ShownRemoval {
    pub(crate) name: String,
    pub(crate) guests: Plan,
}

/// What a rebuilt `/etc/pve` will say about one node's guests.
#[derive(Serialize, Deserialize)]
pub(crate) struct GuestFiles {
    pub(crate) storage_cfg: String,
    /// The text of each guest's configuration, by id.
    pub(crate) configs: BTreeMap<u32, (GuestKind, String)>,
}

/// What the mail about a node that has left, or was removed, will say.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct RemovalNotice {
    pub(crate) name: String,
    /// A recipient besides the administrator.
    #[serde(rename = "mail")]
    pub(crate) extra_recipient: Option<String>,
    /// What has been done so far.
    #[serde(rename = "done")]
    pub(crate) report: OperationReport,
}

/// One step in disarming a node's HA manager.
#[derive(Serialize, Deserialize)]
pub(crate) struct HaDisarmament {
    pub(crate) daemon: HaDaemon,
    /// The operation on whose behalf it is done.
    pub(crate) operation: String,
}

/// What one node can contribute to a rebuild.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeHoldings {
    /// The node's `/etc/pve`, or its last copy of that.
    pub(crate) files: PmxcfsSnapshot,
    /// The node's `/etc/pve` accepts writes.
    #[serde(rename = "is_written_to")]
    pub(crate) is_writable: bool,
    /// If pmxcfs claims quorum but accepts no writes: the nodes that were online when it froze.
    #[serde(default)]
    pub(crate) frozen_with: Option<Vec<String>>,
    /// The guests that run on the node.
    #[serde(rename = "running")]
    pub(crate) running_guests: BTreeSet<u32>,
    /// The guests that have files on the node's own disk.
    #[serde(rename = "local")]
    pub(crate) local_guests: BTreeSet<u32>,
    /// Whether those include the guests on `local-zfs`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_listed_zfs: bool,
    /// The cluster's nodes, as this one knows them.
    pub(crate) members: Vec<String>,
    /// The node's links of corosync, if an administrator has moved them all off the LAN.
    #[serde(default, skip_serializing_if = "LinkAddresses::is_empty")]
    pub(crate) moved_links: LinkAddresses,
    /// The node whose rebuild has already reached this one.
    pub(crate) rebuilder: Option<String>,
    /// Why the node cannot take part now.
    pub(crate) obstacle: Option<String>,
}

/// What a new site file would change on one node.
#[derive(Serialize, Deserialize)]
pub(crate) struct SiteDifference {
    /// The keys that change.
    #[serde(rename = "keys")]
    pub(crate) changed_keys: Vec<String>,
    /// What `cias run` would then do.
    pub(crate) todo: Vec<String>,
    /// Whether the node then awaits a reboot. ONLY-FOR-0.5.0: `None`, since it does not say this.
    pub(crate) needs_reboot: Option<bool>,
}

/// New values for `site.secrets`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct NewSecrets {
    /// The site key that is being replaced.
    #[serde(rename = "former")]
    pub(crate) former_site_key: String,
    /// The name and the value of each secret.
    pub(crate) values: Vec<(String, String)>,
}

impl NewSecrets {
    pub(crate) fn site_key(&self) -> &str {
        self.values
            .iter()
            .find(|(name, _)| name == "key")
            .map_or("", |(_, key)| key)
    }
}

/// The versions of this program on one node.
#[derive(Serialize, Deserialize)]
pub(crate) struct NodeVersions {
    pub(crate) installed: String,
    /// The version before the last upgrade, if that upgrade has reached the node.
    #[serde(rename = "before")]
    pub(crate) previous: Option<String>,
}

/// The `MooseFS` that one node has, and what of it still runs a previous version.
#[derive(Serialize, Deserialize)]
pub(crate) struct MooseFsState {
    pub(crate) origin: MooseFsOrigin,
    pub(crate) old_daemons: Vec<String>,
    pub(crate) mount_warning: Option<String>,
}

/// What one node does for an upgrade of `MooseFS`. A daemon that runs the installed program already
/// is not restarted.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum MooseFsUpgradeStep {
    /// Install this package, which is in base64.
    Install(String),
    /// Write the new version's settings, and restart the metalogger.
    Configure,
    RestartMetadataServer,
    RestartChunkserver,
}

/// What one node has of some chunks.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ChunkInventory {
    pub(crate) copies: Vec<ChunkCopy>,
    /// For each data disk that takes new chunks, by its mount point.
    pub(crate) free_bytes: BTreeMap<String, u64>,
    pub(crate) unreadable_disks: Vec<String>,
}

/// Where the file of a [`ChunkCopy`] is.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct CopyLocation {
    pub(crate) node: String,
    pub(crate) disk: String,
    pub(crate) path: String,
    pub(crate) inode: u64,
}

/// One copy of a chunk, as it is on a data disk.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ChunkCopy {
    pub(crate) location: CopyLocation,
    pub(crate) id: u64,
    pub(crate) version: u32,
    /// Unix time, in seconds and nanoseconds.
    pub(crate) modified: (i64, i64),
    /// The copy is only among the originals, where the chunkserver does not see it.
    pub(crate) is_set_aside: bool,
    pub(crate) is_read_only: bool,
    pub(crate) blocks: Vec<BlockChecksums>,
}

impl ChunkCopy {
    /// Whether the copy is in service, and can be set aside.
    pub(crate) fn is_movable(&self) -> bool {
        !self.is_set_aside && !self.is_read_only
    }
}

/// The blocks that one copy contributes to a repaired chunk.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct BlockSource {
    pub(crate) copy: CopyLocation,
    /// The index and the checksum of each.
    pub(crate) blocks: Vec<(usize, u32)>,
}

/// How to put a chunk together, and on which disk. Blocks without a source are zeros.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ChunkRecipe {
    pub(crate) id: u64,
    pub(crate) version: u32,
    pub(crate) disk: String,
    pub(crate) sources: Vec<BlockSource>,
}

/// What a node changes while its chunkserver is stopped.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ChunkExchange {
    pub(crate) set_aside: Vec<CopyLocation>,
    /// These have been staged.
    pub(crate) install: Vec<ChunkRecipe>,
    /// None of `set_aside` counts as valid, until the chunkserver starts with them.
    /// ONLY-FOR-0.5.0: the default, since it does not say this.
    #[serde(default)]
    pub(crate) are_copies_invalid: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EvacuationOptions {
    pub(crate) consent: StopConsent,
    /// The plan is for a later turn of an update, by which no node has an older QEMU than this one.
    pub(crate) ignores_qemu: bool,
    /// The node only gets a new mount, so the cluster keeps its votes and its copies of chunks.
    #[serde(default)]
    pub(crate) stays_up: bool,
}

/// Which guests the administrator allows to be shut down if they cannot move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum StopConsent {
    #[default]
    NoGuest,
    /// None, and neither may a guest be shut down in order to move.
    LiveOnly,
    /// Those that the plan of the unfinished update has named.
    OfUpdate,
    AnyGuest,
}

impl StopConsent {
    pub(crate) fn covers(self, root: &Sysroot, id: u32) -> Result<bool> {
        Ok(match self {
            Self::NoGuest | Self::LiveOnly => false,
            Self::OfUpdate => {
                UpdateRecord::read(root)?.is_some_and(|it| it.stoppable_guests.contains(&id))
            }
            Self::AnyGuest => true,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum UpdateStep {
    /// Fails if the doctor finds something that makes an update unsafe. Only a node's own doctor
    /// reports on it while it is in maintenance.
    CheckNoFindings,
    /// The same, and nothing of that kind may be pending, such as copies of chunks.
    CheckHealthy,
    /// Fails unless the cluster can spare the node. The reply says where its guests would go.
    PlanEvacuationWith(EvacuationOptions),
    Download,
    EvacuateWith(EvacuationOptions),
    Install,
    /// Mount `MooseFS` again. An old mount that stays in use is no failure.
    ReplaceMount,
    Reboot,
    Converge,
    EndMaintenance,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BootState {
    pub(crate) boot_id: String,
    pub(crate) reboot_reason: Option<String>,
}

/// What one node has.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct NodeSurvey {
    pub(crate) disks: Vec<DiskSurvey>,
    pub(crate) bundles: Vec<FoundBundle>,
    /// The file system of the metadata on the system disk.
    pub(crate) file_system: Option<u64>,
    /// What could not be read, and so may be newer than the rest.
    pub(crate) faults: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct DiskSurvey {
    pub(crate) point: String,
    pub(crate) file_system: u64,
    pub(crate) chunks: usize,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RecoveryStep {
    /// Stop `MooseFS`, keep the chunks of this file system, and set any other aside.
    Prepare(u64),
    /// Take the settings of this site file, the lost cluster's.
    TakeSettings(String),
    StartStorage,
    ResumeBundles,
    /// Restore no other guests than these. With `force`, a restore may fail.
    StartGuests {
        restores: BTreeSet<u32>,
        force: bool,
    },
    /// Say what [`Self::ReleaseChunks`] would delete.
    PlanRelease,
    ReleaseChunks,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_have_their_released_form_on_the_wire() {
        let step = RevertStep::Check("copy".into());
        let cases: [(AnyRequest, &str); 6] = [
            (GetHoldings.into(), r#""holdings""#),
            (StopKeepalived.into(), r#""rest-keepalived""#),
            (
                CanReadMount("/mnt/mfs".into()).into(),
                r#"{"reads":"/mnt/mfs"}"#,
            ),
            (InstallPackage(None).into(), r#"{"upgrade":null}"#),
            (
                Leave(LeaveOptions {
                    is_dry_run: true,
                    guests: Plan::default(),
                })
                .into(),
                r#"{"leave":{"is_dry_run":true,"guests":{"moves":[],"refusals":[]}}}"#,
            ),
            (Revert(step).into(), r#"{"revert":{"check":"copy"}}"#),
        ];
        for (request, json) in cases {
            assert_eq!(serde_json::to_string(&request).unwrap(), json);
            assert!(serde_json::from_str::<AnyRequest>(json).is_ok(), "{json}");
        }
    }

    #[test]
    fn every_released_request_is_read_and_sent_unchanged() {
        let released = r#"
            "keep-gateway" "is-in-site-maintenance" "holdings" "resume" "is-on-mains" "stop-guests"
            "power-off" "converge" "rest-keepalived" "restart-web-services" "can-authenticate"
            "version" {"site-maintenance":true} {"dissolve":"a"} {"reads":"/mnt/mfs"}
            {"compare":"text"} {"install":"text"} {"upgrade":"AAAA"}
            {"revert":{"check":"copy"}}
            {"receive":{"id":101,"kind":"machine","starts":false}}
            {"send":{"id":101,"kind":"machine","to":"b"}}
            {"forget":{"name":"a","mail":null,"done":{"steps":[],"left":["x"]}}}
            {"rekey":{"former":"old","values":[["key","new"]]}}
        "#;
        for json in released.split_whitespace() {
            let request: AnyRequest = serde_json::from_str(json).expect(json);
            assert_eq!(serde_json::to_string(&request).unwrap(), json);
        }
    }

    /// ONLY-FOR-0.5.0
    #[test]
    fn the_other_forms_that_the_last_release_sends_are_read() {
        let read = |json| serde_json::from_str::<AnyRequest>(json).unwrap();
        let send = r#"{"send-without-overwriting":{"id":101,"kind":"machine","to":"b"}}"#;
        assert!(matches!(read(send), AnyRequest::SendGuest(_)));
        let receive = r#"{"receive":{"id":101,"kind":"machine","archive":null,"starts":false}}"#;
        assert!(matches!(read(receive), AnyRequest::SyncArrivedGuest(_)));
    }
}
