//! Tests that names are equal exactly when all their parts are.

use std::collections::BTreeSet;

use super::*;
use crate::fields::{JsonDocument, JsonPointer};
use crate::key::{NATURAL_MEMBERS_MAX, NATURAL_VALUE_BYTES_MAX};

#[test]
fn parts_of_a_name_cannot_be_confused_by_joining_them() {
    let tenants = ["a", "a:b", "b:c", "c", "a/b", "b", "a%3Ab", "a\nb", "", "a\0b", "\0"];
    let keys = ["a", "a:b", "b:c", "c", "a/b", "b", "a%3Ab", "bc"];
    let mut names = BTreeSet::new();
    let mut made = 0;
    for tenant in tenants {
        for key in keys {
            for operation in [None, Some(""), Some("b"), Some("b:c")] {
                names.insert(name(tenant, &[], None, operation, key));
                names.insert(name(tenant, &[], operation, None, key));
                names.insert(name(tenant, &["a"], None, operation, key));
                names.insert(name(tenant, &["a", "b"], None, operation, key));
                names.insert(name(tenant, &["ab"], None, operation, key));
                names.insert(name(tenant, &["", ""], None, operation, key));
                // Without an operation or credential, the first two names are equal.
                made += if operation.is_none() { 5 } else { 6 };
            }
        }
    }
    assert_eq!(names.len(), made);
}

#[test]
fn name_encoding_is_stable() {
    let name = name("acme", &["acct_1", ""], Some("web"), None, "k");
    let mut expected = vec![1, 0, 0, 0, 4];
    expected.extend_from_slice(b"acme");
    expected.extend_from_slice(&[0, 0, 0, 2, 0, 0, 0, 6]);
    expected.extend_from_slice(b"acct_1");
    expected.extend_from_slice(&[0, 0, 0, 0, 1, 0, 0, 0, 3]);
    expected.extend_from_slice(b"web");
    expected.extend_from_slice(&[0, 0, 0, 0, 1, b'k']);
    assert_eq!(name.as_bytes(), expected);
    assert_eq!(RecordName::from_bytes(expected), name);
}

#[test]
fn name_returns_its_parts() {
    for (sub_account, credential, operation) in [
        (&[][..], None, None),
        (&["acct_1", ""][..], Some("web"), Some("POST /v1/orders")),
        (&[][..], Some(""), None),
    ] {
        let name = name("acme", sub_account, credential, operation, "k-1");
        let (scope, key) = name.parts().expect("a name of ours");
        assert_eq!((scope.tenant.as_str(), key.as_str()), ("acme", "k-1"));
        assert_eq!(name.tenant(), Some("acme"));
        assert_eq!(scope.sub_account, sub_account);
        assert_eq!(
            (scope.credential.as_deref(), scope.operation.as_deref()),
            (credential, operation)
        );
        for end in 0..name.as_bytes().len() {
            let cut = RecordName::from_bytes(name.as_bytes()[..end].to_vec());
            assert_eq!(cut.parts(), None, "cut at {end}");
        }
        let longer = [name.as_bytes(), b"x"].concat();
        assert_eq!(RecordName::from_bytes(longer).parts(), None);
    }
    let huge = [&[1][..], &[255; 40]].concat();
    let huge = RecordName::from_bytes(huge);
    assert_eq!((huge.parts(), huge.tenant()), (None, None));
    assert_eq!(RecordName::from_bytes(vec![]).tenant(), None);
}

