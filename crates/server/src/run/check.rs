//! `config check`: the steps of a start that can fail because of the configuration, without their effects.
//!
//! It creates no file, takes no lock, listens on no port and opens no connection, so it may run beside the broker.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::ServerError;
use super::clients::{bind, bind_listener};
use super::inputs::Inputs;
use crate::config::store_url::StoreUrl;
use crate::config::{Backend, Config, Origin, Value};
use crate::data_dir::{DataDir, Inspection};

/// The permission bits of other users; those of the group are three places higher.
const READ: u32 = 0o4;
const SEARCH: u32 = 0o1;

/// What a check has found in a configuration with which a node starts.
#[derive(Debug)]
pub struct Checked {
    /// Probable mistakes that do not prevent startup.
    pub warnings: Vec<String>,
    /// The user that the node must run as, if root has checked another user's data directory.
    pub user_id: Option<u32>,
}

/// Checks whether a node would start with this configuration, once a running one has stopped.
///
/// # Errors
/// The start would fail, with this error.
pub fn check(config: &Config) -> Result<Checked, ServerError> {
    let inputs = Inputs::load(config)?;
    let mut warnings = [inputs.certificates.warnings(), config.warnings.clone()].concat();
    let addresses_in_use = try_addresses(config)?;
    let cluster = inputs.cluster_key.as_ref().zip(config.cluster.as_ref().map(|cluster| cluster.entry));
    let directory = match DataDir::inspect(&config.data_dir, config.node, cluster) {
        Ok(directory) => directory,
        // A service usually names its directory with a flag, and has another working directory.
        Err(error) if has_default_directory(config) && !config.data_dir.exists() => {
            warnings.push(format!("with the default data_dir, {error}; to check another directory, add --data-dir"));
            Inspection::default()
        }
        Err(error) => return Err(ServerError::DataDir(error)),
    };
    if !directory.is_in_use {
        let excuse = "this is expected if the broker is running";
        warnings.extend(addresses_in_use.iter().map(|error| format!("{error} ({excuse})")));
    }
    if let Backend::Postgres(Some(source)) = &config.metadata
        && let Err(problem) = crate::postgres::check_files(source)
    {
        // A broker that has a catalog serves its partitions without the database.
        let is_broker = config.cluster.as_ref().is_some_and(|cluster| !cluster.profile.lacks_broker_role);
        let error = ServerError::Database(problem);
        if !(is_broker && directory.has_identity) {
            return Err(error);
        }
        warnings.push(error.to_string());
    }
    // The node starts without its store, because a mount may come later.
    if let Some(StoreUrl::Directory(path)) = &config.object_store.url
        && !path.is_dir()
    {
        warnings.push(format!("{} (object_store.url) is no directory; backups fail until it exists", path.display()));
    }
    if let Some(user) = directory.other_owner {
        warnings.extend(named_files(config).iter().filter_map(|file| unreadable(file, user)));
    }
    Ok(Checked { warnings, user_id: directory.other_owner })
}

/// Binds and releases each address. Returns the errors of those in use, which the running broker may hold.
fn try_addresses(config: &Config) -> Result<Vec<ServerError>, ServerError> {
    let mut errors: Vec<ServerError> = config.listeners.iter().filter_map(|one| bind_listener(one).err()).collect();
    errors.extend(config.cluster.as_ref().and_then(|cluster| bind("other nodes", cluster.peer_listen).err()));
    errors.extend(bind("admin", config.admin_listen).err());
    let is_in_use =
        |found: &ServerError| matches!(found, ServerError::Bind { error, .. } if error.kind() == ErrorKind::AddrInUse);
    errors.into_iter().map(|error| if is_in_use(&error) { Ok(error) } else { Err(error) }).collect()
}

fn has_default_directory(config: &Config) -> bool {
    config.origins.iter().any(|(name, _, origin)| name == "data_dir" && *origin == Origin::Default)
}

/// The configuration file and the files that settings name, each once.
fn named_files(config: &Config) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for (_, value, origin) in &config.origins {
        if let Origin::File { path, .. } = origin {
            files.push(PathBuf::from(path));
        }
        if let Value::File(Some(path)) = value {
            files.push(path.clone());
        }
    }
    files.sort();
    files.dedup();
    files
}

/// A warning if only root can read the file. The service's groups are unknown, so any group but root's counts as one.
fn unreadable(file: &Path, user: u32) -> Option<String> {
    let denies = |path: &Path, bit: u32| {
        fs::metadata(path).is_ok_and(|found| {
            let by_group = found.gid() != 0 && found.mode() & (bit << 3) != 0;
            found.uid() != user && !by_group && found.mode() & bit == 0
        })
    };
    let real = fs::canonicalize(file).ok()?;
    let directory = real.ancestors().skip(1).find(|directory| denies(directory, SEARCH));
    let closed = directory.or_else(|| denies(&real, READ).then_some(real.as_path()))?;
    Some(format!(
        "user id {user}, who owns the data directory, cannot read {}; change the owner or the mode of {}",
        file.display(),
        closed.display()
    ))
}
