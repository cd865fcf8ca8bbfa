use GatewayPresence::{Missing, Present};

use super::*;

const GATEWAY: &str = "0 2 * * 1           root vzdump 100 --quiet 1 --mode snapshot --compress 0 --storage mfs-backup --mailto admin@example.com\n";
const GUESTS: &str = "0 2 * * 7           root vzdump --quiet 1 --mode snapshot --compress gzip --all 1 --exclude 100 --storage a_mfs --mailto admin@example.com\n";

/// `backup.guests`, the mail address, and what VM 100 is.
type SiteKeys = (&'static str, &'static str, GatewayPresence);

const USUAL: SiteKeys = ("0 2 * * 7", "admin@example.com", Missing);
const WITH_VM: SiteKeys = (USUAL.0, USUAL.1, Present);
const NO_GATEWAY: SiteKeys = (USUAL.0, USUAL.1, GatewayPresence::None);
const NEW_DEFAULT: SiteKeys = ("0 4 * * 7", USUAL.1, Missing);
const LATER: SiteKeys = ("0 6 * * 7", USUAL.1, Missing);
const NEW_MAIL: SiteKeys = (USUAL.0, "ops@example.com", Missing);

fn with_settings<T>(
    (time, mail, gateway): SiteKeys,
    work: impl FnOnce(&ScheduleSettings) -> T,
) -> T {
    let backup = BackupConfig {
        guests: time.into(),
        gateway: "0 2 * * 1".into(),
        ..BackupConfig::default()
    };
    work(&ScheduleSettings {
        backup: &backup,
        mail,
        gateway,
        storages: BackupStorages::SHARED,
        default_retention: DefaultRetention::default(),
    })
}

/// The file after a change from `old`, or from a release without a record, to `new`.
fn updated(text: &str, old: Option<SiteKeys>, new: SiteKeys) -> String {
    with_settings(new, |settings| {
        let mut table = Crontab::parse(Some(text));
        let applied = match old {
            Some(old) => with_settings(old, wanted_lines),
            None => migrations::applied_lines(&table, settings),
        };
        table.update(&applied, settings);
        let result = table.text();

        // The power may fail before the record is written, or after.
        for record in [applied, wanted_lines(settings)] {
            table.update(&record, settings);
            assert_eq!(table.text(), result);
        }
        result
    })
}

#[test]
fn an_edit_or_a_deletion_stays() {
    for text in [
        String::new(),
        format!("#{GUESTS}"),
        GUESTS.replace("a_mfs", "nas"),
        GUESTS.replace("gzip", "lzo").replace("0 2", "0 3"),
        GUESTS.replace("100", "100,205"),
        GUESTS.replace(" --mailto admin@example.com", ""),
        GUESTS.replace("--quiet 1 --mode snapshot", "-mode=snapshot  --quiet"),
    ] {
        assert_eq!(updated(&text, Some(WITH_VM), WITH_VM), text);
    }
}

#[test]
fn a_changed_key_sets_only_its_own_option() {
    let edited = GUESTS
        .replace("gzip", "lzo --exclude-path /a --exclude-path /b")
        .replace("100", "100,205")
        .replace("0 2", "0 3");
    for (new, from, to) in [
        (LATER, "0 3", "0 6"),
        (NEW_MAIL, "admin", "ops"),
        (NO_GATEWAY, "100,205", "205"),
    ] {
        assert_eq!(updated(&edited, Some(USUAL), new), edited.replace(from, to));
    }
}

#[test]
fn only_a_new_schedule_brings_a_deleted_job_back() {
    assert_eq!(updated("", Some(USUAL), NEW_MAIL), "");
    assert_eq!(
        updated("# mine", Some(USUAL), LATER),
        format!("# mine\n{}", GUESTS.replace("0 2", "0 6"))
    );
}

