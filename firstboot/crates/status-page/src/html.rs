//! The snapshot as HTML: an overview with short lists, and a page for each full list.

mod lists;

use std::cmp::Reverse;

use anyhow::Result;
use cias_web::Fields;
use cias_web::layout::{Asset, PageTemplates};
use minijinja::context;
use minijinja::value::Serde;
use serde::Serialize;

use self::lists::{DiskList, GuestList, Totals};
use crate::format;
use crate::snapshot::{Level, Node, NodeUpdates, Snapshot};

const TEMPLATES: [(&str, &str); 9] = [
    ("parts.html", include_str!("../templates/parts.html")),
    ("page.html", include_str!("../templates/page.html")),
    ("summary.html", include_str!("../templates/summary.html")),
    ("verdict.html", include_str!("../templates/verdict.html")),
    ("nodes.html", include_str!("../templates/nodes.html")),
    ("election.html", include_str!("../templates/election.html")),
    ("storage.html", include_str!("../templates/storage.html")),
    ("guests.html", include_str!("../templates/guests.html")),
    ("events.html", include_str!("../templates/events.html")),
];

/// How long the lists of the overview are.
const OVERVIEW_NODES: usize = 12;
const OVERVIEW_DISKS: usize = 5;
const OVERVIEW_GUESTS: usize = 10;
const OVERVIEW_EVENTS: usize = 6;

/// How many guests or disks their own page shows at once.
const ROWS_PER_PAGE: usize = 100;

/// Above this, the doctor warns of a disk, too.
const FULL_DISK_PERCENT: u64 = 90;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Page {
    Overview,
    Nodes,
    Storage,
    Guests,
    Events,
}

impl Page {
    pub(crate) fn at(path: &str) -> Option<Self> {
        Some(match path {
            "/" => Self::Overview,
            "/nodes" => Self::Nodes,
            "/storage" => Self::Storage,
            "/guests" => Self::Guests,
            "/events" => Self::Events,
            _ => return None,
        })
    }

    /// How many rows this page shows of a list, whose own page is `own_page`.
    fn row_limit(self, own_page: Self, in_overview: usize, on_own_page: usize) -> usize {
        if self == own_page {
            on_own_page
        } else if self == Self::Overview {
            in_overview
        } else {
            0
        }
    }
}

/// The files that only the status page has.
pub(crate) fn asset(path: &str) -> Option<Asset> {
    let (content_type, body) = match path {
        "/assets/status.css" => (
            "text/css; charset=utf-8",
            include_str!("../assets/status.css"),
        ),
        "/assets/refresh.js" => (
            "text/javascript; charset=utf-8",
            include_str!("../assets/refresh.js"),
        ),
        _ => return None,
    };

    Some(Asset { content_type, body })
}

pub(crate) struct HtmlRenderer {
    templates: PageTemplates,
}

impl HtmlRenderer {
    pub(crate) fn new() -> Result<Self> {
        let mut templates = PageTemplates::new(&TEMPLATES)?;

        let environment = templates.environment_mut();
        environment.add_filter("bytes", format::bytes);
        environment.add_filter("duration", format::duration);
        environment.add_filter("offset", format::offset);
        environment.add_filter("thousands", format::thousands);
        environment.add_filter("utc_time", format::utc_time);
        environment.add_filter("count_of", format::count_of);
        environment.add_filter("age", |time: u64, now: u64| {
            format::duration(now.saturating_sub(time))
        });
        environment.add_filter("in_words", |updates: Serde<NodeUpdates>| {
            updates.0.to_string()
        });
        environment.add_function("used_percent", format::used_percent);
        environment.add_function("usage_level", usage_level);
        Ok(Self { templates })
    }

