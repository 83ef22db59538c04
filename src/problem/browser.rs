//! Shows a problem as a page to a person whose browser navigated to it, as when submitting a form.

use axum::body::Body;
use axum::response::Response;
use http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_SECURITY_POLICY, CONTENT_TYPE,
    LOCATION, UPGRADE_INSECURE_REQUESTS,
};
use http::{HeaderMap, HeaderName, HeaderValue};

use super::{Code, Executed, PAGES, read_problem_header};

const TEMPLATE: &str = include_str!("browser.html");

static FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

/// The format in which a client gets problems.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// The operation's `error_body`.
    Program,
    /// An HTML page.
    Person,
    /// The same page, for a form that Turbo has sent. Reloading does not send that form again.
    Turbo,
}

impl Audience {
    /// Recognizes a navigation by its request headers.
    ///
    /// Browsers omit `Sec-Fetch-Mode` without TLS. `Accept: text/html` alone is not enough then,
    /// because it is also the default of Java's HTTP client.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let accept = headers.get(ACCEPT).and_then(|it| it.to_str().ok()).unwrap_or_default();
        // Turbo submits with `fetch`, and shows nothing of a response that is not HTML.
        if accept.contains("text/vnd.turbo-stream.html") {
            return Self::Turbo;
        }
        let is_navigation = match headers.get(&FETCH_MODE) {
            Some(mode) => mode == "navigate",
            None => {
                accept.starts_with("text/html")
                    && (accept.contains("application/xhtml+xml")
                        || headers.contains_key(UPGRADE_INSECURE_REQUESTS))
            }
        };
        if is_navigation { Self::Person } else { Self::Program }
    }

    /// Replaces the body of a problem that this process rendered. Other responses are unchanged.
    pub(crate) fn adapt(self, mut response: Response) -> Response {
        let (Self::Person | Self::Turbo, Some(&code)) = (self, response.extensions().get::<Code>())
        else {
            return response;
        };
        let executed = read_problem_header(response.headers()).map_or(code.executed(), |it| it.1);
        let (title, advice) = wording(self, code, executed);
        let page = TEMPLATE
            .replace("{title}", title)
            .replace("{advice}", advice)
            .replace("{status}", response.status().as_str())
            .replace("{pages}", PAGES)
            .replace("{code}", code.name())
            // Last, so that the upstream's text is never searched for placeholders.
            .replace("{link}", &link(response.headers()).unwrap_or_default());
        *response.body_mut() = Body::from(page);
        let headers = response.headers_mut();
        headers.remove(CONTENT_ENCODING);
        headers.remove(CONTENT_LENGTH);
        for (name, value) in [
            (CONTENT_TYPE, "text/html; charset=utf-8"),
            (CACHE_CONTROL, "no-store"),
            (CONTENT_SECURITY_POLICY, "default-src 'none'; style-src 'unsafe-inline'"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        response
    }
}

/// The title and the advice. Reloading is suggested only where it cannot repeat an execution.
fn wording(audience: Audience, code: Code, executed: Executed) -> (&'static str, &'static str) {
    match (code, executed) {
        (Code::KeyInProgress | Code::OutcomePending, _) if audience == Audience::Turbo => (
            "Your request is still being processed",
            "Wait a few seconds, then check its result before you fill in a new form.",
        ),
        (Code::KeyInProgress | Code::OutcomePending, _) => (
            "Your request is still being processed",
            "Wait a few seconds, then reload this page to see the result. If your browser asks to \
             resend the form, confirm: it will not be processed twice.",
        ),
        (Code::KeyReused | Code::OperationMismatch, _) => (
            "This form was already submitted",
            "This second submission was not processed. Check the result of the first one. To send \
             something new, go back and reload the form.",
        ),
        (_, Executed::Yes) => (
            "Your request was already processed",
            "Its result cannot be shown here again. There is no need to submit it again.",
        ),
        (_, Executed::Unknown) => (
            "Your request could not be confirmed",
            "It may have been processed. Check its result, or contact support, before you submit \
             it again.",
        ),
        (Code::Unauthenticated, Executed::No) => {
            ("You are not signed in", "Sign in, then try again.")
        }
        (_, Executed::No) if code.retryable() => (
            "The service is temporarily unavailable",
            "Wait a moment, then reload this page to try again.",
        ),
        (_, Executed::No) => {
            ("Your request was not accepted", "Go back, reload the page and try again.")
        }
    }
}

/// A link to the result of an executed request, if its `Location` is a path or an HTTP URL.
fn link(headers: &HeaderMap) -> Option<String> {
    let location = headers.get(LOCATION)?.to_str().ok()?;
    ["/", "http://", "https://"].iter().find(|start| location.starts_with(**start))?;
    let target = location.replace('&', "&amp;").replace('"', "&quot;").replace('<', "&lt;");
    Some(format!("<p><a href=\"{target}\">See the result</a></p>"))
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;
    use http_body_util::BodyExt;

    use super::*;
    use crate::problem::Problem;

    async fn page(problem: Problem) -> String {
        let body = Audience::Person.adapt(problem.into_response()).into_body();
        String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap()
    }

    #[test]
    fn only_navigations_get_a_page() {
        let browser = ("accept", "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8");
        let turbo = ("accept", "text/vnd.turbo-stream.html, text/html, application/xhtml+xml");
        for (lines, audience) in [
            (&[("sec-fetch-mode", "navigate")][..], Audience::Person),
            (&[browser], Audience::Person),
            (&[turbo, ("sec-fetch-mode", "cors")], Audience::Turbo),
            (&[("accept", "text/html"), ("upgrade-insecure-requests", "1")], Audience::Person),
            (&[browser, ("sec-fetch-mode", "cors")], Audience::Program),
            (&[("accept", "text/html, image/gif, image/jpeg, */*; q=.2")], Audience::Program),
            (&[("accept", "*/*")], Audience::Program),
            (&[], Audience::Program),
        ] {
            let headers = lines.iter().map(|it| (it.0.parse().unwrap(), it.1.parse().unwrap()));
            assert_eq!(Audience::of(&headers.collect()), audience, "{lines:?}");
        }
    }

    #[tokio::test]
    async fn page_never_invites_a_retry_that_could_execute_twice() {
        for code in Code::ALL {
            let page = page(Problem::new(code, "<detail>").may_have_executed()).await;
            assert!(page.contains(code.name()) && !page.contains("<detail>"), "{page}");
            assert!(!page.contains("try again"), "{page}");
        }
    }

    #[tokio::test]
    async fn turbo_gets_html_that_does_not_suggest_a_reload_while_the_request_runs() {
        let response = Audience::Turbo.adapt(Problem::new(Code::KeyInProgress, "").into_response());
        assert_eq!(response.headers()[CONTENT_TYPE], "text/html; charset=utf-8");
        let page = response.into_body().collect().await.unwrap().to_bytes();
        assert!(!String::from_utf8_lossy(&page).contains("reload"));
    }

    #[tokio::test]
    async fn location_is_escaped_and_limited_to_http() {
        let located = |it| {
            page(
                Problem::new(Code::ReplayRedirect, "")
                    .header(LOCATION, HeaderValue::from_static(it)),
            )
        };
        assert!(located("/a?\"><b>&{code}").await.contains("\"/a?&quot;>&lt;b>&amp;{code}\""));
        assert!(!located("javascript:alert(1)").await.contains("alert"));
    }
}
