//! Prints the public items in a rustdoc JSON file, with the library of `cargo public-api`. That command takes minutes
//! to compile, mostly for registry access.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let file = std::env::args_os().nth(1).ok_or("usage: list-api RUSTDOC_JSON")?;
    print!("{}", public_api::Builder::from_rustdoc_json(file).omit_blanket_impls(true).build()?);
    Ok(())
}
