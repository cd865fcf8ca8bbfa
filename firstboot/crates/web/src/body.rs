//! Turns a handler's response into one that hyper can send, and streams files.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::StatusCode;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{HeaderValue, X_CONTENT_TYPE_OPTIONS};
use tokio::task::JoinHandle;

use crate::activity::AnswerInProgress;
use crate::response::{Content, ProgressCallback, Response};

/// A download holds about this much of its file in memory.
const FILE_CHUNK_BYTES: usize = 256 << 10;

/// A response whose length is known.
pub(crate) struct PreparedResponse {
    response: Response,
    /// The part of the content that is sent.
    part: Range<u64>,
    content_length: u64,
}

impl PreparedResponse {
    /// Applies the request's `Range` header if the response is a file. This may block.
    pub(crate) fn new(response: Response, range_header: Option<&str>) -> Self {
        let file = match &response.content {
            Content::Bytes(bytes) => {
                let length = bytes.len() as u64;
                return Self::whole(response, length);
            }
            Content::File(file, _) => file,
        };
        let length = match file.metadata() {
            Ok(metadata) => metadata.len(),
            Err(error) => {
                log::warn!("cannot get the length of a file to serve: {error}");
                return Self::error(StatusCode::INTERNAL_SERVER_ERROR);
            }
        };

        let response = response.with_header("Accept-Ranges", "bytes");
        // A list of ranges and an invalid header select the whole file, as RFC 9110 allows.
        match range_header.and_then(|header| parse_range(header, length)) {
            None => Self::whole(response, length),
            Some(part) if !part.is_empty() => {
                let range = format!("bytes {}-{}/{length}", part.start, part.end - 1);
                let response = response
                    .with_status(StatusCode::PARTIAL_CONTENT)
                    .with_header("Content-Range", &range);
                Self {
                    response,
                    part,
                    content_length: length,
                }
            }
            // The range lies beyond the end of the file.
            Some(_) => {
                let response = Response::empty(StatusCode::RANGE_NOT_SATISFIABLE)
                    .with_header("Content-Range", &format!("bytes */{length}"));
                Self::whole(response, 0)
            }
        }
    }

    /// An error of the server's own, after which it closes the connection.
    pub(crate) fn error(status: StatusCode) -> Self {
        Self::new(
            Response::error(status).with_header("Connection", "close"),
            None,
        )
    }

    fn whole(response: Response, content_length: u64) -> Self {
        Self {
            response,
            part: 0..content_length,
            content_length,
        }
    }

    pub(crate) fn into_hyper(self, answer: AnswerInProgress) -> hyper::Response<ResponseBody> {
        let bytes_left = self.part.end - self.part.start;
        let source = match self.response.content {
            Content::Bytes(bytes) => BodySource::Bytes(bytes),
            Content::File(file, on_progress) => BodySource::File(FileReader {
                file,
                on_progress,
                unread: self.part,
                file_length: self.content_length,
            }),
        };

        let mut response = hyper::Response::new(ResponseBody {
            source,
            bytes_left,
            _answer: answer,
        });
        *response.status_mut() = self.response.status;
        *response.headers_mut() = self.response.headers;
        response
            .headers_mut()
            .insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        response
    }
}

/// Parses `bytes=FIRST-LAST`, `bytes=FIRST-` or `bytes=-COUNT`.
fn parse_range(header: &str, length: u64) -> Option<Range<u64>> {
    match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", count) => Some(length.saturating_sub(count.parse().ok()?)..length),
        (first, "") => Some(first.parse().ok()?..length),
        (first, last) => {
            let last: u64 = last.parse().ok()?;
            Some(first.parse().ok()?..length.min(last.saturating_add(1)))
        }
    }
}

struct FileReader {
    file: File,
    on_progress: ProgressCallback,
    unread: Range<u64>,
    file_length: u64,
}

impl FileReader {
    /// Reads the next chunk, and reports the progress. Both may block.
    fn read_chunk(&mut self) -> io::Result<Bytes> {
        let unread_bytes = usize::try_from(self.unread.end - self.unread.start);
        let mut chunk = vec![0; unread_bytes.unwrap_or(usize::MAX).min(FILE_CHUNK_BYTES)];
        self.file.read_exact_at(&mut chunk, self.unread.start)?;

        self.unread.start += chunk.len() as u64;
        (self.on_progress)(self.unread.start, self.file_length);
        Ok(chunk.into())
    }
}

enum BodySource {
    Bytes(Bytes),
    File(FileReader),
    /// The reader is away on a thread of the pool, so that a slow disk holds up no other client.
    Reading(JoinHandle<(FileReader, io::Result<Bytes>)>),
    Finished,
}

pub(crate) struct ResponseBody {
    source: BodySource,
    bytes_left: u64,
    _answer: AnswerInProgress,
}

impl ResponseBody {
    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        loop {
            if let BodySource::Reading(task) = &mut self.source {
                let (reader, chunk) = ready!(Pin::new(task).poll(context))?;
                self.source = BodySource::File(reader);
                return Poll::Ready(chunk);
            }

            match std::mem::replace(&mut self.source, BodySource::Finished) {
                BodySource::Bytes(bytes) => return Poll::Ready(Ok(bytes)),
                BodySource::File(mut reader) => {
                    self.source = BodySource::Reading(tokio::task::spawn_blocking(move || {
                        let chunk = reader.read_chunk();
                        (reader, chunk)
                    }));
                }
                BodySource::Reading(_) | BodySource::Finished => {
                    return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
                }
            }
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.is_end_stream() {
            return Poll::Ready(None);
        }

        let chunk = ready!(self.poll_chunk(context))
            .inspect_err(|error| log::warn!("cannot read a file that is being served: {error}"))?;
        self.bytes_left -= chunk.len() as u64;
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.bytes_left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes_left)
    }
}
