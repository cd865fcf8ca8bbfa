//! The types of this crate's stored JSON files.

use cias_host::testing::{JsonFormat, json_format};

use crate::MailRateLimiter;
use crate::held::HeldEvent;
use crate::queue::QueuedMessage;

pub const JSON_FORMATS: &[JsonFormat] = &[
    json_format::<HeldEvent>("/var/lib/cias/notify/*-held.json"),
    json_format::<QueuedMessage>("/var/lib/cias/notify/*-mail.json"),
    json_format::<MailRateLimiter>("/var/lib/cias/notify/told.json"),
];
