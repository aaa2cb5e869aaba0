//! Links a copy of Lua's string table with a better hash, in place of the one that `mlua` bundles.
//!
//! Lua 5.1 hashes at most 32 characters of a string. Jobs of one kind differ only in a few, so they collide, and a script
//! that reads many takes quadratic time. The copy hashes up to 4,096.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

const ORIGINAL_STEP: &str = "(l>>5)+1";
const STEP: &str = "(l>>12)+1";
const SOURCE: &str = "lstring.c";
/// Set in the child process.
const LISTS_SOURCES: &str = "LOCKGATE_LIST_LUA_SOURCES";

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    if env::var_os(LISTS_SOURCES).is_some() {
        return lua_src::Build::new().opt_level("0").try_build(lua_src::Lua51).map(drop);
    }
    println!("cargo::rerun-if-changed=build.rs");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let original = find_source(&out)?;
    let text = fs::read_to_string(&original)?;
    assert_eq!(text.matches(ORIGINAL_STEP).count(), 1, "{} has another hash function", original.display());
    fs::write(out.join(SOURCE), text.replace(ORIGINAL_STEP, STEP))?;
    // The linker then has no reason to take the original from its archive.
    cc::Build::new()
        .file(out.join(SOURCE))
        .include(original.with_file_name(""))
        .warnings(false)
        .link_lib_modifier("+whole-archive")
        .try_compile("lua_strings")?;
    Ok(())
}

/// `lua-src` does not export its directory, but the compiler's dependency files name it.
fn find_source(out: &Path) -> Result<PathBuf> {
    let mut child = Command::new(env::current_exe()?);
    child.env(LISTS_SOURCES, "1").env("CFLAGS", "-MD").stdout(Stdio::null());
    assert!(child.status()?.success(), "Lua does not compile");
    let mut files = fs::read_dir(out.join("lib"))?.flatten().map(|entry| entry.path());
    let listing = files.find(|file| file.to_string_lossy().ends_with("lstring.d")).ok_or("no dependency file")?;
    let rule = fs::read_to_string(listing)?.replace("\\\n", "");
    let directory = rule.split_once(": ").and_then(|(_, sources)| sources.split_once(SOURCE)).ok_or("no source")?.0;
    Ok(Path::new(&directory.trim_start().replace("\\ ", " ")).join(SOURCE))
}