    pub(crate) fn render(&self, page: Page, snapshot: &Snapshot, query: &Fields) -> Result<String> {
        let node_limit = page.row_limit(Page::Nodes, OVERVIEW_NODES, usize::MAX);
        let disk_limit = page.row_limit(Page::Storage, OVERVIEW_DISKS, ROWS_PER_PAGE);
        let guest_limit = page.row_limit(Page::Guests, OVERVIEW_GUESTS, ROWS_PER_PAGE);
        let event_limit = page.row_limit(Page::Events, OVERVIEW_EVENTS, usize::MAX);

        let values = context! {
            page => Serde(&page),
            now => snapshot.time,
            cluster => Serde(&snapshot.cluster),
            served_by => Serde(&snapshot.served_by),
            is_verdict_only => snapshot.is_verdict_only,
            health => Serde(&snapshot.health),
            promises => Serde(&snapshot.promises),
            findings => Serde(&snapshot.findings),
            election => Serde(&snapshot.election),
            storage => Serde(&snapshot.storage),
            ceph => Serde(&snapshot.ceph),
            links => Serde(&snapshot.links),
            sources => Serde(&snapshot.sources),
            totals => Serde(Totals::of(snapshot)),
            nodes => Serde(&snapshot.nodes),
            without_room => Serde(lists::guests_without_room(snapshot)),
            node_rows => Serde(node_rows(&snapshot.nodes, node_limit)),
            disks => Serde(DiskList::of(snapshot, query, disk_limit)),
            guests => Serde(GuestList::of(snapshot, query, guest_limit)),
            events => Serde(&snapshot.events[..snapshot.events.len().min(event_limit)]),
            event_count => snapshot.events.len(),
        };
        self.templates.render("page.html", values)
    }
}

/// The level of a bar that shows the used share of a disk.
fn usage_level(percent: u64) -> &'static str {
    if percent > FULL_DISK_PERCENT {
        "warning"
    } else {
        "busy"
    }
}

/// The indexes of all nodes if they fit, and else of the Master and those that are not simply
/// online.
fn node_rows(nodes: &[Node], limit: usize) -> Vec<usize> {
    let mut rows: Vec<usize> = (0..nodes.len()).collect();
    if rows.len() > limit {
        rows.retain(|index| nodes[*index].level != Level::Ok || nodes[*index].is_master);
        rows.sort_by_key(|index| Reverse(nodes[*index].level));
        rows.truncate(limit);
    }
    rows
}

#[cfg(test)]
mod tests {
    use cias_web::{Method, Request};

    use super::*;
    use crate::snapshot::{
        Disk, DiskState, Event, EventStep, Finding, Link, Setup, SetupStep, Storage,
    };
    use crate::testing::{event, healthy_cluster};

    const PATHS: [&str; 5] = ["/", "/nodes", "/storage", "/guests", "/events"];

    fn render(snapshot: &Snapshot, target: &str) -> String {
        let request = Request::new(Method::GET, target, ([127, 0, 0, 1], 1).into()).unwrap();
        let page = Page::at(request.path()).unwrap();
        let renderer = HtmlRenderer::new().unwrap();
        renderer.render(page, snapshot, &request.query()).unwrap()
    }

    #[test]
    fn every_page_works_before_there_are_any_data() {
        let snapshot = crate::assemble::Inputs::default().into_snapshot(0);

        for path in PATHS {
            assert!(render(&snapshot, path).contains("Waiting for the first data"));
        }
    }

    #[test]
    fn findings_precede_the_promises_and_a_node_shows_its_load_and_the_room_for_its_guests() {
        let mut snapshot = crate::testing::example_snapshot();
        snapshot.guests[0].failover.has_room = Some(false);
        snapshot.guests[1].failover.has_room = Some(true);

        let html = render(&snapshot, "/");

        assert!(html.find("id=\"findings\"").unwrap() < html.find("id=\"promises\"").unwrap());
        let row = |name: &str| {
            let (_, rest) = html.split_once(&format!("<tr id=\"node-{name}\"")).unwrap();
            rest.split_once("</tr>").unwrap().0
        };
        for part in ["none for 1 guest", ">25 %<", "of 32.0 GiB", ">7 %<"] {
            assert!(row("pve-1-240").contains(part), "{part}");
        }
        assert!(row("pve-1-241").contains(">yes<"));
        assert!(!row("pve-1-242").contains("class=\"room\""));
    }

