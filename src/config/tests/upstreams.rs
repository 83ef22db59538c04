//! The upstream settings of a process file.

use super::{PROCESS, process};

#[test]
fn invalid_upstream_settings_are_explained() {
    for (settings, expected) in [
        ("[]", "must list 1 to 64 URLs"),
        ("1", "a string or a list of strings"),
        ("['http://a', 'b']", "must be http://HOST"),
        ("['http://a', 'http://A/']", "lists this URL twice"),
        ("['http://a', 'http://127.0.0.1:8080/v1']", "is this gateway itself"),
        ("'http://a/v1?x'", "must have a plain path"),
        ("'http://a/../v1'", "must have a plain path"),
        ("'http://a'\nupstream_host = 'http://a'", "a host with an optional port"),
        ("'http://a'\nupstream_protocol = 'h2c'", "\"http1\" or \"http2\""),
        ("'http://a'\nstrip_prefix = '/v1/*'", "a literal path prefix"),
        ("'http://a'\nhealth_check = { path = 'up' }", "must be a path"),
        ("'http://a'\nclient_idle_timeout = '0s'", "must be 10ms to"),
        ("'http://a'\nservice = [{ name = 'b' }]", "needs \"upstream\""),
    ] {
        let error = process(&PROCESS.replace("\"http://127.0.0.1:9999\"", settings)).unwrap_err();
        assert!(error.contains(expected), "{settings}: {error}");
    }
}
