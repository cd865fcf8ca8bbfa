//! Evacuates a live node: its guests and the Master's role move to other nodes.

pub(crate) mod ha_placed;
pub(crate) mod moving;
pub(crate) mod parallel;
pub mod stopped_guests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cias_cluster::peers;
use cias_cluster::voting::view::ElectorView;
use cias_failover::switch;
use cias_guests::ha::{ha_manager, placements};
use cias_guests::inventory::{self, Targets};
use cias_guests::local::control;
use cias_guests::obstacles::{inspect_guest, objection_of_target, obstacles_to_any_action};
use cias_guests::restore::DISK_COPY_TIMEOUT;
use cias_guests::{Guest, GuestMove, GuestState, Intent, Inventory, MoveMethod, Plan, Refusal};
use cias_platform::cluster::members::Members;
use cias_platform::guests::{GuestKind, commands, config, local};
use cias_storage::backup::from_peer;
use cias_storage::backup::schedule::BackupStorages;
use cias_storage::moosefs::diskless::is_diskless;

use crate::common::local_node::{LocalNode, refused};
use crate::common::report::{OperationReport, size_and_duration};
use crate::common::request::{self, EvacuationOptions, PlannedMigration, StopConsent};

/// The plan for moving everything off this node.
pub(crate) struct Evacuation {
    /// The next Master, if this node is the present one.
    successor: Option<String>,
    /// The guests that this plan refuses are shut down.
    pub(crate) guests: Plan,
    /// How much each guest's migration copies.
    bytes_to_copy: BTreeMap<u32, u64>,
    /// The plan as it is shown.
    pub(crate) plan: OperationReport,
}

/// The voter with the highest priority among the nodes that accept guests.
fn choose_successor(view: &ElectorView, inventory: &Inventory) -> Result<String> {
    let candidates = view.reachable().filter(|(id, status)| {
        view.is_voter(*id) && status.priority > 0 && inventory.nodes.contains_key(&status.name)
    });
    let best = candidates.max_by_key(|(_, status)| (status.priority, Reverse(status.address)));
    best.map(|(_, status)| status.name.clone()).ok_or_else(|| {
        refused("this node is the Master, and no other one is heard that has a vote and a priority above 0")
    })
}

impl Evacuation {
    /// The plan of a node that leaves for good, in which its stopped guests move too.
    pub(crate) fn plan_departure(local_node: &LocalNode, shown: Option<&Plan>) -> Result<Self> {
        Self::plan_with(local_node, true, shown, EvacuationOptions::default())
    }

    /// Finds a node for each running guest. Stopped guests move only with `include_stopped`. Refuses
    /// if any of them cannot move, or not as a plan has `shown`.
    pub(crate) fn plan_with(
        local_node: &LocalNode,
        include_stopped: bool,
        shown: Option<&Plan>,
        options: EvacuationOptions,
    ) -> Result<Self> {
        let root = local_node.root;
        let me = &local_node.identity.name;
        ha_manager::require_armed(root)?;
        let view = local_node.wait_for_master()?;
        if let Some(outdated) = peers::all(root)?
            .iter()
            .find(|peer| peer.keys.is_none() && view.is_reachable(&peer.name))
        {
            return Err(refused(format!(
                "{} has joined just now, or has an earlier version of cias-firstboot: install this one there with `dpkg -i`",
                outdated.name
            )));
        }

        let mut inventory = other_nodes(local_node, &view, Targets::WithLease)?;
        let mut successor = None;
        if inventory.master == *me {
            inventory.master = choose_successor(&view, &inventory)?;
            successor = Some(inventory.master.clone());
        }

        let mut problems = Vec::new();
        let mut bytes_to_copy = BTreeMap::new();
        for kind in GuestKind::ALL {
            let running = local::running_guests(local_node.system, kind)?;
            let owned = config::guests_of_node(root, me, kind)?;
            for id in running.difference(&owned) {
                problems.push(format!(
                    "guest {id} runs here but belongs to another node: `cias doctor` shows more"
                ));
            }
            for id in owned
                .into_iter()
                .filter(|id| include_stopped || running.contains(id))
            {
                let executor = local_node.move_executor()?;
                let (guest, bytes) = inspect_guest(&executor, kind, id, running.contains(&id))?;
                inventory.guests.push(guest);
                bytes_to_copy.insert(id, bytes);
            }
        }

        let guests = plan_migrations(
            local_node,
            inventory.clone(),
            &Intent::Evacuate,
            shown,
            options,
        )?;
        if include_stopped {
            // A node that leaves for good cannot keep a guest.
            problems.extend(describe_refusals(&guests));
        } else {
            problems.extend(problems_of_staying(
                local_node, &inventory, &guests, shown, options,
            )?);
        }
        require_none(&problems)?;

        let lines = guests.moves.iter().map(|planned| {
            let route = ha_placed::route(root, planned, &inventory);
            describe(planned, &route, bytes_to_copy[&planned.id])
        });
        let mut plan = OperationReport::from_steps(lines);
        if let Some(successor) = &successor {
            plan.steps.push(format!("{successor} becomes the Master"));
        }
        for refusal in &guests.refusals {
            plan.steps.push(format!(
                "guest {} is SHUT DOWN until the maintenance ends, because {}",
                refusal.id,
                refusal.why()
            ));
        }
        Ok(Self {
            successor,
            guests,
            bytes_to_copy,
            plan,
        })
    }

