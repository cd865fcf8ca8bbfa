//! Answers the page's requests from a cached snapshot. No request changes anything in the cluster.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_host::{clock, files, logging};
use cias_web::layout::{self, SECURITY_HEADERS};
use cias_web::{Bytes, Request, Response, StatusCode};

use crate::access::{AccessList, Credential};
use crate::assemble::Inputs;
use crate::html::{self, HtmlRenderer, Page};
use crate::metrics::{METRICS_CONTENT_TYPE, Metrics, VerdictMetrics};
use crate::peers::{NODE_REPORT_PATH, NodeReport, PeerPoller, TIMELINE_PATH, VIEWED_QUERY};
use crate::readings::VIEWED_MARKER;
use crate::snapshot::Snapshot;

/// However many clients ask, a snapshot is made at most this often.
const SNAPSHOT_LIFETIME: Duration = Duration::from_secs(1);

/// How often the collector is told that somebody still watches.
const VIEWED_MARKER_INTERVAL: Duration = Duration::from_secs(5);

/// A snapshot with its large responses, which all clients share.
struct CachedSnapshot {
    made_at: Instant,
    snapshot: Snapshot,
    json: OnceLock<Bytes>,
    metrics: OnceLock<Bytes>,
}

impl CachedSnapshot {
    fn json(&self) -> Result<Bytes> {
        if let Some(json) = self.json.get() {
            return Ok(json.clone());
        }
        let json = serde_json::to_vec(&self.snapshot)?;
        Ok(self.json.get_or_init(|| json.into()).clone())
    }

    fn metrics(&self) -> Bytes {
        let render = || Metrics(&self.snapshot).to_string().into();
        self.metrics.get_or_init(render).clone()
    }
}

pub(crate) struct Routes {
    root: Sysroot,
    poller: Arc<PeerPoller>,
    renderer: HtmlRenderer,
    cache: Mutex<Option<Arc<CachedSnapshot>>>,
    marked_viewed_at: Mutex<Option<Instant>>,
}

impl Routes {
    pub(crate) fn new(root: Sysroot, poller: Arc<PeerPoller>) -> Result<Self> {
        Ok(Self {
            root,
            poller,
            renderer: HtmlRenderer::new()?,
            cache: Mutex::default(),
            marked_viewed_at: Mutex::default(),
        })
    }

    pub(crate) fn respond(&self, request: &Request, access: &AccessList) -> Response {
        let credential = access.credential_of(request);
        let mut response = self.route(request, credential).unwrap_or_else(|error| {
            logging::record_error(&format!("{}: {error:#}", request.path()));
            Response::error(StatusCode::INTERNAL_SERVER_ERROR)
        });

        if let Some(cookie) = access.cookie_for(request) {
            response = response.with_header("set-cookie", &cookie);
        }
        for (name, value) in SECURITY_HEADERS {
            response = response.with_header(name, value);
        }
        response
    }

    fn route(&self, request: &Request, credential: Credential) -> Result<Response> {
        if !request.is_get_or_head() {
            let response = Response::error(StatusCode::METHOD_NOT_ALLOWED);
            return Ok(response.with_header("allow", "GET, HEAD"));
        }

        let path = request.path();
        if let Some(asset) = layout::asset(path).or_else(|| html::asset(path)) {
            return Ok(Response::bytes(asset.content_type, asset.body));
        }
        let has_token = credential == Credential::Valid;
        if let Some(page) = Page::at(path) {
            let snapshot = &self.snapshot_for_viewer().snapshot;
            let query = request.query();
            let html = if has_token {
                self.renderer.render(page, snapshot, &query)?
            } else {
                let verdict = snapshot.verdict_only();
                self.renderer.render(Page::Overview, &verdict, &query)?
            };
            return Ok(Response::html(html));
        }
        // A program would not notice that it gets less than before, and its alerts would fall silent.
        if credential == Credential::Wrong {
            return Ok(token_refusal());
        }

        Ok(match path {
            "/status.json" if has_token => Response::json(self.snapshot_for_viewer().json()?),
            "/status.json" => {
                let verdict = self.snapshot_for_viewer().snapshot.verdict_only();
                Response::json(serde_json::to_vec(&verdict)?)
            }
            "/metrics" if has_token => {
                Response::bytes(METRICS_CONTENT_TYPE, self.snapshot().metrics())
            }
            "/metrics" => {
                let metrics = VerdictMetrics(&self.snapshot().snapshot).to_string();
                Response::bytes(METRICS_CONTENT_TYPE, metrics)
            }
            NODE_REPORT_PATH | TIMELINE_PATH
                if !has_token && !self.poller.is_node_without_token(request.peer().ip()) =>
            {
                token_refusal()
            }
            NODE_REPORT_PATH => {
                if request.raw_query() == VIEWED_QUERY {
                    self.mark_viewed();
                }
                Response::json(serde_json::to_vec(&NodeReport::of_this_node(&self.root))?)
            }
            TIMELINE_PATH => Response::json(serde_json::to_vec(&self.poller.timeline())?),
            _ => Response::error(StatusCode::NOT_FOUND),
        })
    }

    fn snapshot_for_viewer(&self) -> Arc<CachedSnapshot> {
        self.mark_viewed();
        self.poller.note_viewer();
        self.snapshot()
    }

    fn snapshot(&self) -> Arc<CachedSnapshot> {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        // The old snapshot is freed before the new one is made.
        cache.take_if(|cached| cached.made_at.elapsed() >= SNAPSHOT_LIFETIME);

        let cached = cache.get_or_insert_with(|| {
            let inputs = Inputs::read(&self.root, self.poller.reports());
            Arc::new(CachedSnapshot {
                snapshot: inputs.into_snapshot(clock::unix_now()),
                made_at: Instant::now(),
                json: OnceLock::new(),
                metrics: OnceLock::new(),
            })
        });
        Arc::clone(cached)
    }

    /// Tells the collector that somebody watches, so that the Master's lists the backups more often.
    fn mark_viewed(&self) {
        let mut marked_at = self
            .marked_viewed_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if marked_at.is_some_and(|at| at.elapsed() < VIEWED_MARKER_INTERVAL) {
            return;
        }

        *marked_at = Some(Instant::now());
        if let Err(error) = files::overwrite(&self.root.path(VIEWED_MARKER), 0, b"\n") {
            logging::record_warning(&format!("{error:#}"));
        }
    }
}

fn token_refusal() -> Response {
    let text =
        "401 Unauthorized: give the token of the link that `cias status` prints on a node.\n";
    let response = Response::text(text).with_status(StatusCode::UNAUTHORIZED);
    response.with_header("www-authenticate", "Bearer")
}

#[cfg(test)]
mod tests;
