use serde_json::{Value, json};

use super::*;
use crate::auth::tenant::issuer::{Key, jwks, with, without};

fn parse(keys: &[Value]) -> Result<KeySet, String> {
    KeySet::parse(jwks(keys).as_bytes()).map_err(|error| error.to_string())
}

#[test]
fn key_type_and_alg_limit_the_algorithms() {
    let rsa = |kid, alg| with(Key::rsa().jwk(kid), "alg", alg);
    let keys = [rsa("any", json!(null)), rsa("two", json!("RS256")), rsa("two", json!("PS256"))];
    let set = parse(&[&keys[..], &[Key::ec().jwk("e"), Key::ed().jwk("d")]].concat()).unwrap();
    for (kid, algorithms) in [
        ("any", "[[RS256, RS384, RS512, PS256, PS384, PS512]]"),
        ("two", "[[RS256], [PS256]]"),
        ("e", "[[ES256]]"),
        ("d", "[[EdDSA]]"),
    ] {
        assert_eq!(format!("{:?}", set.get(kid).unwrap()), algorithms);
    }
    assert!(set.get("x").is_none());
    let named = with(Key::ed().jwk("d"), "alg", json!("Ed25519"));
    assert!(parse(&[named]).is_ok());
}

#[test]
fn keys_that_no_token_may_be_verified_with_are_left_out() {
    let rsa = || without(Key::rsa().jwk("no"), "alg");
    let secret = json!({ "kty": "oct", "kid": "no", "k": "c2VjcmV0", "alg": "HS256" });
    let short = URL_SAFE_NO_PAD.encode([0xff; 128]);
    let padded = URL_SAFE_NO_PAD.encode([&[0; 128][..], &[0xff; 128]].concat());
    let long = URL_SAFE_NO_PAD.encode([0xff; 513]);
    for unusable in [
        secret,
        without(rsa(), "kid"),
        with(rsa(), "kid", json!("")),
        with(rsa(), "kid", json!("k".repeat(KID_BYTES_MAX + 1))),
        with(rsa(), "use", json!("enc")),
        with(rsa(), "key_ops", json!(["sign"])),
        with(rsa(), "alg", json!("RSA-OAEP")),
        with(rsa(), "alg", json!("HS256")),
        with(rsa(), "n", json!(short)),
        with(rsa(), "n", json!(padded)),
        with(rsa(), "n", json!(long)),
        without(rsa(), "e"),
        with(Key::ec().jwk("no"), "crv", json!("P-384")),
        with(without(Key::ec().jwk("no"), "alg"), "crv", json!("P-521")),
        with(Key::ed().jwk("no"), "crv", json!("X25519")),
        json!({ "kty": "unheard-of", "kid": "no" }),
    ] {
        let keys = [unusable, Key::ec().jwk("yes")];
        assert_eq!(parse(&keys[..1]).unwrap_err(), KeySetError::Empty.to_string());
        let set = parse(&keys).unwrap();
        assert!(set.get("no").is_none() && set.get("yes").is_some(), "{}", keys[0]);
    }
}

#[test]
fn invalid_or_ambiguous_key_set_is_rejected() {
    for text in ["", "{}", "[]", "{\"keys\":{}}", "{\"keys\":[{\"kid\":1}]}", "{\"keys\":[]}"] {
        assert!(KeySet::parse(text.as_bytes()).is_err(), "{text}");
    }
    let twice = parse(&[Key::ec().jwk("k"), Key::ec().jwk("k")]);
    assert_eq!(twice.unwrap_err(), KeySetError::Ambiguous.to_string());
    let many: Vec<_> = (0..=KEYS_MAX).map(|n| Key::ed().jwk(&n.to_string())).collect();
    assert_eq!(parse(&many).unwrap_err(), KeySetError::TooMany.to_string());
    assert!(parse(&many[..KEYS_MAX]).is_ok());
}

#[test]
fn a_file_is_read_up_to_its_bound() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("jwks.json");
    assert!(matches!(KeySet::read(&path), Err(KeySetError::Unreadable(_))));
    let mut text = jwks(&[Key::ec().jwk("k")]);
    std::fs::write(&path, &text).unwrap();
    assert!(KeySet::read(&path).unwrap().get("k").is_some());
    text += &" ".repeat(FILE_BYTES_MAX as usize);
    std::fs::write(&path, &text).unwrap();
    assert!(matches!(KeySet::read(&path), Err(KeySetError::TooLarge)));
}

/// OpenSSL made the keys and signatures, so this test does not compare `ring` with itself.
#[test]
fn tokens_of_another_implementation_verify_with_their_own_algorithm_only() {
    let text = include_bytes!("../../../tests/keys/openssl-tokens.json");
    let set = KeySet::parse(text).unwrap();
    let file: Value = serde_json::from_slice(text).unwrap();
    let tokens = file["tokens"].as_array().unwrap();
    let algorithm_of = |token: &Value| Algorithm::parse(token["alg"].as_str().unwrap()).unwrap();
    assert_eq!(tokens.len(), 11);
    for token in tokens {
        let key = set.get(token["kid"].as_str().unwrap()).unwrap();
        let (message, signature) = token["token"].as_str().unwrap().rsplit_once('.').unwrap();
        for algorithm in tokens.iter().map(algorithm_of).chain([Algorithm::Hmac]) {
            let verifies = key.verifies(algorithm, message, signature);
            assert_eq!(verifies, algorithm == algorithm_of(token), "{algorithm:?}: {token}");
            assert!(!key.verifies(algorithm, &message[1..], signature), "{token}");
        }
    }
}

#[test]
fn rsa_numbers_may_have_leading_zeros() {
    let mut jwk = Key::rsa().jwk("k");
    for member in ["n", "e"] {
        let number = URL_SAFE_NO_PAD.decode(jwk[member].as_str().unwrap()).unwrap();
        jwk[member] = json!(URL_SAFE_NO_PAD.encode([vec![0], number].concat()));
    }
    let token = Key::rsa().sign_message("message");
    let (message, signature) = token.split_once('.').unwrap();
    let key = parse(&[jwk]).unwrap().get("k").unwrap();
    assert!(key.verifies(Algorithm::RS256, message, signature));
}