    pub(crate) fn guests_to_stop(&self) -> BTreeSet<u32> {
        self.guests.refusals.iter().map(|it| it.id).collect()
    }

    /// Moves the guests, and then the Master's role. Those that stay are shut down last.
    pub(crate) fn execute(&self, local_node: &LocalNode) -> Result<OperationReport> {
        let lines = parallel::migrate_all(
            local_node.system,
            &self.guests.moves,
            &self.bytes_to_copy,
            |shown| self.migrate_as_shown(local_node, shown),
        )?;
        let mut done = OperationReport::from_steps(lines.into_iter().flatten());

        if let Some(successor) = &self.successor {
            switch::hand_over(local_node.root, successor)?;
            done.steps.push(format!("{successor} is the Master"));
        }
        switch::release(local_node.root)?;

        let staying = self.guests_to_stop();
        let me = &local_node.identity.name;
        done.append(stopped_guests::stop(local_node.system, me, &staying)?);
        Ok(done)
    }

    /// Checks a move again, because hours may have passed since the plan, and makes it. Returns a
    /// line for the report, unless the guest has left by other means, or is left to [`ha_placed`].
    fn migrate_as_shown(
        &self,
        local_node: &LocalNode,
        shown: &GuestMove,
    ) -> Result<Option<String>> {
        let GuestMove { id, kind, .. } = *shown;
        ha_placed::wait_for_group(local_node, shown)?;
        if config::find_guest(local_node.root, id)?.is_none_or(|(owner, _)| owner != shown.from) {
            return Ok(None);
        }
        if local_node.gateway_vm()? == Some(id) {
            refresh_gateway_archives(local_node, id)?;
        }

        let view = local_node.wait_for_master()?;
        let mut inventory = other_nodes(local_node, &view, Targets::Reachable)?;
        if let Some(successor) = &self.successor {
            inventory.master.clone_from(successor);
        }
        let is_running = control::is_running(local_node.system, kind, id)?;
        let (guest, _) = inspect_guest(&local_node.move_executor()?, kind, id, is_running)?;
        let is_ha_placed = !guest.ha_targets.is_empty();
        inventory.guests.push(guest);
        let checked = plan_migrations(
            local_node,
            inventory,
            &Intent::Evacuate,
            Some(&self.guests),
            EvacuationOptions::default(),
        )?;
        require_none(&describe_refusals(&checked))?;
        if is_ha_placed {
            return Ok(None);
        }

        moving::report_line(local_node, &moving::execute(local_node, shown)?).map(Some)
    }
}

