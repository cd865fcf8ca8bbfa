//! The options and questions about what the cluster may do unasked, and the keys that they set.

use anyhow::Result;
use cias_site::{
    MAX_OUTAGE_MINUTES, MAX_POWER_CUT_MINUTES, ProxmoxVersion, RestoreTime, WatchConfig,
};
use clap::Args;

use super::questions::{InitQuestion, Prompter, parse_option, parse_yes_no};
use super::template::set_in_section;
use crate::source::family::{Family, NodeFencer};

const NEVER: &str = "never";
const WITH_REMOVAL: &str = "auto";
const UPS_ONLY: &str = "ups";

const REMOVAL_PROMPT: &str = "\
A removed node returns without its guests, and perhaps under a new name.
Remove a node that is unreachable? After how many minutes, or never";

const POWER_OFF_PROMPT: &str = "\
Without a UPS that the nodes can ask, a dead switch or router can power the cluster off.
Power off in a power cut? After how many minutes, ups (after 15, if a UPS reports it),
or never";

const ELECTOR_RESET_PROMPT: &str = "\
A node that is cut off freezes its shared VMs, and a reset also stops its other guests.
Reset a node that hangs or was cut off, so that its VMs can restart elsewhere? yes or no";

const HA_RESET_PROMPT: &str = "\
A switch that is down for a minute resets every node that has an HA guest, with all its guests.
Reset a node that loses quorum, so that Proxmox's HA can restart its guests elsewhere? yes or no";

const RESTORE_PROMPT: &str = "\
A restored VM runs without all that it wrote since its last backup.
Restore the local VMs of an unreachable node? After how many minutes, auto (before its
removal), or never";

/// The options of `init` for what the cluster does unasked.
#[derive(Args, Default)]
pub(crate) struct AutomaticArgs {
    /// Remove a node that is unreachable for so many minutes, or never [default: never; if the site
    /// is made for 3.2: 30]
    ///
    /// A removed node returns without its guests, and on 3.2 may get a new name.
    #[arg(long = "auto-remove", value_name = "MINUTES")]
    remove: Option<String>,
    /// Power off so many minutes into a power cut, ups (after 15, if a UPS reports it), or never
    /// [default: ups]
    ///
    /// Without a UPS that the nodes can ask, a dead switch or router can power the cluster off.
    #[arg(long = "auto-power-off", value_name = "MINUTES")]
    power_off: Option<String>,
    /// Reset a node that has lost the cluster, and restart its guests elsewhere: yes or no
    /// [default: yes]
    ///
    /// A reset stops all guests of the node. On Proxmox VE 9, a switch that is down for a minute
    /// resets every node that has an HA guest.
    #[arg(long = "auto-reset", value_name = "ANSWER")]
    reset: Option<String>,
    /// Restore the local VMs of an unreachable node after so many minutes, auto (before its
    /// removal), or never [default: never]
    ///
    /// A restored VM runs without all that it wrote since its last backup. Needs Proxmox VE 3.2 and
    /// --auto-reset yes.
    #[arg(long = "auto-restore", value_name = "MINUTES")]
    restore: Option<String>,
}

/// When the nodes shut down in a power cut.
#[derive(Clone, Copy)]
enum PowerOffAnswer {
    Minutes(u16),
    UpsOnly,
}

/// What the cluster may do unasked. As in the site file, 0 minutes mean never.
pub(crate) struct AutomaticAnswers {
    /// `None` leaves the default.
    removal_minutes: Option<u16>,
    power_off: PowerOffAnswer,
    resets: bool,
    /// `None` if the cluster could not restore anything.
    restore: Option<RestoreTime>,
    fencer: NodeFencer,
}

impl AutomaticArgs {
    /// Takes the answers from the options, the person or the defaults for `version`.
    pub(crate) fn resolve(
        &self,
        questions: &Prompter,
        family: &dyn Family,
        version: Option<ProxmoxVersion>,
    ) -> Result<AutomaticAnswers> {
        let fencer = family.fencer();
        let default_removal = WatchConfig::default_minutes(version);

        // The last question's option comes first, because it limits the other answers.
        let given_restore = match &self.restore {
            Some(text) => Some(parse_option("--auto-restore", text, |text| {
                parse_restore(text, fencer)
            })?),
            None => None,
        };

        let suggested_removal = match (default_removal, given_restore) {
            // Only Proxmox VE 3.2 restores, and "auto" waits for the removal.
            (_, Some(RestoreTime::Auto)) => {
                WatchConfig::default_minutes(Some(ProxmoxVersion::Pve3)).to_string()
            }
            (0, _) => NEVER.to_owned(),
            (minutes, _) => minutes.to_string(),
        };
        let removal_minutes = questions.answer(
            &question("--auto-remove", REMOVAL_PROMPT, &suggested_removal),
            self.remove.as_deref(),
            |text| parse_removal(text, given_restore),
        )?;
        let power_off = questions.answer(
            &question("--auto-power-off", POWER_OFF_PROMPT, UPS_ONLY),
            self.power_off.as_deref(),
            parse_power_off,
        )?;
        let reset_prompt = match fencer {
            NodeFencer::Elector => ELECTOR_RESET_PROMPT,
            NodeFencer::HaManager => HA_RESET_PROMPT,
        };
        let resets = questions.answer(
            &question("--auto-reset", reset_prompt, "yes"),
            self.reset.as_deref(),
            |text| parse_reset(text, given_restore),
        )?;

        let restore = if given_restore.is_none() && resets && fencer == NodeFencer::Elector {
            Some(ask_about_restores(questions, removal_minutes > 0)?)
        } else {
            given_restore
        };
        Ok(AutomaticAnswers {
            removal_minutes: Some(removal_minutes).filter(|minutes| *minutes != default_removal),
            power_off,
            resets,
            restore,
            fencer,
        })
    }
}

