//! Saving a form, once its user has accepted the warnings about the change.

use anyhow::Result;
use cias_gateway::change::{self, ChangeOutcome};
use cias_web::{Response, StatusCode};
use minijinja::value::Serde;
use minijinja::{Value, context};

use crate::form::{FormInputs, RejectedForm};
use crate::review::Review;
use crate::visit::{PostedFields, Visit};

/// Why a form comes back. The default is for a form that has not been sent.
#[derive(Default)]
pub(super) struct Feedback {
    status: StatusCode,
    failure: Option<String>,
    review: Review,
}

/// Activates what `edit` makes of the newest `router.toml`.
pub(super) fn save(
    visit: &Visit,
    action: &str,
    posted: &PostedFields,
    edit: impl FnOnce(&str) -> Result<String>,
) -> Result<ChangeOutcome, Feedback> {
    let mut review = Review::default();
    let note = visit.version_note(action);
    let result = change::edit(&visit.server.system(), &note, |text| {
        let edited = edit(text)?;
        review = Review::of(visit, text, &edited)?;
        if !review.warnings.is_empty() && posted.get("accepted") != Some(&review.fingerprint) {
            return Err(RejectedForm::Unconfirmed.into());
        }
        Ok(edited)
    });

    result.map_err(|error| {
        let (failure, status) = match error.downcast_ref() {
            Some(RejectedForm::Invalid) => (None, StatusCode::UNPROCESSABLE_ENTITY),
            Some(RejectedForm::Conflict | RejectedForm::Unconfirmed) => {
                (None, StatusCode::CONFLICT)
            }
            None => {
                let (message, status) = visit.report_failure(action, &error);
                (Some(message), status)
            }
        };
        Feedback {
            status,
            failure,
            review,
        }
    })
}

/// Renders a form. `values` are its heading and its links.
pub(super) fn render(
    visit: &Visit,
    inputs: &FormInputs,
    feedback: &Feedback,
    values: Value,
) -> Result<Response> {
    let values = context! {
        form => Serde(&inputs),
        invalid_fields => Serde(inputs.invalid_fields()),
        failure => Serde(&feedback.failure),
        review => Serde(&feedback.review),
        ..values
    };
    Ok(visit
        .render("form.html", values)?
        .with_status(feedback.status))
}
