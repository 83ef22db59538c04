//! Fuzz targets: properties that hold for any input. Each is a plain function, shared by `cargo
//! fuzz` and the regular tests.

use std::path::Path;

use cluster::testing::formats::formats;
use oncegate::config::{Policy, Severity};
use oncegate::terms::PublishedTerms;
use protocol::fingerprint::{FingerprintInput, OutlineKey, Place, RequestParts, Rules};
use protocol::key::is_quoted;
use protocol::{Fingerprint, IdempotencyKey, RecordName, RequestDigest};
use serde_json::value::RawValue;

/// A fuzz target.
pub(crate) type Target = fn(&[u8]);

/// The targets by name. Each corpus has its target's name.
pub(crate) const TARGETS: [(&str, Target); 5] =
    [("key", key), ("json", json), ("multipart", multipart), ("config", config), ("wire", wire)];

/// The maximum key length.
const KEY_MAX: usize = 64;

/// Key header lines: an accepted key follows the syntax rules and round-trips in every spelling.
pub(crate) fn key(data: &[u8]) {
    let lines = data.split(|byte| *byte == b'\n');
    let Ok(Some(key)) = IdempotencyKey::from_lines(lines, KEY_MAX) else { return };
    let text = key.as_str();
    assert!((1..=KEY_MAX).contains(&text.len()), "{} bytes", text.len());
    assert!(text.bytes().all(|byte| matches!(byte, b' '..=b'~')), "{text:?}");
    assert!(!text.trim().is_empty(), "only spaces");
    let quoted = format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    for spelling in [quoted.clone(), format!("  {quoted}\t"), format!("{quoted};a=1")] {
        assert_eq!(IdempotencyKey::from_header(spelling.as_bytes(), KEY_MAX).as_ref(), Ok(&key));
    }
    let bare = text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',');
    if bare && !is_quoted(text.as_bytes()) {
        assert_eq!(IdempotencyKey::from_header(text.as_bytes(), KEY_MAX).as_ref(), Ok(&key));
    }
    assert_eq!(IdempotencyKey::from_text(text, KEY_MAX).as_ref(), Ok(&key));
    assert!(IdempotencyKey::from_text(text, text.len() - 1).is_err(), "one byte too long");
}

/// JSON bodies: whitespace is ignored if a reference parser accepts the input. Other input is
/// compared byte for byte.
pub(crate) fn json(data: &[u8]) {
    let request_digest = |body: &[u8], rules: &Rules| of(b"application/json", body, rules);
    let spaced = [b" \t", data, b"\r\n"].concat();
    let same = request_digest(data, &Rules::DEFAULT) == request_digest(&spaced, &Rules::DEFAULT);
    let document = serde_json::from_slice::<&RawValue>(data);
    assert!(!same || document.is_ok(), "no JSON, and yet spaces did not matter");
    let places = ["/a", "/a/*", "/*/0/b"].map(|text| Place::parse(text).expect("a place"));
    for rules in [
        Rules::ignoring(places.to_vec(), vec![]).expect("three places"),
        Rules::only(places.to_vec(), vec![]).expect("three places"),
    ] {
        let pruned = request_digest(data, &rules);
        assert_eq!(pruned, request_digest(data, &rules));
        if same {
            assert_eq!(pruned, request_digest(&spaced, &rules), "spaces matter under {rules:?}");
        }
    }
}

/// Multipart forms: the spelling of the boundary parameter does not affect the fingerprint.
pub(crate) fn multipart(data: &[u8]) {
    let part = Place::parse("part:a").expect("a place");
    for rules in [Rules::DEFAULT, Rules::ignoring(vec![part], vec![]).expect("one place")] {
        let of = |media_type: &[u8]| of(media_type, data, &rules);
        let bare = of(b"multipart/form-data; boundary=XbX");
        assert_eq!(bare, of(b"multipart/form-data; boundary=\"XbX\""));
        assert_eq!(bare, of(b"Multipart/Form-Data;charset=utf-8 ; BOUNDARY=XbX"));
    }
}

/// Policies: the input either yields terms or is rejected with diagnostics located within it.
pub(crate) fn config(data: &[u8]) {
    let Ok(text) = str::from_utf8(data) else { return };
    let lines = text.split('\n').count();
    let findings = match Policy::parse(Path::new("policy.toml"), text) {
        Ok((policy, warnings)) => {
            let terms = PublishedTerms::of(&policy, None);
            assert_eq!(
                terms.to_json()["operations"].as_array().map(Vec::len),
                Some(policy.listed().count())
            );
            assert!(!terms.to_markdown().is_empty() && terms.to_openapi().is_object());
            assert!(warnings.iter().all(|it| it.severity == Severity::Warning));
            warnings
        }
        Err(refused) => {
            assert!(refused.findings.iter().any(|it| it.severity == Severity::Error));
            refused.findings
        }
    };
    assert!(findings.iter().all(|it| it.line.is_none_or(|line| (1..=lines).contains(&line))));
}

/// Wire and disk formats: the input is either rejected or decodes to a value that round-trips.
pub(crate) fn wire(data: &[u8]) {
    for format in formats() {
        let mut bytes = data.to_vec();
        if let (Some(version), Some(first)) = (format.version, bytes.first_mut()) {
            *first = version;
        }
        let Some(written) = (format.rewrite)(&bytes) else { continue };
        let again = (format.rewrite)(&written);
        assert_eq!(again.as_deref(), Some(&written[..]), "{}", format.name);
    }
}

fn of(content_type: &[u8], body: &[u8], rules: &Rules) -> Fingerprint {
    let key = OutlineKey::new(&[7; 32], &RecordName::from_bytes(b"name".to_vec()));
    let subject = FingerprintInput::Request(RequestParts {
        method: "POST",
        target: "/",
        content_type: Some(content_type),
        headers: &[],
        body,
        encoding: None,
    });
    RequestDigest::of(&subject, rules, &key).fingerprint
}