/// Why the guests that `plan` refuses prevent a maintenance. Empty if all may be shut down.
fn problems_of_staying(
    local_node: &LocalNode,
    inventory: &Inventory,
    plan: &Plan,
    shown: Option<&Plan>,
    options: EvacuationOptions,
) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    let mut would_consent_help = false;
    for guest in &inventory.guests {
        let id = guest.config.id;
        let Some(refusal) = plan.refusal_of(id) else {
            continue;
        };
        let objection = objection_to_stopping(local_node, inventory, guest, shown)?;
        let has_consent = options.consent.covers(local_node.root, id)?;
        match objection {
            None if has_consent => continue,
            None => would_consent_help = true,
            Some(_) => {}
        }

        problems.extend(describe_refusal(refusal));
        if let Some(why) = objection.filter(|_| has_consent) {
            problems.push(format!("guest {id} is not shut down, because {why}"));
        }
    }
    if would_consent_help {
        problems.push(
            "--stop-guests shuts such a guest down, and starts it again after the maintenance"
                .to_owned(),
        );
    }
    Ok(problems)
}

/// Consent covers only a guest for which waiting would not help.
fn objection_to_stopping(
    local_node: &LocalNode,
    inventory: &Inventory,
    guest: &Guest,
    shown: Option<&Plan>,
) -> Result<Option<String>> {
    let root = local_node.root;
    if guest.is_gateway {
        return Ok(Some("it is the gateway VM".to_owned()));
    }
    if shown.is_some_and(|shown| shown.refusal_of(guest.config.id).is_none()) {
        return Ok(Some("the plan did not say so".to_owned()));
    }
    if !obstacles_to_any_action(root, &guest.config)?.is_empty() {
        return Ok(Some("a task or a manager controls it".to_owned()));
    }
    if !guest.obstacles.is_empty() {
        return Ok(None);
    }

    let members = Members::read(root)?.unwrap_or_default();
    let absent = peers::all(root)?.into_iter().find(|peer| {
        let is_ready = inventory.nodes.contains_key(&peer.name) && members.is_online(&peer.name);
        peer.name != guest.node && !peer.in_maintenance && !is_ready
    });
    Ok(absent.map(|peer| format!("{} may take it once that node is back", peer.name)))
}

fn other_nodes(local_node: &LocalNode, view: &ElectorView, targets: Targets) -> Result<Inventory> {
    let root = local_node.root;
    let mut inventory = inventory::of_nodes(root, view, targets)?;
    inventory.nodes.remove(&local_node.identity.name);
    if peers::is_in_maintenance(root, &inventory.master)? {
        inventory.nodes.remove(&inventory.master);
    }
    Ok(inventory)
}

/// Ends the moves to and from this node that are under way, so that a plan finds all guests at rest.
pub(crate) fn finish_earlier_moves(local_node: &LocalNode) -> Result<()> {
    let me = &local_node.identity.name;
    moving::finish_interrupted(local_node, |planned| {
        planned.from == *me || planned.to == *me
    })?;
    moving::wait_for_automatic_moves(local_node)?;
    if let Err(error) = placements::wait_for_placements(local_node.system, me, &BTreeSet::new()) {
        log::warn!("{error:#}");
    }
    Ok(())
}

/// Plans until no target objects. Asking one takes a login, so only those of a plan are asked.
fn plan_migrations(
    local_node: &LocalNode,
    mut inventory: Inventory,
    intent: &Intent,
    shown: Option<&Plan>,
    options: EvacuationOptions,
) -> Result<Plan> {
    for guest in &mut inventory.guests {
        let is_stopped_by_move = guest.state == GuestState::Running && !guest.can_migrate_live;
        if options.consent == StopConsent::LiveOnly && is_stopped_by_move {
            let obstacle = "it would be shut down for that, which needs --stop-guests";
            guest.obstacles.push(obstacle.to_owned());
        }
    }

    let mut asked = BTreeSet::new();
    let mut versions = BTreeMap::new();
    loop {
        let plan = match shown {
            Some(shown) => cias_guests::replan(&inventory, intent, shown),
            None => cias_guests::planner::plan(&inventory, intent),
        };

        let mut is_accepted = true;
        for guest in &mut inventory.guests {
            let Some(planned) = plan.move_of(guest.config.id) else {
                continue;
            };
            for to in guest.ha_targets.iter().chain([&planned.to]) {
                let possible = GuestMove {
                    to: to.clone(),
                    ..planned.clone()
                };
                let is_new = asked.insert((planned.id, to.clone()));
                if is_new
                    && let Some(objection) = objection_of_target(
                        local_node.system,
                        &possible,
                        options.ignores_qemu,
                        &mut versions,
                    )?
                {
                    guest.objections.insert(possible.to, objection);
                    is_accepted = false;
                }
            }
        }
        if is_accepted {
            return Ok(plan);
        }
    }
}

