//! Tests the stored encoding and its bounds.

use http::{HeaderMap, Method};
use protocol::fields::JsonPointer;

use super::*;
use crate::admission::BodyMemory;
use crate::config::operation::references::REFERENCES_MAX;
use crate::net::body::decompress::Content;
use crate::request::input::HttpRequest;

const TRACEPARENT: &str = "00-61616161616161616161616161616161-6262626262626262-01";

fn headers(request_id: &str, traceparent: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert("x-request-id", request_id.parse().unwrap());
    headers.insert("traceparent", traceparent.parse().unwrap());
    headers
}

/// Encodes a request that has `text` in every field.
fn encode(method: &str, text: &str, references: usize, is_compact: bool) -> Vec<u8> {
    let (headers, body) = (headers(text, TRACEPARENT), format!(r#"{{"a":"{text}"}}"#).into());
    let memory = BodyMemory::new(BodyMemory::DEFAULT).for_new_work();
    let origin = Origin::of(&headers);
    let content = ClaimContent::Request(Box::new(HttpRequest {
        route_path: None,
        framework: None,
        variant: Default::default(),
        parsed: None,
        method: Method::from_bytes(method.as_bytes()).unwrap(),
        target: format!("/{text}?token=secret"),
        content: Content::held(&headers, &body, 1 << 20, memory).unwrap(),
        headers,
    }));
    let field = Source::Field(Field::Json(JsonPointer::parse("/a").unwrap()));
    let references = &vec![Reference { name: text.to_owned(), field }; references];
    let key = text.parse().unwrap();
    let upstream_key = Some(UpstreamKey::Raw(&key));
    let put_head: fn(&Head<'_>, &mut Vec<u8>) = match is_compact {
        true => |head, out| head.put_compact(out),
        false => |head, out| head.put_tagged(out),
    };
    NewDetails {
        origin: &origin,
        content: &content,
        upstream_key,
        references,
        protocol: Default::default(),
        hides_key: true,
        marks_whole_floats: true,
    }
    .encode_with(&RecordName::from_bytes(text.into()), put_head)
}

#[test]
fn the_encoding_is_stable() {
    let encoded = encode("PUT", "x", 1, false);
    assert!(encoded.starts_with(b"\x01\x01\x03PUT\x02\x02/x\x03\x01x\x05"), "{encoded:?}");
    assert!(
        encoded.ends_with(b"\x04\x18aaaaaaaaaaaaaaaabbbbbbbb\x08\x01x\x09\x01x\x0a\x01x\x0b\x01x")
    );
}

#[test]
fn compact_head_has_a_fixed_format() {
    let head = Head {
        request: Some(("POST", "/x")),
        request_id: "6162636465666768",
        gateway: "g:1",
        key_tag: Some(SCOPED_KEY),
    };
    let mut encoded = Vec::new();
    head.put_compact(&mut encoded);
    assert_eq!(encoded, b"\x57\x02/x\x03g:1abcdefgh");
}

#[test]
fn compact_head_keeps_every_fact() {
    let name = RecordName::from_bytes(Vec::new());
    let facts =
        |bytes: &[u8]| format!("{:?}", Details::decode(&name, Some(bytes), Fence::new(0, 1)));
    let uuid = "0f8fad5b-d9cb-469f-a165-70867728950e";
    let ids =
        [uuid, &uuid.to_uppercase(), &uuid.replace('-', ""), "00000000000000ff", &"é".repeat(200)];

    for method in ["POST", "PATCH", "PUT", "DELETE"] {
        for id in ids {
            let [tagged, compact] =
                [false, true].map(|is_compact| encode(method, id, 1, is_compact));
            assert_eq!(facts(&compact), facts(&tagged));
            assert!(facts(&compact).contains(method) && compact.len() < tagged.len());
        }
    }
}

#[test]
fn largest_details_fit_when_encrypted() {
    for text in ["x", "\u{e9}", "\u{1f600}"] {
        let bytes = encode(&"M".repeat(500), &text.repeat(5000), REFERENCES_MAX, false).len();
        assert!(
            (3000..=BYTES_MAX - ID_BYTES_MAX).contains(&(bytes - origin::process_name().len()))
        );
    }
}

#[test]
fn invalid_trace_headers_are_ignored() {
    assert!(Origin::of(&headers("", TRACEPARENT)).trace.is_some());
    for (from, to) in [("00-", "ff-"), ("61", "00"), ("62", "00"), ("-01", ""), ("-61", "-+1")] {
        assert_eq!(Origin::of(&headers("", &TRACEPARENT.replace(from, to))).trace, None, "{to}");
    }
}

#[test]
fn reference_is_read_from_a_protobuf_message() {
    let head = http::Request::post("/a.B/C").header(CONTENT_TYPE, "application/grpc");
    let mut request = HttpRequest::of_head(&head.body(()).unwrap().into_parts().0);
    request.content.body = "\0\0\0\0\x03\x12\x01o".into();
    let field = Source::Proto(crate::net::rpc::protobuf::FieldPath::parse("2").unwrap());
    let name = RecordName::from_bytes(Vec::new());
    let details = NewDetails {
        origin: &Origin::of(&request.headers),
        content: &ClaimContent::Request(Box::new(request)),
        upstream_key: None,
        references: &[Reference { name: "proto:2".to_owned(), field }],
        protocol: Default::default(),
        hides_key: false,
        marks_whole_floats: true,
    };
    assert!(details.encode(&name).ends_with(b"\x09\x07proto:2\x0a\x01o"));
}

#[test]
fn only_a_whole_json_number_with_a_fraction_or_an_exponent_is_marked() {
    let field = Source::Field(Field::Json(JsonPointer::parse("/a").unwrap()));
    let references = &[Reference { name: "/a".to_owned(), field }];
    let name = RecordName::from_bytes(Vec::new());
    let is_marked = |json: &str, marks_whole_floats| {
        let details = NewDetails {
            origin: &Origin::of(&HeaderMap::new()),
            content: &ClaimContent::Payload(format!(r#"{{"a": {json} }}"#).into_bytes().into()),
            upstream_key: None,
            references,
            protocol: Default::default(),
            hides_key: false,
            marks_whole_floats,
        };
        let encoded = details.encode(&name);
        let details = Details::decode(&name, Some(&encoded), Fence::new(0, 1));
        assert_eq!(details.references["/a"], json.trim_matches('"'));
        details.whole_floats.contains("/a")
    };

    for json in ["1003.0", "-7.00", "1.003e3", "1E3", "10030e-1", "1003.00000000000000001", "1e400"]
    {
        assert!(is_marked(json, true), "{json}");
        assert!(!is_marked(json, false), "{json}");
    }
    for json in ["1003", "-7", "19.99", "1.999e1", r#""1003.0""#, r#""1e3""#, "true"] {
        assert!(!is_marked(json, true), "{json}");
    }
}
