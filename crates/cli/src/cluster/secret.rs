//! `lockgate cluster secret`: generates or rotates a cluster secret. Only finishing a rotation needs a connection.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use lockgate_server::data_dir::accepts_derived_key;
use lockgate_server::{ClusterKey, ServerError};
use lockgate_wire::Uid;
use serde_json::json;

use crate::args::Global;
use crate::failure::Failure;
use crate::{connect, output};

#[derive(Debug, Args)]
pub(crate) struct Secret {
    /// Write the secret to a new file readable only by its owner, instead of printing it
    #[arg(long, value_name = "F")]
    file: Option<PathBuf>,
    /// Generate a replacement for this cluster's lost secret; the id is in `identity` in a data directory
    #[arg(long, value_name = "ID", value_parser = parse_cluster)]
    cluster: Option<Uid>,
    /// Start a rolling rotation: generate a new secret, followed by the current one from this file
    #[arg(long, value_name = "F", conflicts_with_all = ["cluster", "finish_rotation"])]
    rotate: Option<PathBuf>,
    /// Finish a rotation, once every node runs with this file: keep only its new secret or credential
    #[arg(long, value_name = "F", conflicts_with = "cluster")]
    finish_rotation: Option<PathBuf>,
    /// Finish without checking that the cluster rejects the API key admin, which the previous secret derives
    #[arg(long, requires = "finish_rotation")]
    keep_admin_key: bool,
}

pub(crate) fn parse_cluster(text: &str) -> Result<Uid, String> {
    Uid::parse(text).ok_or_else(|| "a cluster id has 32 hexadecimal digits".into())
}

/// Fails while the previous secret still gives access through the key that it derives. Only the operator can revoke
/// that key without locking anybody out.
async fn check_admin_key_revoked(both: &ClusterKey, global: &Global) -> Result<(), Failure> {
    let catalog = super::transfer::current_catalog(global).await?;
    let cluster = catalog.view().cluster_id;
    if cluster != both.cluster {
        return Err(Failure::Usage(format!(
            "the secret is for cluster {}, but the broker is in cluster {cluster}; check --server",
            both.cluster
        )));
    }
    if accepts_derived_key(&catalog.view(), both) {
        let message = "the previous secret derives the API key admin, which is still valid; create another key with its \
             grants and run `lockgate key delete admin`, or pass --keep-admin-key";
        return Err(Failure::Usage(message.into()));
    }
    Ok(())
}

fn key(args: &Secret, global: &Global) -> Result<ClusterKey, Failure> {
    let no_entropy = |errno| Failure::Server(ServerError::Entropy { errno });
    let Some(file) = args.rotate.as_ref().or(args.finish_rotation.as_ref()) else {
        return args.cluster.map_or_else(ClusterKey::generate, ClusterKey::generate_for).map_err(no_entropy);
    };
    let unusable = |error| Failure::Server(ServerError::ClusterKey { file: file.clone(), error });
    let old = ClusterKey::read(file).map_err(unusable)?;
    if args.rotate.is_some() {
        ClusterKey::generate_for(old.cluster).map_err(no_entropy)?.replacing(old).map_err(unusable)
    } else if old.previous.is_some() {
        if !args.keep_admin_key && old.secret.shared().is_some() {
            connect::run(global, check_admin_key_revoked(&old, global))?;
        }
        Ok(ClusterKey { previous: None, ..old })
    } else {
        Err(Failure::Usage(format!("{} has only one secret; give the file that --rotate wrote", file.display())))
    }
}

pub(crate) fn run(args: &Secret, global: &Global) -> Result<(), Failure> {
    let key = key(args, global)?;
    let (cluster, secret) = (key.cluster.to_string(), key.reveal());
    let Some(file) = &args.file else {
        return output::print(global, || secret.clone(), || json!({ "cluster": cluster, "secret": secret }));
    };
    let name = file.display().to_string();
    write(file, &secret).map_err(Failure::io(format!("writing the secret to {name}")))?;
    output::confirm(
        global,
        || match args.cluster {
            None if args.rotate.is_some() => format!(
                "wrote the new and the previous secret of cluster {cluster} to {name}; restart every node with it, one \
                 at a time, then run `lockgate cluster secret --finish-rotation {name}`"
            ),
            None if args.finish_rotation.is_some() => format!(
                "wrote the new secret of cluster {cluster} to {name}; restart every node with it, one at a time"
            ),
            None => format!("wrote the secret of the new cluster {cluster} to {name}; copy it to every node"),
            Some(_) => format!(
                "wrote a replacement secret for cluster {cluster} to {name}; copy it to every node, and stop all \
                 nodes before starting any with it"
            ),
        },
        || json!({ "cluster": cluster, "file": name }),
    )
}

/// Writes a new file. One that is there may be all that lets a cluster's nodes start again.
pub(super) fn write(file: &Path, secret: &str) -> io::Result<()> {
    let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file);
    let mut opened = opened.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => io::Error::new(
            io::ErrorKind::AlreadyExists,
            "the file exists, and nodes that use its secret cannot start without it; choose another file",
        ),
        _ => error,
    })?;
    writeln!(opened, "{secret}")?;
    opened.sync_all()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_secrets_file_is_its_owners_alone_and_never_written_over() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("secret");
        write(&file, "one").unwrap();
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let refused = write(&file, "another").unwrap_err();
        assert!(refused.to_string().contains("cannot start without it"), "{refused}");
        assert_eq!(fs::read_to_string(&file).unwrap(), "one\n");
    }
}