    #[test]
    fn a_command_in_a_message_is_shown_as_code() {
        for (message, wanted) in [
            (
                "run `a <b>` or `c`",
                "run <code>a &lt;b&gt;</code> or <code>c</code>",
            ),
            ("a stray ` <b>", "a stray ` &lt;b&gt;"),
        ] {
            let mut snapshot = crate::testing::example_snapshot();
            snapshot.findings[0].message = message.to_owned();

            let html = render(&snapshot, "/");

            assert!(html.contains(wanted), "{html}");
        }
    }

    #[test]
    fn a_command_in_a_tooltip_has_no_backticks() {
        let mut snapshot = crate::testing::example_snapshot();
        snapshot.promises[0].notes = vec!["first".to_owned(), "run `a \"b\"`".to_owned()];
        snapshot.nodes[0].updates.as_mut().unwrap().unknown_reason = Some("`c` fails".to_owned());

        let html = render(&snapshot, "/");

        assert!(html.contains(r#"title="first; run &#x27;a &quot;b&quot;&#x27;""#));
        assert!(html.contains(r#"title="&#x27;c&#x27; fails""#));
    }

    #[test]
    fn names_and_messages_stay_text() {
        let markup = || "\"'><img src=x>".to_owned();
        let mut snapshot = healthy_cluster(20, 2).into_snapshot(0);
        snapshot.cluster = markup();
        snapshot.storage = Some(Storage::default());
        snapshot.guests[0].name = markup();
        snapshot.guests[0].last_backup = Some(5);
        snapshot.nodes[0].name = markup();
        snapshot.nodes[0].setup = Some(Setup {
            stage: markup(),
            step: Some(SetupStep {
                number: 1,
                count: 2,
                name: markup(),
            }),
            reason: Some(markup()),
            has_failed: false,
        });
        snapshot.nodes[0].disks.push(Disk {
            mount_point: markup(),
            state: DiskState::Mounted,
            size_bytes: 2,
            free_bytes: 1,
        });
        snapshot.findings.push(Finding {
            id: Some(markup()),
            level: Level::Error,
            kind: markup(),
            node: markup(),
            message: markup(),
            command: Some(markup()),
        });
        snapshot.links.push(Link {
            label: markup(),
            url: markup(),
        });
        snapshot.events.push(Event {
            details: vec![markup()],
            steps: vec![EventStep {
                time_ms: 1,
                text: markup(),
            }],
            ..event(&markup(), 1)
        });

        for path in PATHS {
            let html = render(&snapshot, &format!("{path}?search=%22%3E%3Cimg+src=x%3E"));
            assert!(html.contains("&gt;&lt;img src=x&gt;"), "{path}");
            assert!(!html.contains("<img src=x"), "{path}");
        }
    }

    #[test]
    fn a_large_cluster_has_a_short_overview_that_begins_with_what_needs_attention() {
        let mut inputs = healthy_cluster(128, 5000);
        inputs.election.as_mut().unwrap().value.nodes[127].is_reachable = false;
        let snapshot = inputs.into_snapshot(0);

        let overview = render(&snapshot, "/");

        assert!(overview.len() < 60_000, "{}", overview.len());
        assert!(overview.contains("id=\"node-node-127\"") && overview.contains("id=\"guest-227\""));
        assert!(!overview.contains("id=\"node-node-126\""));
        assert_eq!(
            render(&snapshot, "/nodes")
                .matches("<tr id=\"node-")
                .count(),
            128
        );
    }

    #[test]
    fn guests_are_searched_filtered_and_paged() {
        let snapshot = healthy_cluster(2, 250).into_snapshot(0);
        let rows = |target| render(&snapshot, target).matches("<tr id=\"guest-").count();

        assert_eq!(rows("/guests"), 100);
        assert_eq!(rows("/guests?page=3"), 50);
        assert_eq!(rows("/guests?page=18446744073709551615"), 50);
        assert_eq!(rows("/guests?page=x"), 100);
        assert_eq!(rows("/guests?search=GUEST-12"), 10);
        assert_eq!(rows("/guests?node=node-1&page=2"), 25);
        assert_eq!(rows("/guests?state=stopped"), 0);
    }
}
