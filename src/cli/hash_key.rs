//! `oncegate hash-key`: computes an API key's digest for use in a policy.

use std::io;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::Args;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::CliError;
use crate::net::text_file;

/// The size of a generated key: 256 bits.
const KEY_BYTES: usize = 32;

/// The maximum key length, which matches the limit for credentials.
const KEY_TEXT_MAX: usize = 512;

/// The key is read from standard input, because arguments show in process lists and shell history.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    oncegate hash-key --generate\n  \
    printf %s \"$API_KEY\" | oncegate hash-key")]
pub(super) struct HashKeyArgs {
    /// Generate a random key and print it with its digest
    #[arg(long)]
    generate: bool,
    /// Print a JSON object
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &HashKeyArgs) -> Result<(), CliError> {
    let key = if args.generate { generate() } else { read()? };
    let digest = hex::encode(Sha256::digest(key.as_bytes()));
    match (args.json, args.generate) {
        (true, true) => println!("{}", json!({"api_key": key, "api_key_sha256": digest})),
        (true, false) => println!("{}", json!({ "api_key_sha256": digest })),
        (false, true) => println!("api_key         {key}\napi_key_sha256  {digest}"),
        (false, false) => println!("{digest}"),
    }
    Ok(())
}

/// A random key or token.
pub(super) fn generate() -> String {
    URL_SAFE_NO_PAD.encode(rand::random::<[u8; KEY_BYTES]>())
}

/// Reads the key from standard input and strips the trailing newline.
fn read() -> Result<String, CliError> {
    let read = text_file::decode(io::stdin(), KEY_TEXT_MAX + "\r\n".len());
    let text = read
        .map_err(|error| CliError::Message(format!("cannot read the key from stdin: {error}")))?;
    let key = text.strip_suffix('\n').unwrap_or(&text);
    let key = key.strip_suffix('\r').unwrap_or(key);
    let sendable = key.bytes().all(|byte| byte.is_ascii_graphic());
    if key.is_empty() || key.len() > KEY_TEXT_MAX || !sendable {
        let rule = format!("the key must be 1 to {KEY_TEXT_MAX} visible ASCII bytes, no spaces");
        return Err(CliError::Message(rule));
    }
    Ok(key.to_owned())
}
