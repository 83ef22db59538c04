//! File system traits, which let tests inject torn writes, data loss and I/O errors.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use crate::runtime::priority::in_background;

#[cfg(any(test, feature = "testing"))]
#[cfg_attr(not(test), allow(dead_code, reason = "partly used only by the WAL tests"))]
pub(crate) mod faulty;

/// The write size for zero-filling. Larger writes create large pages in the page cache, which make
/// every later sync write more.
const ZEROS: usize = 16 << 10;

/// Zero-filling syncs after this many bytes. The log's syncs wait for whatever the disk is writing.
const ZEROS_PER_SYNC: u64 = 512 << 10;

/// File and directory operations. A creation, rename or removal is durable only after
/// [`Disk::sync_dir`].
pub(crate) trait Disk: Send + Sync + 'static {
    /// Creates `dir` and its missing parents. They are durable on return.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Lists the file names in `dir`, in no particular order. Skips names that are not UTF-8.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Reads a whole file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// Creates an empty file. Fails if it already exists.
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;

    /// Opens an existing file for writing.
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;

    /// Renames a file, replacing any file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes every creation, rename and removal in `dir` so far durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// The space available to this process on the file system of `path`.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;
}

/// A file open for writing. Writes are durable only after a sync.
pub(crate) trait DiskFile: Send + Sync {
    /// Length in bytes.
    fn bytes(&self) -> io::Result<u64>;

    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Extends the file with zeros to at least `bytes` and reserves the space, so that writes
    /// within that length cannot fail on a full disk.
    fn allocate(&self, bytes: u64) -> io::Result<()>;

    /// Like [`DiskFile::allocate`], but also writes the zeros, which makes later syncs cheaper: the
    /// first write to a block that is only reserved changes file system metadata.
    fn zero_fill(&self, bytes: u64) -> io::Result<()> {
        self.allocate(bytes)
    }

    /// Syncs the contents and the metadata needed to read them.
    fn sync_data(&self) -> io::Result<()>;

    /// Syncs the contents and all metadata.
    fn sync_all(&self) -> io::Result<()>;
}

/// Atomically and durably replaces the file `name` in `dir`.
pub(crate) fn replace(disk: &dyn Disk, dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = dir.join(name).with_extension("tmp");
    // If a leftover cannot be removed, `create` reports it.
    let _ = disk.remove(&temporary);
    let file = disk.create(&temporary)?;
    file.write_at(bytes, 0)?;
    file.sync_all()?;
    disk.rename(&temporary, &dir.join(name))?;
    disk.sync_dir(dir)
}

/// The real file system.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OsDisk;

impl Disk for OsDisk {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        // The last ancestor of a relative path is empty. It denotes the working directory.
        let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
        let missing: Vec<PathBuf> =
            dir.ancestors().take_while(is_missing).map(Path::to_path_buf).collect();
        for dir in missing.iter().rev() {
            // Owner-only access, because the directory will hold stored responses.
            match DirBuilder::new().mode(0o700).create(dir) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => self.sync_dir(parent(dir))?,
            }
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            names.extend(entry?.file_name().into_string().ok());
        }
        Ok(names)
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
        Ok(Box::new(OsFile(file)))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Box::new(OsFile(file)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = nix::sys::statvfs::statvfs(path)?;
        // The field widths vary by platform.
        #[allow(clippy::useless_conversion)]
        let (blocks, bytes) = (u64::from(stat.blocks_available()), u64::from(stat.fragment_size()));
        Ok(blocks.saturating_mul(bytes))
    }
}

struct OsFile(File);

impl DiskFile for OsFile {
    fn bytes(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        reserve(&self.0, bytes)?;
        // Writes nothing unless the file system cannot reserve space.
        fill(&self.0, self.bytes()?, bytes)
    }

    fn zero_fill(&self, bytes: u64) -> io::Result<()> {
        let end = self.bytes()?;
        reserve(&self.0, bytes)?;
        in_background(|| fill(&self.0, end, bytes))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }
}

/// Preallocates space, if the file system supports it.
#[cfg(target_os = "linux")]
fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    use nix::errno::Errno;
    use nix::fcntl::{FallocateFlags, fallocate};

    let length = i64::try_from(bytes).map_err(io::Error::other)?;
    loop {
        match fallocate(file, FallocateFlags::empty(), 0, length) {
            Ok(()) | Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => return Ok(()),
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
}

#[cfg(not(target_os = "linux"))]
fn reserve(_: &File, _: u64) -> io::Result<()> {
    Ok(())
}

/// Writes zeros from `offset` up to `bytes`.
fn fill(file: &File, mut offset: u64, bytes: u64) -> io::Result<()> {
    let zeros = vec![0; ZEROS];
    while offset < bytes {
        let piece = zeros.len().min(usize::try_from(bytes - offset).unwrap_or(usize::MAX));
        file.write_all_at(&zeros[..piece], offset)?;
        offset += piece as u64;
        if offset % ZEROS_PER_SYNC < piece as u64 {
            file.sync_data()?;
        }
    }
    Ok(())
}

/// The parent of `path`, or the working directory for a bare name.
fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn missing_directories_are_created_with_their_parents() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("a/b/c");
        OsDisk.create_dir(&dir).unwrap();
        OsDisk.create_dir(&dir).unwrap();
        let mode = dir.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, 0o700, "others cannot read what is in it");
    }

    #[test]
    fn allocation_extends_with_zeros_and_keeps_contents() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("file");
        let file = OsDisk.create(&path).unwrap();
        file.write_at(b"head", 0).unwrap();
        file.zero_fill(2 << 20).unwrap();
        file.allocate(3 << 20).unwrap();
        file.zero_fill(1 << 20).unwrap();
        file.allocate(1 << 20).unwrap();
        assert_eq!(file.bytes().unwrap(), 3 << 20);
        let content = OsDisk.read(&path).unwrap();
        assert_eq!(&content[..4], b"head");
        assert!(content[4..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn zero_fill_is_the_fallback_for_preallocation() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("file");
        let file = File::create_new(&path).unwrap();
        file.write_all_at(b"head", 0).unwrap();
        fill(&file, 4, (2 << 20) + 5).unwrap();
        fill(&file, (2 << 20) + 5, 7).unwrap();
        let content = OsDisk.read(&path).unwrap();
        assert_eq!(content.len(), (2 << 20) + 5);
        assert_eq!(&content[..4], b"head");
        assert!(content[4..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn creating_a_file_that_exists_fails() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("file");
        OsDisk.create(&path).unwrap();
        let error = OsDisk.create(&path).err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        OsDisk.rename(&path, &root.path().join("other")).unwrap();
        assert_eq!(OsDisk.list(root.path()).unwrap(), ["other"]);
        OsDisk.remove(&root.path().join("other")).unwrap();
        OsDisk.sync_dir(root.path()).unwrap();
        assert_eq!(OsDisk.list(root.path()).unwrap(), [""; 0]);
    }
}