#[test]
fn lines_of_an_earlier_release_get_the_address_and_second_jobs_stay() {
    let both = format!("{GATEWAY}{GUESTS}");
    let earlier = both.replace(" --mailto admin@example.com", "");
    let own = earlier.replace("0 2", "0 5");
    assert_eq!(
        updated(&format!("{own}{earlier}"), None, WITH_VM),
        format!("{own}{both}")
    );
    assert_eq!(updated(&earlier, None, USUAL), GUESTS);

    let edited = both.replace("0 2", "0 5");
    assert_eq!(updated(&edited, None, WITH_VM), edited);
}

#[test]
fn the_gateways_job_comes_and_goes_with_the_gateway() {
    let others = format!("0 2 * * 4 root vzdump 100 --storage mfs-backup\n{GUESTS}");
    assert_eq!(
        updated(GUESTS, Some(USUAL), WITH_VM),
        format!("{GUESTS}{GATEWAY}")
    );
    assert_eq!(
        updated(&format!("{others}{GATEWAY}"), Some(WITH_VM), USUAL),
        others
    );
}

#[test]
fn without_a_gateway_vm_100_is_backed_up_like_any_guest() {
    let all = GUESTS.replace(" --exclude 100", "");
    let released = format!("{GATEWAY}{GUESTS}");
    assert_eq!(updated(&released, None, NO_GATEWAY), all);
    assert_eq!(updated(&released, Some(WITH_VM), NO_GATEWAY), all);
    assert!(updated(&all, Some(NO_GATEWAY), USUAL).contains(" --exclude 100"));

    // A Master of release 0.1.0 adds its own lines to the new one.
    let mixed = format!("{all}{released}");
    assert_eq!(updated(&mixed, Some(NO_GATEWAY), NO_GATEWAY), all);
}

#[test]
fn a_persons_job_for_other_guests_is_not_ours() {
    for other in [
        "0 2 * * 1 root vzdump 100 101 --storage mfs-backup\n",
        "0 2 * * 1 root vzdump 100,101 --quiet 1 --storage mfs-backup\n",
        "0 2 * * 1 root vzdump 100 --quiet 1 --mode snapshot --compress 0 --storage local\n",
        "0 2 * * 7 root vzdump 101 --quiet 1 --all 1 --exclude 100 --storage a_mfs\n",
        "#0 2 * * 1 root vzdump 100 --storage mfs-backup\n",
        "@daily root vzdump 100 --storage mfs-backup\n",
        "0 2 * * 1 root vzdump 100 --storage mfs-backup; poweroff\n",
    ] {
        assert_eq!(
            updated(other, None, WITH_VM),
            format!("{other}{GATEWAY}{GUESTS}")
        );
    }
}

#[test]
fn vm_100_keeps_its_job_while_the_administrators_job_leaves_it_out() {
    let text = format!("{GATEWAY}{}", GUESTS.replace("a_mfs", "nas"));
    assert_eq!(updated(&text, Some(WITH_VM), NO_GATEWAY), text);
}

#[test]
fn the_line_follows_the_sites_storage_and_retention_there_and_back() {
    with_settings(WITH_VM, |usual| {
        let backup = BackupConfig {
            storage: Some("nas".into()),
            retention: Some("keep-last=3".into()),
            ..usual.backup.clone()
        };
        let named = ScheduleSettings {
            backup: &backup,
            ..*usual
        };
        let text = format!("{GATEWAY}{GUESTS}");
        let mut table = Crontab::parse(Some(&text));

        table.update(&wanted_lines(usual), &named);
        assert_eq!(
            table.text(),
            text.trim_end().replace("a_mfs", "nas") + " --maxfiles 3\n"
        );
        table.update(&wanted_lines(&named), usual);
        assert_eq!(table.text(), text);
    });
}

#[test]
fn the_new_default_schedule_moves_only_a_job_that_still_has_the_old_one() {
    let edited = GUESTS.replace("0 2", "0 3");
    let moved = GUESTS.replace("0 2", "0 4");
    for (text, wanted) in [(GUESTS, &*moved), (&edited, &edited), ("", "")] {
        assert_eq!(updated(text, Some(USUAL), NEW_DEFAULT), wanted);
    }
}
