//! `oncegate cluster prepare`: creates a node's store, for a service that must never create one.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, chown, lchown};
use std::path::{Path, PathBuf};

use clap::Args;
use cluster::prepare_directory;
use rustix::process::geteuid;

use super::backups::load;
use crate::cli::data_dir::{IDENTITY, failed, has_node, refuse_unexpanded, require_prepared};
use crate::cli::{CliError, may_form_cluster};
use crate::net::object_storage::Location;
use crate::server::mounts;

#[derive(Debug, Args)]
pub(super) struct PrepareArgs {
    /// The node's process file. If you are root, its owner gets the directories
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Fail if the data directory has no store, instead of creating one
    #[arg(long)]
    no_create: bool,
}

pub(super) fn run(args: &PrepareArgs) -> Result<(), CliError> {
    let process = load(&args.config)?;
    let node = process.node.as_ref().ok_or("it has no [node]").map_err(failed(&args.config))?;
    refuse_unexpanded(&node.data_dir)?;
    let dir = std::path::absolute(&node.data_dir).map_err(failed(&node.data_dir))?;
    require_mounts(&dir)?;
    if args.no_create {
        require_prepared(&dir, Some(&args.config))?;
    }

    let config = fs::metadata(&args.config).map_err(failed(&args.config))?;
    let owner = Some(&config).filter(|it| geteuid().is_root() && it.uid() != 0);
    if let Some(Location::Directory(backup)) = &process.runtime.backup
        && let Err(error) = prepare_backup(backup, owner)
    {
        // A new cluster would wait for the directory, whereas a running one serves without it.
        if may_form_cluster(&process) {
            return Err(error);
        }
        eprintln!("warning: {error}");
    }

    if has_node(&dir) {
        println!("{} already has a store, which was not changed", dir.display());
        return Ok(());
    }
    let new_parents: Vec<_> = dir.ancestors().skip(1).take_while(|it| !it.exists()).collect();
    prepare_directory(&dir, &process.cluster.name, node.id, process.cluster.shards)?;
    if let Some(owner) = owner {
        hand_over(&dir, &new_parents, owner).map_err(failed(&dir))?;
    }

    println!("created an empty store for node {} in {}", node.id, dir.display());
    if device(&dir) == device(Path::new("/")) {
        println!("it is on the root file system, not on a volume of its own");
    }
    Ok(())
}

/// What is written beneath an absent mount would be found again whenever that mount fails.
fn require_mounts(path: &Path) -> Result<(), CliError> {
    let Some(point) = mounts::absent_above(path) else { return Ok(()) };
    Err(failed(path)(format!(
        "nothing is mounted on {}, which /etc/fstab or a mount unit declares; mount it first",
        point.display()
    )))
}

fn hand_over(dir: &Path, new_parents: &[&Path], owner: &Metadata) -> io::Result<()> {
    let (user, group) = (Some(owner.uid()), Some(owner.gid()));
    lchown(dir.join(IDENTITY), user, group)?;
    chown(dir, user, group)?;
    new_parents.iter().try_for_each(|parent| lchown(parent, user, group))
}

/// Never creates the directory: a new cluster takes an empty one as proof that it has nothing to
/// restore.
fn prepare_backup(dir: &Path, owner: Option<&Metadata>) -> Result<(), CliError> {
    require_mounts(dir)?;
    let found = match fs::metadata(dir) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(failed(dir)("the backup directory does not exist; mount or create it"));
        }
        // A file server may deny root what it allows the node's user.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
        Err(error) => return Err(failed(dir)(error)),
    };
    let Some(owner) = owner.filter(|it| it.uid() != found.uid()) else { return Ok(()) };

    // Any other owner may be another host's node, which must keep its access.
    if found.uid() != 0 || chown(dir, Some(owner.uid()), Some(owner.gid())).is_err() {
        eprintln!(
            "warning: the backup directory {} belongs to user {}, but this node runs as user {}; \
             give the nodes the same user ID on every host, and make it the directory's owner",
            dir.display(),
            found.uid(),
            owner.uid()
        );
    }
    Ok(())
}

fn device(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|it| it.dev())
}
