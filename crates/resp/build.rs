//! Compiles Lua 5.1 with the user header in `lua/`. `mlua` links no copy of its own.
#![allow(unsafe_code, reason = "lua-src takes compiler flags only from the environment")]

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=lua");
    // On arm64, a fused multiply-add would give `%` other results for large numbers than on x86-64.
    let flags = env::var("CFLAGS").unwrap_or_default() + " -Ilua -DLUA_USER_H=<whole_string_hash.h> -ffp-contract=off";
    // SAFETY: this process has no other thread.
    unsafe { env::set_var("CFLAGS", flags) };
    let lua = lua_src::Build::new().build(lua_src::Lua51);
    println!("cargo::rustc-link-search=native={}", lua.lib_dir().display());
    // Most of the callers are in a dependency, so the linker does not know yet which parts they need.
    lua.libs().iter().for_each(|name| println!("cargo::rustc-link-lib=static:+whole-archive={name}"));
}