#[test]
fn natural_keys_differ_by_every_value_and_from_other_keys() {
    let scope = scope("acme", &["a"], None, Some("orders"));
    let lists =
        [r#"["a"]"#, r#"["a","b"]"#, r#"["a,b"]"#, r#"["a\",\"b"]"#, "[1,2]", "[12]", "[1]"];
    let mut names = BTreeSet::new();
    for list in lists {
        let members: Vec<_> = JsonDocument::read(list.as_bytes())
            .and_then(|document| Some(document.elements()?.len()))
            .map(|count| (0..count).map(|_| JsonPointer::parse("/x").unwrap()).collect())
            .unwrap();
        let key = NaturalKey::from_text(list, &members).unwrap();
        let natural = RecordName::natural(&scope, &key);
        assert_eq!(natural.parts(), Some((scope.clone(), list.to_owned())));
        for end in 0..natural.as_bytes().len() {
            assert_eq!(RecordName::from_bytes(natural.as_bytes()[..end].to_vec()).parts(), None);
        }
        names.insert(natural);
        let sent = IdempotencyKey::from_text(list, 255).unwrap();
        names.insert(RecordName::new(&scope, &sent));
    }
    assert_eq!(names.len(), 2 * lists.len());
}

#[test]
fn natural_name_encoding_is_stable() {
    let member = [JsonPointer::parse("/id").unwrap()];
    let key = NaturalKey::from_text("[\"k\"]", &member).unwrap();
    let name = RecordName::natural(&scope("acme", &[], None, Some("o")), &key);
    let expected = b"\x02\0\0\0\x04acme\0\0\0\0\0\x01\0\0\0\x01o\0\0\0\x01\0\0\0\x03\"k\"";
    assert_eq!(name.as_bytes(), expected);
}

#[test]
fn a_home_is_a_part_of_the_name_and_names_without_one_are_as_they_were() {
    let with = |tenant: &str, home: Option<&str>, sub_account: &[&str]| {
        let scope =
            Scope { home: home.map(str::to_owned), ..scope(tenant, sub_account, None, None) };
        let name = RecordName::new(&scope, &IdempotencyKey::from_text("k", 255).unwrap());
        assert_eq!(name.parts(), Some((scope, "k".to_owned())));
        assert_eq!((name.tenant(), name.home()), (Some(tenant), home));
        for end in 0..name.as_bytes().len() {
            assert_eq!(RecordName::from_bytes(name.as_bytes()[..end].to_vec()).parts(), None);
        }
        name
    };
    let names = BTreeSet::from([
        with("acme", None, &[]),
        with("acme", Some("eu"), &[]),
        with("acme", Some("us"), &[]),
        with("acme", Some(""), &[]),
        with("acme", None, &["eu"]),
        with("acmeeu", None, &[]),
    ]);
    assert_eq!(names.len(), 6);
    let expected = b"\x41\0\0\0\x04acme\0\0\0\x02eu\0\0\0\0\0\0\0\0\0\x01k";
    assert_eq!(with("acme", Some("eu"), &[]).as_bytes(), expected);
    assert_eq!(RecordName::from_bytes(vec![0x41, 0, 0, 0, 0]).home(), None);
}

#[test]
fn the_longest_names_in_use_are_not_too_long() {
    let value = format!("\"{}\"", "v".repeat(NATURAL_VALUE_BYTES_MAX));
    let members: Vec<_> =
        (0..NATURAL_MEMBERS_MAX).map(|_| JsonPointer::parse("/x").unwrap()).collect();
    let list = format!("[{}]", vec![value; NATURAL_MEMBERS_MAX].join(","));
    let key = NaturalKey::from_text(&list, &members).unwrap();
    let account = "a".repeat(255);
    let accounts = [account.as_str(); 8];
    let (credential, path) = ("c".repeat(128), "/".repeat(8200));
    let scope = scope(&"t".repeat(128), &accounts, Some(&credential), Some(&path));
    assert!(!RecordName::natural(&scope, &key).is_too_long());
    let long = name(&"t".repeat(128), &[], Some(&"c".repeat(128)), Some(&"/".repeat(8200)), "k");
    assert!(!long.is_too_long());
    assert!(name("t", &[], None, Some(&"/".repeat(NAME_BYTES_MAX)), "k").is_too_long());
}

#[test]
fn a_name_is_not_shown_in_clear() {
    let shown = format!("{:?}", name("acme", &[], None, None, "secret"));
    assert!(!shown.contains("secret") && !shown.contains("acme"), "{shown}");
}

fn name(
    tenant: &str,
    sub_account: &[&str],
    credential: Option<&str>,
    operation: Option<&str>,
    key: &str,
) -> RecordName {
    let key = IdempotencyKey::from_text(key, 255).expect("a key");
    RecordName::new(&scope(tenant, sub_account, credential, operation), &key)
}

fn scope(
    tenant: &str,
    sub_account: &[&str],
    credential: Option<&str>,
    operation: Option<&str>,
) -> Scope {
    Scope {
        tenant: tenant.to_owned(),
        home: None,
        sub_account: sub_account.iter().map(|part| (*part).to_owned()).collect(),
        credential: credential.map(str::to_owned),
        operation: operation.map(str::to_owned),
    }
}

#[test]
fn shadow_records_have_separate_names() {
    let scope = Scope {
        tenant: "acme".into(),
        home: None,
        sub_account: vec![],
        credential: None,
        operation: Some("orders".into()),
    };
    let name = RecordName::new(&scope, &IdempotencyKey::from_text("k", 255).unwrap());
    let observed = name.clone().observed();
    assert_ne!(observed, name);
    assert_eq!((observed.parts(), observed.tenant()), (None, Some("")));
    assert_eq!(observed.as_bytes()[1..], name.as_bytes()[1..]);
    let request_digest = |text: &str| Fingerprint::opaque(text).unwrap();
    let keyless = |operation: &str, text| {
        RecordName::keyless(&scope, "web", operation, &request_digest(text))
    };
    assert_eq!(keyless("orders", "a"), keyless("orders", "a"));
    assert_ne!(keyless("orders", "a"), keyless("orders", "b"));
    assert_ne!(keyless("orders", "a"), keyless("refunds", "a"));
}

#[test]
fn a_key_digest_keeps_the_scope_and_cannot_be_sent_as_a_key() {
    let scope = Scope {
        tenant: "acme".into(),
        home: Some("eu".into()),
        sub_account: vec!["shop".into()],
        credential: None,
        operation: Some("orders".into()),
    };
    let named = |key: &str| RecordName::new(&scope, &IdempotencyKey::from_text(key, 255).unwrap());
    let stored = named("k").with_key_digest(|_| [0xab; 32]);
    let shown = format!("digest:{}", "ab".repeat(32));
    assert_eq!(stored.parts(), Some((scope.clone(), shown.clone())));
    assert_eq!(stored.with_key_digest(|_| [0; 32]), stored);
    assert_ne!(named(&shown).with_key_digest(|_| [0; 32]), stored);
    assert_eq!(named("k").observed().with_key_digest(|_| [0xab; 32]), stored.observed());
}
