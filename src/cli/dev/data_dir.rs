//! What `oncegate dev` keeps beside its nodes' directories.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use cluster::Secret;
use cluster::meta::Home;
use cluster::placement::SLOTS;
use sha2::{Digest, Sha256};

use crate::cli::CliError;
use crate::cli::data_dir::ADMIN_TOKEN;
use crate::config::encryption::EncryptionSettings;
use crate::store::encryption::Encryption;

/// The size of the generated cluster secret.
const SECRET_BYTES: usize = 32;

/// The shard count of a directory that records none.
const UNRECORDED_SHARDS: u16 = 16;

pub(super) const KEY_FILE: &str = "records.key";

pub(super) fn node_dir(data_dir: &Path, id: u64) -> PathBuf {
    data_dir.join(format!("node-{id}"))
}

/// The shard count that the cluster was created with. A new one gets a shard per node, and those of
/// its homes.
///
/// # Errors
///
/// If the directory was created for a different node count, because replicas would be missing.
pub(super) fn shard_count(data_dir: &Path, nodes: usize, homes: &[Home]) -> Result<u16, CliError> {
    let path = data_dir.join("shards");
    let failed = |error: &dyn std::fmt::Display| failed(&path, error);
    match (1..=3).filter(|id| node_dir(data_dir, *id).exists()).count() {
        0 => {
            let shards = SLOTS.min(nodes as u16 + homes.iter().map(|it| it.shards).sum::<u16>());
            let mut file = File::create(&path).map_err(|error| failed(&error))?;
            let written = writeln!(file, "{shards}").and_then(|()| file.sync_all());
            written.map(|()| shards).map_err(|error| failed(&error))
        }
        found if found == nodes => match fs::read_to_string(&path) {
            Ok(text) => text.trim().parse().map_err(|error| failed(&error)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(UNRECORDED_SHARDS),
            Err(error) => Err(failed(&error)),
        },
        found => Err(CliError::Message(format!(
            "{} was created for {found} node(s); use --nodes {found} or another --data-dir",
            data_dir.display()
        ))),
    }
}

/// The path of a file with a secret. The first start creates the directory, and the file with mode
/// 0600.
fn secret_file(data_dir: &Path, name: &str) -> Result<PathBuf, CliError> {
    let path = data_dir.join(name);
    let at_path = |error: io::Error| failed(&path, &error);
    fs::create_dir_all(data_dir).map_err(at_path)?;
    let made = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
    match made {
        Ok(mut file) => {
            let random: [u8; SECRET_BYTES] = rand::random();
            file.write_all(hex::encode(random).as_bytes())
                .and_then(|()| file.sync_all())
                .map_err(at_path)?;
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(at_path(error)),
    }
    Ok(path)
}

/// Loads the key for `resume_for`. Unless the policy has that setting from the start, the key
/// encrypts nothing but stored requests, so that other backups open without it.
pub(super) fn encryption(data_dir: &Path, stores_requests: bool) -> Result<Encryption, CliError> {
    let key_file = secret_file(data_dir, KEY_FILE)?;
    let settings = EncryptionSettings { key_file, decrypt_only: !stores_requests };
    let mut encryption = Encryption::start(Some(&settings)).map_err(CliError::Message)?;
    encryption.seals_requests = Some(true);
    Ok(encryption)
}

/// The file of the local admin's token, and the token's digest.
pub(super) fn admin_token(data_dir: &Path) -> Result<(PathBuf, [u8; 32]), CliError> {
    let path = secret_file(data_dir, ADMIN_TOKEN)?;
    let bytes = fs::read(&path).map_err(|error| failed(&path, &error))?;
    Ok((path, Sha256::digest(bytes.trim_ascii()).into()))
}

/// Loads the cluster secret.
pub(super) fn secret(data_dir: &Path) -> Result<Secret, CliError> {
    let path = secret_file(data_dir, "cluster.secret")?;
    let bytes = fs::read(&path).map_err(|error| failed(&path, &error))?;
    Secret::new(bytes.trim_ascii().to_vec())
        .ok_or_else(|| failed(&path, &"too short to be a secret; delete it to generate a new one"))
}

fn failed(path: &Path, error: &dyn std::fmt::Display) -> CliError {
    CliError::Message(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_the_shard_count_that_it_was_created_with() {
        let dir = tempfile::tempdir().unwrap();
        let count = |nodes, homes: &[Home]| shard_count(dir.path(), nodes, homes).ok();
        let home = Home { name: "eu".into(), first_shard: 0, shards: 4, prefer: "local".into() };
        assert_eq!(count(3, &[]), Some(3));
        assert_eq!(count(1, &[home]), Some(5));
        fs::create_dir(node_dir(dir.path(), 1)).unwrap();
        assert_eq!((count(1, &[]), count(3, &[])), (Some(5), None));
        fs::remove_file(dir.path().join("shards")).unwrap();
        assert_eq!(count(1, &[]), Some(16));
    }
}
