//! Embeds the dashboard's files, which need no build step of their own.

use std::fmt::Write;
use std::path::Path;
use std::{env, fs, io};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=dashboard");
    let mut names = Vec::new();
    list(Path::new("dashboard"), &mut names)?;
    names.sort();
    let mut table = String::from("&[");
    for name in names {
        write!(table, "({name:?}, include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/\", {name:?}))),")?;
    }
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("files.rs"), table + "]")?)
}

fn list(directory: &Path, names: &mut Vec<String>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() { list(&path, names)? } else { names.push(path.display().to_string()) }
    }
    Ok(())
}
