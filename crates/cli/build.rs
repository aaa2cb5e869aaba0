//! Determines the build id: `LOCKGATE_BUILD_ID` if set, otherwise the checkout's commit, otherwise `unknown`.
//!
//! Rerunning this script recompiles the package's tests too. In a debug build, `src/version.rs` therefore reads the
//! commit from the reflog where possible, so that a new commit recompiles only the binary.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

const GIT: &str = "../../.git";
const COMMIT_DIGITS: usize = 8;
/// The id is sent in every handshake, and is part of a metric label.
const ID_BYTES_MAX: usize = 64;

fn main() {
    println!("cargo::rustc-check-cfg=cfg(build_id_from_reflog)");
    println!("cargo::rerun-if-env-changed=LOCKGATE_BUILD_ID");
    let given = env::var_os("LOCKGATE_BUILD_ID").filter(|id| !id.is_empty());
    let id = given.map(|id| id.to_string_lossy().into_owned()).or_else(commit).unwrap_or_else(|| "unknown".into());
    let is_identifier = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if id.len() <= ID_BYTES_MAX && id.split('.').all(is_identifier) {
        println!("cargo::rustc-env=BUILD_ID={id}");
    } else {
        println!(
            "cargo::error=LOCKGATE_BUILD_ID is {id:?}; expected at most {ID_BYTES_MAX} ASCII letters, digits, hyphens \
             and separating dots"
        );
    }
}

/// Returns the abbreviated commit, and arranges for a rebuild when it changes.
fn commit() -> Option<String> {
    let commit = git(&["rev-parse", "--verify", "HEAD"])?;
    let reflog = fs::read_to_string(format!("{GIT}/logs/HEAD")).unwrap_or_default();
    let is_logged = reflog.lines().next_back().and_then(|entry| entry.split(' ').nth(1)) == Some(&commit);
    watch("HEAD");
    if is_logged && env::var("PROFILE").as_deref() == Ok("debug") {
        println!("cargo::rustc-cfg=build_id_from_reflog");
    } else {
        watch("refs/heads");
        watch("reftable");
    }
    commit.get(..COMMIT_DIGITS).map(str::to_owned)
}

/// Skips a missing path, which would rerun the script in every build.
fn watch(git_path: &str) {
    if let Some(path) = git(&["rev-parse", "--git-path", git_path]).filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={path}");
    }
}

/// Naming the Git directory keeps unpacked sources from taking the commit of an enclosing repository.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(["--git-dir", GIT]).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