fn describe(planned: &GuestMove, route: &str, bytes: u64) -> String {
    let downtime = if planned.stays_off {
        "and stays off"
    } else if planned.method == MoveMethod::MigrateLive {
        "while it runs"
    } else {
        "and is SHUT DOWN meanwhile"
    };
    format!(
        "guest {} {route} {downtime}: {}",
        planned.id,
        size_and_duration(bytes)
    )
}

fn describe_refusals(plan: &Plan) -> Vec<String> {
    plan.refusals.iter().flat_map(describe_refusal).collect()
}

fn describe_refusal(Refusal { id, reasons }: &Refusal) -> Vec<String> {
    let line = |why| format!("guest {id} cannot move: {why}");
    reasons.iter().map(line).collect()
}

fn require_none(problems: &[String]) -> Result<()> {
    if problems.is_empty() {
        return Ok(());
    }
    Err(refused(problems.join("; ")))
}

/// Backs the gateway VM up, and has each reachable node copy the archive to its own disk.
fn refresh_gateway_archives(local_node: &LocalNode, gateway: u32) -> Result<()> {
    log::info!("the gateway is backed up, and each node takes the archive");
    let storage = BackupStorages::new(is_diskless(local_node.root)).gateway;
    let backup = commands::back_up(gateway, storage).timeout(DISK_COPY_TIMEOUT);
    local_node.system.runner.run(&backup)?;
    from_peer::announce_own_archive(local_node.root)?;

    let view = local_node.wait_for_master()?;
    for peer in peers::all(local_node.root)? {
        if view.is_reachable(&peer.name) {
            local_node.request(&peer, request::KeepGatewayArchive)?;
        }
    }
    Ok(())
}

/// The move of one guest of this node to a given node, and the bytes that it copies.
fn plan_migration(local_node: &LocalNode, wanted: &PlannedMigration) -> Result<(GuestMove, u64)> {
    let &PlannedMigration {
        id, kind, ref to, ..
    } = wanted;
    let is_running = control::is_running(local_node.system, kind, id)?;
    let (guest, bytes) = inspect_guest(&local_node.move_executor()?, kind, id, is_running)?;
    let inventory = inventory::for_target(local_node.root, guest, to)?;

    let mut options = EvacuationOptions::default();
    if wanted.is_live_only {
        options.consent = StopConsent::LiveOnly;
    }
    let intent = Intent::MigrateTo(to.clone());
    let mut plan = plan_migrations(local_node, inventory, &intent, None, options)?;
    let planned = plan
        .moves
        .pop()
        .ok_or_else(|| refused(describe_refusals(&plan).join("; ")))?;
    Ok((planned, bytes))
}

/// What [`migrate_guest`] would do.
pub(crate) fn describe_migration(
    local_node: &LocalNode,
    wanted: &PlannedMigration,
) -> Result<String> {
    let (planned, bytes) = plan_migration(local_node, wanted)?;
    let route = format!("goes to {}", planned.to);
    Ok(describe(&planned, &route, bytes))
}

/// Migrates one guest of this node.
pub(crate) fn migrate_guest(local_node: &LocalNode, wanted: &PlannedMigration) -> Result<()> {
    moving::finish_interrupted(local_node, |planned| planned.id == wanted.id)?;
    let config_on_target = wanted.kind.config_file(&wanted.to, wanted.id);
    if local_node.root.try_exists(&config_on_target)? {
        return Ok(());
    }

    let (planned, _) = plan_migration(local_node, wanted)?;
    moving::report_line(local_node, &moving::execute(local_node, &planned)?)?;
    Ok(())
}
