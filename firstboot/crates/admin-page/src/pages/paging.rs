//! Searching a long table, and cutting it into pages.

use cias_web::encode_fields;
use serde::Serialize;

use crate::visit::Visit;

const ROWS_PER_PAGE: usize = 50;

/// Bounds the time of a search.
const MAX_SEARCH_WORDS: usize = 16;

/// The words of the parameter `q`.
pub(super) struct Search(Vec<String>);

impl Search {
    pub(super) fn of(visit: &Visit) -> Self {
        let text = visit.parameter("q").to_lowercase();
        let words = text.split_whitespace().take(MAX_SEARCH_WORDS);
        Self(words.map(str::to_owned).collect())
    }

    /// Whether `text`, which is in lower case, contains all words.
    pub(super) fn matches(&self, text: &str) -> bool {
        self.0.iter().all(|word| text.contains(word))
    }
}

#[derive(Serialize)]
pub(super) struct Paging {
    /// The position of the page's first row, from 1.
    first: usize,
    last: usize,
    total: usize,
    /// The links to other pages, each with its label. A link that leads nowhere is `None`.
    links: Vec<(&'static str, Option<String>)>,
    /// This page's own URL.
    url: String,
}

impl Paging {
    /// Cuts the page that the parameter `page` names out of `rows`.
    pub(super) fn cut<'r, T>(visit: &Visit, rows: &'r [T]) -> (Self, &'r [T]) {
        let page_count = rows.len().div_ceil(ROWS_PER_PAGE).max(1);
        let page: usize = visit.parameter("page").parse().unwrap_or(1);
        let page = page.clamp(1, page_count);
        let start = (page - 1) * ROWS_PER_PAGE;
        let end = rows.len().min(start + ROWS_PER_PAGE);

        let url_of = |page: usize| {
            let query = encode_fields(&[
                ("q", &visit.parameter("q")),
                ("show", &visit.parameter("show")),
                ("page", &page.to_string()),
            ]);
            format!("{}?{query}", visit.request.path())
        };

        let mut links = Vec::new();
        if page_count > 1 {
            for (label, target) in [
                ("First", 1),
                ("Previous", page - 1),
                ("Next", page + 1),
                ("Last", page_count),
            ] {
                let exists = target != page && (1..=page_count).contains(&target);
                links.push((label, exists.then(|| url_of(target))));
            }
        }

        let paging = Self {
            first: start + 1,
            last: end,
            total: rows.len(),
            links,
            url: url_of(page),
        };
        (paging, &rows[start..end])
    }
}
