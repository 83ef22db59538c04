//! Each kind of file in a stopped node's record store is damaged in turn.
//!
//! The node must report the damage and rebuild its replica from the other two, which keep serving.
//! In the end, the shard must survive the loss of one of those.

use std::path::{Path, PathBuf};
use std::{fs, io};

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::driver::Driver;
use crate::history::EventKind;
use crate::operation::Behavior;

#[derive(Clone, Copy, Debug)]
enum Damage {
    BitFlip,
    Truncation,
    Removal,
}

pub(super) async fn run(driver: &mut Driver) -> Result<(), String> {
    let [first, second, victim] = driver.roles();
    let keys = driver.write().await?;
    driver.injected(format!("damaging the record store of node {victim}"));
    let mut random = StdRng::seed_from_u64(driver.setup.seed);
    let mut kinds = [Damage::BitFlip, Damage::Truncation, Damage::Removal];
    kinds.shuffle(&mut random);
    for (position, damage) in kinds.into_iter().enumerate() {
        driver.stop(victim).await?;
        let trees = driver.cluster.data(victim).join("records/shards");
        let files = files(&trees).map_err(|error| format!("{}: {error}", trees.display()))?;
        // The file `current`, the manifest, and then a table or a blob file.
        let path =
            &files[if position < 2 { position } else { random.random_range(2..files.len()) }];
        damage.apply(path, &mut random).map_err(|error| format!("{}: {error}", path.display()))?;
        driver.write_through(&[first, second]).await?;
        let log_start = driver.cluster.log(victim).len();
        driver.start(victim).await?;
        driver.post(&[victim], &keys, Behavior::After(0)).await;
        driver.wait_ready().await?;

        // A node writes its log in the background, so it can listen before this line is there.
        if !driver.cluster.log(victim)[log_start..].contains("the records are damaged") {
            let what = format!("{damage:?} of {} was not reported", path.display());
            driver.record(EventKind::Undetected(what));
        }
    }
    driver.kill(first);
    driver.write_through(&[second, victim]).await?;
    driver.heal_and_verify().await
}

impl Damage {
    fn apply(self, path: &Path, random: &mut StdRng) -> io::Result<()> {
        let mut bytes = fs::read(path)?;
        let offset = random.random_range(0..bytes.len());
        match self {
            Self::BitFlip => bytes[offset] ^= 1 << random.random_range(0..8),
            Self::Truncation => bytes.truncate(offset),
            Self::Removal => return fs::remove_file(path),
        }
        fs::write(path, bytes)
    }
}

/// In the newest tree of shard 0: the file `current`, the manifest that it names, and every table
/// and blob file.
fn files(trees: &Path) -> io::Result<Vec<PathBuf>> {
    let generation = |entry: io::Result<fs::DirEntry>| {
        entry.ok()?.file_name().to_str()?.strip_prefix("0-")?.parse::<u32>().ok()
    };
    let newest = fs::read_dir(trees)?.filter_map(generation).max();
    let tree = trees.join(format!("0-{}", newest.ok_or(io::ErrorKind::NotFound)?));
    let current = tree.join("current");
    let version = fs::read(&current)?.first_chunk().copied().map(u64::from_le_bytes);
    let manifest = tree.join(format!("v{}", version.ok_or(io::ErrorKind::UnexpectedEof)?));
    let mut files = vec![current, manifest];
    for folder in ["tables", "blobs"] {
        for entry in fs::read_dir(tree.join(folder))? {
            files.push(entry?.path());
        }
    }
    files[2..].sort();
    Ok(files)
}
