//! Backup locations as object stores: a directory, or a bucket of S3, Google or Azure.

mod cloud;
mod directory;
mod location;

use std::error::Error;
use std::io::Read;
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryStreamExt};
use object_store::path::Path;
use object_store::{GetResultPayload, ObjectStore, ObjectStoreExt, PutMode};

pub(crate) use self::cloud::Retries;
use self::directory::Access;
pub(crate) use self::location::Location;

/// The objects at a [`Location`].
pub(crate) struct ObjectStorage {
    location: Location,
    backend: Backend,
}

enum Backend {
    /// Opened for each call, because it may be mounted or repaired at any time.
    Directory(std::path::PathBuf),
    Bucket(Result<Arc<dyn ObjectStore>, String>, Path),
}

impl ObjectStorage {
    /// Contacts nothing. If the location is unusable, each call reports why.
    pub(crate) fn new(location: Location, retries: Retries) -> Self {
        let backend = match &location {
            Location::Directory(root) => Backend::Directory(root.clone()),
            Location::Bucket(bucket) => {
                Backend::Bucket(cloud::client(bucket, retries), bucket.prefix.clone())
            }
        };
        Self { location, backend }
    }

    /// The store, and the path of `name` in it.
    async fn open(&self, name: &str, access: Access) -> io::Result<(Arc<dyn ObjectStore>, Path)> {
        let (store, prefix) = match &self.backend {
            Backend::Directory(root) => (directory::open(root, name, access).await?, ""),
            Backend::Bucket(client, prefix) => {
                (client.clone().map_err(io::Error::other)?, prefix.as_ref())
            }
        };
        let path = format!("{prefix}/{name}");
        Ok((store, Path::parse(path).map_err(io::Error::other)?))
    }
}

impl fmt::Display for ObjectStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.location.fmt(f)
    }
}

impl cluster::backup::ObjectStore for ObjectStorage {
    fn put(&self, name: String, bytes: Bytes, exclusive: bool) -> BoxFuture<'_, io::Result<()>> {
        let mode = if exclusive { PutMode::Create } else { PutMode::Overwrite };
        async move {
            let (store, path) = self.open(&name, Access::Write).await?;
            store.put_opts(&path, bytes.into(), mode.into()).await.map_err(io_error)?;
            if let Backend::Directory(root) = &self.backend {
                directory::keep_owner(root, name).await;
            }
            Ok(())
        }
        .boxed()
    }

    fn get(&self, name: String) -> BoxFuture<'_, io::Result<Bytes>> {
        async move {
            let (store, path) = self.open(&name, Access::Existing).await?;
            let object = store.get(&path).await.map_err(io_error)?;
            let GetResultPayload::File(mut file, _) = object.payload else {
                return object.bytes().await.map_err(io_error);
            };

            // The library is not optimized, and would clear its buffer byte by byte.
            let read = move || {
                let mut bytes = Vec::new();
                file.read_to_end(&mut bytes).map(|_| Bytes::from(bytes))
            };
            tokio::task::spawn_blocking(read).await?
        }
        .boxed()
    }

    fn list(&self, folder: &'static str) -> BoxFuture<'_, io::Result<Vec<String>>> {
        async move {
            let (store, path) = self.open(folder, Access::List).await?;
            let listed = store.list_with_delimiter(Some(&path)).await.map_err(io_error)?;
            let names = listed.objects.iter().filter_map(|object| object.location.filename());
            let separator = if folder.is_empty() { "" } else { "/" };
            Ok(names.map(|name| format!("{folder}{separator}{name}")).collect())
        }
        .boxed()
    }

    fn list_after(
        &self,
        folder: &'static str,
        name: String,
    ) -> BoxFuture<'_, io::Result<Vec<String>>> {
        async move {
            let (store, path) = self.open(folder, Access::List).await?;
            let (_, offset) = self.open(&name, Access::Existing).await?;
            let listed = store.list_with_offset(Some(&path), &offset).try_collect::<Vec<_>>().await;
            let prefix = format!("{path}/");
            let names = listed.map_err(io_error)?.into_iter().filter_map(|object| {
                let file = object.location.as_ref().strip_prefix(&prefix)?;
                (!file.contains('/')).then(|| format!("{folder}/{file}"))
            });
            // Some services, such as Azurite, ignore the offset.
            Ok(names.filter(|it| *it > name).collect())
        }
        .boxed()
    }

    fn exists(&self, name: String) -> BoxFuture<'_, io::Result<bool>> {
        async move {
            let (store, path) = self.open(&name, Access::Existing).await?;
            match store.head(&path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(false),
                result => result.map(|_| true).map_err(io_error),
            }
        }
        .boxed()
    }

    fn prefers_lookups(&self) -> bool {
        matches!(self.backend, Backend::Bucket(..))
    }

    fn delete(&self, name: String) -> BoxFuture<'_, io::Result<()>> {
        async move {
            let (store, path) = self.open(&name, Access::Existing).await?;
            match store.delete(&path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(()),
                result => result.map_err(io_error),
            }
        }
        .boxed()
    }
}

/// Keeps only the root cause. The other layers repeat it, with URLs and retry settings.
fn io_error(error: object_store::Error) -> io::Error {
    let kind = match error {
        object_store::Error::NotFound { .. } => io::ErrorKind::NotFound,
        object_store::Error::AlreadyExists { .. } => io::ErrorKind::AlreadyExists,
        _ => io::ErrorKind::Other,
    };
    let mut cause: &dyn Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    io::Error::new(kind, cause.to_string())
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::PermissionsExt;
    use std::time::UNIX_EPOCH;

    use cluster::backup::ObjectStore as _;

    use super::{Bytes, Location, ObjectStorage, Retries, io};

    #[tokio::test]
    async fn directory_is_a_private_store_without_leftovers() {
        let parent = tempfile::tempdir().unwrap();
        let root = parent.path().join("a b/é");
        let store = ObjectStorage::new(Location::Directory(root.clone()), Retries::Few);
        let put = |text| store.put("parts/1".to_owned(), Bytes::from(text), true);
        assert!(put("unmounted").await.is_err() && store.list("parts").await.is_err());
        assert!(!root.exists());
        std::os::unix::fs::symlink("volume", parent.path().join("a b")).unwrap();
        fs::create_dir(parent.path().join("volume")).unwrap();
        fs::create_dir_all(&root).unwrap();
        assert!(store.list("parts").await.unwrap().is_empty());
        put("first").await.unwrap();
        assert_eq!(put("second").await.unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(store.get("parts/1".to_owned()).await.unwrap(), "first");
        assert_eq!(fs::metadata(root.join("parts")).unwrap().permissions().mode() & 0o777, 0o700);

        let [abandoned, unfinished] = [2, 3].map(|n| root.join(format!("parts/{n:020}#1")));
        let foreign = root.join("parts/invoice#1");
        for old in [&abandoned, &foreign] {
            File::create(old).unwrap().set_modified(UNIX_EPOCH).unwrap();
        }
        File::create(&unfinished).unwrap();
        assert_eq!(store.list("parts").await.unwrap(), ["parts/1"]);
        assert!(!abandoned.exists() && unfinished.exists() && foreign.exists());

        for _ in 0..2 {
            store.delete("parts/1".to_owned()).await.unwrap();
        }
        let missing = store.get("parts/1".to_owned()).await.unwrap_err();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
    }
}
