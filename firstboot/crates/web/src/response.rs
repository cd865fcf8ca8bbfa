//! A response, as a handler makes it.

use std::fs::File;

use bytes::Bytes;
use hyper::header::{HeaderName, HeaderValue, SET_COOKIE};
use hyper::{HeaderMap, StatusCode};

/// Gets the position that a download has reached, and the length of the file.
pub(crate) type ProgressCallback = Box<dyn FnMut(u64, u64) + Send>;

pub(crate) enum Content {
    Bytes(Bytes),
    File(File, ProgressCallback),
}

#[must_use]
pub struct Response {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) content: Content,
}

impl Response {
    pub fn empty(status: StatusCode) -> Self {
        Self {
            status,
            headers: HeaderMap::new(),
            content: Content::Bytes(Bytes::new()),
        }
    }

    /// Clones of one [`Bytes`] share their memory, however many clients are reading them.
    pub fn bytes(content_type: &str, body: impl Into<Bytes>) -> Self {
        Self::with_content(content_type, Content::Bytes(body.into()))
    }

    pub fn html(body: impl Into<Bytes>) -> Self {
        Self::bytes("text/html; charset=utf-8", body)
    }

    pub fn text(body: impl Into<Bytes>) -> Self {
        Self::bytes("text/plain; charset=utf-8", body)
    }

    pub fn json(body: impl Into<Bytes>) -> Self {
        Self::bytes("application/json", body)
    }

    /// A response whose text is its status, such as `404 Not Found`.
    pub fn error(status: StatusCode) -> Self {
        Self::text(format!("{status}\n")).with_status(status)
    }

    /// Sends the browser to `location` with a `GET`, as is usual after a form.
    pub fn redirect(location: &str) -> Self {
        Self::empty(StatusCode::SEE_OTHER).with_header("Location", location)
    }

    /// Streams a file, or the range of it that the client asks for.
    pub fn file(file: File) -> Self {
        Self::file_with_progress(file, |_, _| ())
    }

    /// Like [`Self::file`]. `on_progress` gets the position reached and the file's length.
    pub fn file_with_progress(
        file: File,
        on_progress: impl FnMut(u64, u64) + Send + 'static,
    ) -> Self {
        let content = Content::File(file, Box::new(on_progress));
        Self::with_content("application/octet-stream", content)
    }

    fn with_content(content_type: &str, content: Content) -> Self {
        let response = Self {
            content,
            ..Self::empty(StatusCode::OK)
        };
        response.with_header("Content-Type", content_type)
    }

    pub fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Sets a header, or adds it if it is `Set-Cookie`. A name or value that HTTP does not allow,
    /// such as one with a line break, turns the response into an error.
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        let (Ok(header), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value))
        else {
            // The value may be a session's cookie, so it stays out of the log.
            log::warn!("a response has an invalid header {name:?}");
            return Self::error(StatusCode::INTERNAL_SERVER_ERROR);
        };

        if header == SET_COOKIE {
            self.headers.append(header, value);
        } else {
            self.headers.insert(header, value);
        }
        self
    }

    pub fn status(&self) -> StatusCode {
        self.status
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        std::str::from_utf8(self.headers.get(name)?.as_bytes()).ok()
    }

    /// The body, unless it is a file.
    pub fn body(&self) -> Option<&Bytes> {
        match &self.content {
            Content::Bytes(bytes) => Some(bytes),
            Content::File(..) => None,
        }
    }
}