impl AutomaticAnswers {
    /// Puts the answers into the site file `site`.
    pub(crate) fn apply_to(&self, site: &str) -> String {
        let mut site = site.to_owned();
        if let Some(minutes) = self.removal_minutes {
            site = set_in_section(&site, "watch", "minutes", i64::from(minutes));
        }
        if let PowerOffAnswer::Minutes(minutes) = self.power_off {
            site = set_in_section(&site, "power", "minutes", i64::from(minutes));
            if minutes > 0 {
                site = set_in_section(&site, "power", "ups_only", false);
            }
        }
        if !self.resets {
            site = set_in_section(&site, "guests", "takeover", "leave");
            if self.fencer == NodeFencer::Elector {
                site = set_in_section(&site, "master", "watchdog", "off");
            }
        }

        match self.restore {
            Some(RestoreTime::Minutes(minutes)) => {
                set_in_section(&site, "guests", "restore_minutes", i64::from(minutes))
            }
            Some(RestoreTime::Auto) => {
                set_in_section(&site, "guests", "restore_minutes", WITH_REMOVAL)
            }
            Some(RestoreTime::Never) | None => site,
        }
    }
}

fn question<'a>(option: &'static str, prompt: &'a str, suggestion: &'a str) -> InitQuestion<'a> {
    InitQuestion {
        option,
        prompt,
        default: Some(suggestion),
    }
}

fn ask_about_restores(questions: &Prompter, removes_nodes: bool) -> Result<RestoreTime> {
    let parse = |text: &str| match parse_restore(text, NodeFencer::Elector)? {
        RestoreTime::Auto if !removes_nodes => {
            Err("minutes or never, because no node is removed".to_owned())
        }
        time => Ok(time),
    };
    questions.answer(
        &question("--auto-restore", RESTORE_PROMPT, NEVER),
        None,
        parse,
    )
}

/// Gives 0 for "never". A typed 0 is refused, because it could also mean "at once".
fn parse_minutes(text: &str, limit: u16) -> Result<u16, String> {
    match text.parse() {
        Ok(minutes) if (1..=limit).contains(&minutes) => Ok(minutes),
        _ if text.eq_ignore_ascii_case(NEVER) || parse_yes_no(text) == Ok(false) => Ok(0),
        _ => Err(format!("minutes from 1 to {limit}, or never")),
    }
}

fn parse_removal(text: &str, restore: Option<RestoreTime>) -> Result<u16, String> {
    let minutes = parse_minutes(text, MAX_OUTAGE_MINUTES)?;
    if minutes == 0 && restore == Some(RestoreTime::Auto) {
        return Err("minutes, because --auto-restore auto waits for the removal".to_owned());
    }
    Ok(minutes)
}

fn parse_power_off(text: &str) -> Result<PowerOffAnswer, String> {
    if text.eq_ignore_ascii_case(UPS_ONLY) {
        return Ok(PowerOffAnswer::UpsOnly);
    }
    parse_minutes(text, MAX_POWER_CUT_MINUTES)
        .map(PowerOffAnswer::Minutes)
        .map_err(|wanted| format!("ups, {wanted}"))
}

fn parse_reset(text: &str, restore: Option<RestoreTime>) -> Result<bool, String> {
    let resets = parse_yes_no(text)?;
    if !resets && restore.is_some_and(|time| time != RestoreTime::Never) {
        return Err(
            "yes, because --auto-restore must be sure that the VMs have stopped".to_owned(),
        );
    }
    Ok(resets)
}

fn parse_restore(text: &str, fencer: NodeFencer) -> Result<RestoreTime, String> {
    match parse_minutes(text, MAX_OUTAGE_MINUTES) {
        Ok(0) => Ok(RestoreTime::Never),
        _ if fencer == NodeFencer::HaManager => {
            Err("never: on Proxmox VE 9 only `cias dead` and `cias remove` restore VMs".to_owned())
        }
        Ok(minutes) => Ok(RestoreTime::Minutes(minutes)),
        Err(_) if text.eq_ignore_ascii_case(WITH_REMOVAL) => Ok(RestoreTime::Auto),
        Err(wanted) => Err(format!("auto, {wanted}")),
    }
}
