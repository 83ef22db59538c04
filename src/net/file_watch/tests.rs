use std::num::ParseIntError;
use std::path::PathBuf;

use tempfile::TempDir;

use super::*;

/// Allows for one-second polling on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Two files with a number each; their sum is the value.
struct Numbers(Vec<PathBuf>);

impl Files for Numbers {
    type Value = u64;
    type Error = ParseIntError;
    const LABEL: &'static str = "numbers";

    fn paths(&self) -> Vec<&Path> {
        self.0.iter().map(PathBuf::as_path).collect()
    }

    fn read(&self) -> Result<u64, ParseIntError> {
        let texts = self.0.iter().map(|path| fs::read_to_string(path).unwrap_or_default());
        texts.map(|text| text.parse::<u64>()).sum()
    }
}

struct Folder(TempDir);

impl Folder {
    fn with(texts: [&str; 2]) -> Self {
        let folder = Self(tempfile::tempdir().unwrap());
        folder.put(0, texts[0]);
        folder.put(1, texts[1]);
        folder
    }

    fn numbers(&self) -> Numbers {
        Numbers(["0", "1"].map(|name| self.0.path().join(name)).to_vec())
    }

    /// Replaces a file atomically.
    fn put(&self, index: usize, text: &str) {
        let new = self.0.path().join("new");
        fs::write(&new, text).unwrap();
        fs::rename(new, &self.numbers().0[index]).unwrap();
    }
}

/// Waits until the value is `wanted`.
async fn until(numbers: &Watched<u64>, wanted: u64) {
    let mut published = numbers.published.clone();
    let found = published.wait_for(|published| *published.value == wanted);
    assert!(timeout(TIMEOUT, found).await.is_ok_and(|found| found.is_ok()));
}

/// Waits for one more complete poll.
async fn until_looked(numbers: &Watched<u64>) {
    let mut published = numbers.published.clone();
    for _ in 0..2 {
        let looks = published.borrow().looks;
        let _ = numbers.demand.try_send(());
        let looked = published.wait_for(|published| published.looks > looks);
        assert!(timeout(TIMEOUT, looked).await.is_ok_and(|looked| looked.is_ok()));
    }
}

#[tokio::test]
async fn a_change_of_any_file_is_seen() {
    let folder = Folder::with(["1", "2"]);
    let numbers = Watched::start(folder.numbers()).unwrap();
    assert_eq!(*numbers.value(), 3);
    folder.put(0, "10");
    until(&numbers, 12).await;
    folder.put(1, "20");
    until(&numbers, 30).await;
}

#[test]
fn a_reload_is_logged_only_once_its_value_is_in_use() {
    let folder = Folder::with(["1", "2"]);
    let (publish, published) = watch::channel(SharedValue { value: Arc::new(0), looks: 0 });
    let (demand, demanded) = sync_channel(1);
    demand.send(()).unwrap();
    drop(demand);

    let (note, in_use) = sync_channel(8);
    let log = tracing_subscriber::fmt().with_writer(move || {
        note.try_send(*published.borrow().value).unwrap();
        io::sink()
    });
    // With one dispatcher, a test on another thread would disable the line for this one too.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    tracing::subscriber::with_default(log.finish(), || {
        run(Poller::of(folder.numbers()), &demanded, &publish);
    });

    assert_eq!(Vec::from_iter(in_use.try_iter()), [3]);
}

#[tokio::test]
async fn broken_or_missing_files_keep_the_previous_value() {
    let folder = Folder::with(["1", "2"]);
    let numbers = Watched::start(folder.numbers()).unwrap();
    folder.put(1, "x");
    until_looked(&numbers).await;
    assert_eq!(*numbers.value(), 3);
    fs::remove_file(&folder.numbers().0[1]).unwrap();
    until_looked(&numbers).await;
    assert_eq!(*numbers.value(), 3);
    folder.put(1, "3");
    until(&numbers, 4).await;
}

#[tokio::test]
async fn files_that_cannot_be_used_are_refused_or_waited_for() {
    let folder = Folder::with(["1", "x"]);
    assert!(Watched::start(folder.numbers()).is_err());
    let numbers = Watched::start_lenient(folder.numbers());
    assert_eq!(*numbers.value(), 0);
    folder.put(1, "2");
    until(&numbers, 3).await;
}

#[test]
fn reloads_on_a_miss_are_rate_limited() {
    let folder = Folder::with(["1", "2"]);
    let mut poller = Poller::of(folder.numbers());
    assert!(poller.poll(false).is_some(), "the first look");
    assert!(poller.poll(false).is_none() && poller.poll(true).is_none(), "they were read just now");
    poller.read_at = Instant::now().checked_sub(FORCED_READ_INTERVAL).unwrap();
    assert!(poller.poll(false).is_none(), "they have not changed");
    assert!(poller.poll(true).is_some());
    assert!(poller.poll(true).is_none());
}

#[tokio::test]
async fn the_thread_ends_with_its_last_user() {
    let folder = Folder::with(["1", "2"]);
    let numbers = Watched::start(folder.numbers()).unwrap();
    let mut published = numbers.published.clone();
    drop(numbers);
    let ended = async { while published.changed().await.is_ok() {} };
    assert!(timeout(TIMEOUT, ended).await.is_ok());
}
