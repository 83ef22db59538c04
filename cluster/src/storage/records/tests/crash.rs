//! A crash leaves a prefix of the batches that includes every synced batch.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use super::*;

/// Flushes a batch with a unique record, a shared counter, an index entry and metadata.
pub(super) fn write(shard: &ShardRecords, number: u64, bytes: usize) {
    commit(shard, |batch| {
        batch.put(format!("own-{number}").as_bytes(), vec![0xAB; bytes]);
        batch.put(b"counter", number.to_be_bytes().to_vec());
        batch.put_index(Index::Due, number, b"x");
        batch.move_share(None, Some(Share { group: "own".into(), bytes: 3, saved: 0 }));
        batch.set_meta(number.to_be_bytes().to_vec());
    });
    shard.flush().unwrap();
}

/// Asserts that the shard holds exactly a prefix of the batches, and returns its length.
pub(super) fn prefix(shard: &ShardRecords) -> u64 {
    let number = |bytes: &[u8]| u64::from_be_bytes(bytes.try_into().unwrap());
    let last = shard.meta().unwrap().map_or(0, |meta| number(&meta));
    let counter = get(shard, "counter").map_or(0, |counter| number(&counter));
    assert_eq!(counter, last, "record and meta are of two moments");
    for own in 1..=last {
        assert!(get(shard, &format!("own-{own}")).is_some(), "batch {own} of {last} is missing");
    }
    assert_eq!(get(shard, &format!("own-{}", last + 1)), None);
    let index: Vec<_> =
        due(shard, u64::MAX, usize::MAX).into_iter().map(|(time, _)| time).collect();
    assert_eq!(index, (1..=last).collect::<Vec<_>>());
    last
}

#[test]
fn files_of_an_unfinished_flush_are_ignored() {
    let fixture = Fixture::new();
    let dir = fixture.folder.path().join("records");
    (1..=20).for_each(|number| write(&fixture.shard(), number, 2000));
    fixture.flush_to_tables();
    (21..=30).for_each(|number| write(&fixture.shard(), number, 2000));
    let image = images::image(&dir);
    let crashed = image.path().join("records");
    for file in ["tables/2", "blobs/1", "v2"] {
        let path = crashed.join("shards/3-0").join(file);
        assert!(!path.exists(), "{file} belongs to the finished flush");
        fs::write(path, b"torn").unwrap();
    }
    let fixture = Fixture { records: Records::open(&crashed).unwrap(), folder: image };
    assert_eq!(prefix(&fixture.shard()), 20);
    write(&fixture.shard(), 21, 2000);
    assert_eq!(prefix(&fixture.reopened().shard()), 21);
}

#[test]
fn a_missing_file_is_refused_rather_than_read_as_no_records() {
    let fixture = Fixture::new();
    write(&fixture.shard(), 1, 2000);
    drop(fixture.records);
    for file in ["../../version", "current", "v1", "tables", "blobs", "blobs/0"] {
        let image = images::image(&fixture.folder.path().join("records"));
        let dir = image.path().join("records");
        fs::rename(dir.join("shards/3-0").join(file), image.path().join("lost")).unwrap();
        let error = Records::open(&dir).err();
        assert!(matches!(error, Some(StartError::Damaged { .. })), "{file}: {error:?}");
    }
}

/// These are the files that a power loss leaves on a disk that ignores syncs.
#[test]
fn a_truncated_or_zeroed_file_is_reported_as_damage_to_its_shard() {
    let fixture = Fixture::new();
    write(&fixture.shard(), 1, 2000);
    drop(fixture.records);
    let source = fixture.folder.path().join("records");
    for name in ["current", "v1", "tables/1", "blobs/0"] {
        let bytes = fs::read(source.join("shards/3-0").join(name)).unwrap();
        for damaged in [&[], &bytes[..3], &bytes[..bytes.len() / 4], &vec![0; bytes.len()]] {
            let image = images::image(&source);
            let dir = image.path().join("records");
            let tree = dir.join("shards/3-0");
            fs::remove_file(tree.join(name)).unwrap();
            fs::write(tree.join(name), damaged).unwrap();
            let error = Records::open(&dir).err();
            assert!(
                matches!(&error, Some(StartError::Damaged { file, .. }) if file.starts_with(&tree)),
                "{name} with {} bytes: {error:?}",
                damaged.len()
            );
        }
    }
}

/// Writes until killed, with batches large enough to trigger flushes and compactions.
#[test]
#[ignore = "a process of its own, started and killed by the test below"]
fn child() {
    let mut dir = String::new();
    std::io::stdin().read_line(&mut dir).unwrap();
    let records = Records::open_with(Path::new(dir.trim_end()), SMALL).unwrap();
    let shard = records.shard(SHARD);
    for number in prefix(&shard) + 1.. {
        write(&shard, number, 10_000);
        if number % 16 == 0 {
            shard.sync().unwrap();
            println!("\nsynced {number}");
        }
    }
}

fn start_child(dir: &Path) -> Child {
    let name = format!("{}::child", module_path!().split_once("::").unwrap().1);
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", &name, "--ignored", "--nocapture"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    writeln!(stdin, "{}", dir.display()).unwrap();
    child
}

#[test]
fn a_killed_process_leaves_a_prefix_with_everything_synced() {
    let folder = TempDir::new().unwrap();
    let dir = folder.path().join("records");
    let mut synced = 0;
    for round in 1..=4 {
        let mut child = start_child(&dir);
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let reported = lines.filter_map(|line| line.unwrap().strip_prefix("synced ")?.parse().ok());
        // The kill lands at an arbitrary point after this report.
        synced = reported.take(5).last().unwrap_or_else(|| panic!("round {round}: no report"));
        child.kill().unwrap();
        child.wait().unwrap();
        let records = Records::open(&dir).unwrap();
        let last = prefix(&records.shard(SHARD));
        assert_eq!(records.tally(b"own").records, last, "round {round}");
        assert!(last >= synced, "round {round}: {synced} was synced, and {last} is the last");
    }
    assert!(synced >= 4 * 5 * 16, "the rounds began anew instead of going on: {synced}");
}
