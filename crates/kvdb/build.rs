//! Sets `KVDB_GUIDE` to the directory of the guide's pages, relative to `src`.
//!
//! `guide` is a symbolic link to `docs`, which becomes a real directory in the package. Git for Windows checks it out as a text
//! file instead.

fn main() {
    let directory = if std::path::Path::new("guide").is_dir() { "../guide/" } else { "../../../docs/" };
    println!("cargo::rustc-env=KVDB_GUIDE={directory}");
    println!("cargo::rerun-if-changed=build.rs");
}
