//! The entry point of every operation, and the receiving side of [requests](request).

use std::time::Duration;

use anyhow::Result;
use cias_cluster::remote;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::cluster::ha_fencing;
use cias_platform::command;
use cias_state::node::Node;
use cias_state::unfinished;
use cias_storage::backup;
use cias_storage::moosefs::old_mount::MountFacts;
use serde_json::Value;

use crate::common::local_node::{Confirmation, LocalNode, OPERATIONS_LOG};
use crate::common::request::{self, AnyRequest, Request};
use crate::common::{coordinator, disarm};
use crate::departures::{forget, leave, remove};
use crate::evacuation::{self, Evacuation, ha_placed, moving, stopped_guests};
use crate::maintenance::site_maintenance;
use crate::recovery::{rebuild, recover, revert};
use crate::settings::{apply, chunkserver_auth, rotate, ticket_key};
use crate::storage::repair::participant as repair;
use crate::upgrades::update::participant as update;
use crate::upgrades::{moosefs_upgrade, upgrade};
use crate::watch::{mounts, power};

const REQUEST_LOCK: &str = "/run/cias/order.lock";

/// Loads this node's site and identity, and runs `operation`. The log names it `command_line`.
pub fn run_operation<T>(
    root: &Sysroot,
    command_line: &str,
    operation: impl FnOnce(&LocalNode) -> Result<T>,
) -> Result<T> {
    command::logged(root, command_line, OPERATIONS_LOG, |system| {
        operation(&LocalNode {
            node: Node::load(root)?,
            system,
            root,
            command_line,
            handle_request,
        })
    })
}

/// Like [`run_operation`], but fails while a cluster-wide operation runs on any node. A dry run
/// neither waits for one nor holds one up.
pub fn run_cluster_operation<T>(
    root: &Sysroot,
    command_line: &str,
    confirmation: Confirmation,
    operation: impl FnOnce(&LocalNode) -> Result<T>,
) -> Result<T> {
    run_operation(root, command_line, |local_node| {
        if confirmation == Confirmation::DryRun {
            return operation(local_node);
        }
        let _lock = coordinator::lock(local_node, &format!("`{command_line}`"))?;
        let done = operation(local_node)?;
        unfinished::end(root, command_line)?;
        Ok(done)
    })
}

/// `cias obey`: answers the request on standard input.
pub fn serve_request(root: &Sysroot) -> Result<()> {
    remote::serve(|request: AnyRequest| {
        run_operation(root, "cias obey", |local_node| {
            let _lock = request
                .excludes_operations()
                .then(|| coordinator::lock_step(local_node));
            handle_request(local_node, request)
        })
    })
}

/// Serialises a reply, whose type the compiler checks against the request `R`.
fn reply<R: Request>(value: Result<R::Reply>) -> Result<Value> {
    Ok(serde_json::to_value(value?)?)
}

/// A `match` on an [`AnyRequest`] that passes each arm's value to [`reply`] for that request.
macro_rules! replies {
    ($request:ident; $($name:ident $(($payload:ident))? => $value:expr,)*) => {
        match $request {
            $(AnyRequest::$name $(($payload))? => reply::<request::$name>($value),)*
        }
    };
}

fn handle_request(local_node: &LocalNode, request: AnyRequest) -> Result<Value> {
    let _lock = if request.needs_lock() {
        Some(files::lock_blocking(&local_node.root.path(REQUEST_LOCK))?)
    } else {
        None
    };

    replies! { request;
        GetRunningOperation => coordinator::running_operation(local_node),
        StartStoppedGuests => stopped_guests::start(local_node.system, &local_node.identity.name),
        AdvanceMove(id) => moving::advance(local_node, id),
        PlanMigration(migration) => evacuation::describe_migration(local_node, &migration),
        SyncArrivedGuest(arrival) => ha_placed::sync_arrived_guest(local_node, &arrival),
        SendGuest(migration) => evacuation::migrate_guest(local_node, &migration),
        KeepGatewayArchive => backup::run(local_node.root, Duration::from_hours(1)),
        Revert(step) => revert::execute_step(local_node, &step),
        PlanLeave => leave::plan_for_guests(local_node),
        Leave(options) => {
            let confirmation = leave_confirmation(&options);
            leave::run(local_node, None, false, confirmation, Some(&options.guests))
        },
        RemoveAsShown(shown) => remove::remove_as_shown(local_node, &shown.name, &shown.guests),
        ForgetNode(notice) => forget::forget_departed_node(local_node, notice),
        DisarmHa(step) => ha_fencing::disarm(local_node.system, step.daemon, &step.operation),
        ArmHa(operation) => disarm::arm_this_node(local_node, &operation),
        FreezeHaResources => ha_fencing::freeze_resources(local_node.system),
        IsInSiteMaintenance => cias_guests::takeover::site_maintenance::read(local_node.root),
        SetSiteMaintenance(is_on) => site_maintenance::set_on_this_node(local_node, is_on),
        GetHoldings => Ok(rebuild::participant::holdings(local_node)),
        PlanRecovery(files) => Ok(rebuild::guests::plan_recovery(local_node, &files)),
        DissolveCluster(founder) => rebuild::participant::dissolve(local_node, &founder),
        JoinRebuiltCluster(founder) => rebuild::participant::join(local_node, &founder),
        ResumeAfterRebuild => rebuild::participant::resume(local_node, None),
        ResumeAsShown(restores) => rebuild::participant::resume(local_node, Some(&restores)),
        SurveyRecovery => recover::participant::survey(local_node),
        ReadBundle(path) => recover::participant::read_bundle(local_node.root, &path),
        Recover(step) => recover::participant::execute(local_node, step),

        CanReadMount(point) => Ok(mounts::can_read(local_node, &point)),
        IsOnMains => Ok(power::is_on_mains(local_node)),
        StopGuests => power::stop_guests(local_node),
        PowerOff => local_node.power_off(),
        Converge => local_node.converge(),
        CompareSiteFile(text) => apply::compare_site_file(local_node, &text),
        InstallSiteFile(text) => apply::install_site_file(local_node, &text),
        InstallSecrets(secrets) => rotate::install_secrets(local_node, &secrets),
        StopKeepalived => apply::stop_keepalived_unless_master(local_node),
        RestartWebServices => ticket_key::restart_web_services(local_node.system),
        CanAuthenticate => chunkserver_auth::can_authenticate(local_node),
        GetMooseFsState => moosefs_upgrade::local_state(local_node),
        GetMountFacts => Ok(MountFacts::read(local_node.root)),
        UpgradeMooseFs(step) => moosefs_upgrade::execute_step(local_node, &step),
        InspectChunks(ids) => repair::inspect(local_node, &ids),
        KeepOriginals(ids) => repair::keep_originals(local_node, &ids),
        ReadBlocks(source) => repair::read_blocks(local_node.root, &source),
        StageChunk(recipe) => repair::stage(local_node, &recipe),
        ExchangeChunks(exchange) => repair::exchange(local_node, &exchange),
        ListUpdates => update::list_updates(local_node),
        ListGuestsToStop(options) => Evacuation::plan_with(local_node, false, None, options)
            .map(|evacuation| evacuation.guests_to_stop()),
        GetBootState => update::boot_state(local_node),
        Update(step) => update::execute(local_node, step),
        GetVersions => Ok(upgrade::versions(local_node)),
        InstallPackage(package) => upgrade::install_or_roll_back(local_node, package.as_deref()),
    }
}

fn leave_confirmation(options: &request::LeaveOptions) -> Confirmation {
    if options.is_dry_run {
        Confirmation::DryRun
    } else {
        Confirmation::AssumeYes
    }
}
