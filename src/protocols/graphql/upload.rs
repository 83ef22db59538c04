//! Reads the start of a GraphQL upload, so that one without a key need not fit in memory.

use axum::body::Body;
use bytes::Bytes;
use http::HeaderMap;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};

use super::operations;
use crate::admission::Reservation;
use crate::net::body::peek;
use crate::problem::Problem;

/// How much of an upload is searched for the end of its first part.
const SEARCHED_BYTES_MAX: usize = 64 << 10;

/// The longest first line of a multipart form: two dashes, the boundary and a line break.
const FIRST_LINE_MAX: usize = 74;

/// Returns a form that has only the upload's `operations` part, if that comes first as the
/// specification requires. Also returns the unchanged body.
///
/// # Errors
///
/// If the body fails, or the memory budget is exhausted.
pub(crate) async fn leading_operations(
    headers: &HeaderMap,
    body: Body,
    reservation: Reservation,
) -> Result<(Option<Bytes>, Body), Problem> {
    if headers.contains_key(CONTENT_ENCODING) {
        return Ok((None, body));
    }
    let mut searched = 0;
    let find_end = |start: &[u8]| {
        let start = &start[..start.len().min(SEARCHED_BYTES_MAX)];
        second_delimiter_end(start, std::mem::replace(&mut searched, start.len()))
    };
    let (start, body) = peek::read(body, SEARCHED_BYTES_MAX as u64, reservation, find_end).await?;
    let content_type = headers.get(CONTENT_TYPE).map(|it| it.as_bytes());
    let form = start.map(|start| Bytes::from([&start[..], b"--"].concat()));
    let form = form.filter(|form| operations(content_type, form).is_some());
    Ok((form, body))
}

/// Where the delimiter after the first part ends. It does not end in the first `searched` bytes.
fn second_delimiter_end(form: &[u8], searched: usize) -> Option<usize> {
    let line = form.windows(2).take(FIRST_LINE_MAX).position(|it| it == b"\r\n")?;
    let delimiter = [b"\r\n", &form[..line]].concat();
    let from = searched.saturating_sub(delimiter.len());
    let at = form[from..].windows(delimiter.len()).position(|it| it == delimiter)?;
    Some(from + at + delimiter.len())
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use http_body_util::BodyExt;

    use super::*;
    use crate::admission::BodyMemory;

    #[tokio::test]
    async fn first_part_is_found_however_the_body_is_split() {
        let part =
            |name| format!("\r\ncontent-disposition: form-data; name={name}\r\n\r\n{{}}\r\n--b");
        let media_type = "multipart/form-data; boundary=b".parse().unwrap();
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, media_type)]);
        for (first, second) in [("operations", "map"), ("map", "operations")] {
            let form = format!("--b{}{}--", part(first), part(second));
            for size in 1..=form.len() {
                let frames = form.as_bytes().chunks(size).map(Bytes::copy_from_slice);
                let frames: Vec<_> = frames.map(Ok::<_, std::io::Error>).collect();
                let body = Body::from_stream(stream::iter(frames));
                let memory = BodyMemory::new(BodyMemory::DEFAULT).for_new_work();
                let (found, body) = leading_operations(&headers, body, memory).await.unwrap();
                let expected = (first == "operations").then(|| format!("--b{}--", part(first)));
                assert_eq!(found, expected.map(Bytes::from), "{size}");
                assert_eq!(body.collect().await.unwrap().to_bytes(), form);
            }
        }
    }
}
