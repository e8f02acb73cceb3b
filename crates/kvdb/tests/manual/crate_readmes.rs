//! Tests the one-line examples in the READMEs of the backends and wrappers. They can't be doctests, because those
//! crates don't depend on `kvdb-client`.

use kvdb::prelude::*;
// No package of the workspace enables the feature `tracing`, so the test links this wrapper itself.
use kvdb_tracing as _;

use crate::links::ROOT;

/// Returns the line of Rust in the README of the crate in this directory.
fn example(directory: &str) -> String {
    let readme = std::fs::read_to_string(format!("{ROOT}/{directory}/README.md")).unwrap();
    let (_, block) = readme.split_once("```rust,ignore\n").unwrap();
    block.lines().next().unwrap().to_owned()
}

#[test]
fn the_example_of_each_backend_has_a_uri_of_that_backend() {
    for backend in kvdb::backends() {
        let line = example(&format!("backends/{}", kvdb::feature_of(backend.name).unwrap()));
        let uri = line.strip_prefix(r#"let kv = kvdb::connect(""#).unwrap().strip_suffix(r#"").await?;"#).unwrap();
        assert_eq!(kvdb::StoreUri::parse(uri).unwrap().conventions().factory.name, backend.name, "{line}");
    }
}

/// Returns the options, after a check that the README of the wrapper shows the same code.
macro_rules! shown {
    ($name:literal, $options:expr) => {{
        let line = format!("kv.add_wrapper({:?}, &{})?;", $name, stringify!($options));
        assert_eq!(example(concat!("wrappers/", $name)), line);
        $options
    }};
}

#[tokio::test]
async fn the_example_of_each_wrapper_adds_that_wrapper() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("calls.log");
    let log = shown!("log", Options::new().set("log_path", "calls.log")).set("log_path", path.display());
    let kv = kvdb::connect("mem:").await.unwrap();
    kv.add_wrapper("log", &log).unwrap();
    kv.add_wrapper("metrics", &shown!("metrics", Options::new())).unwrap();
    kv.add_wrapper("no-quorum", &shown!("no-quorum", Options::new().set("auto", true))).unwrap();
    kv.add_wrapper("tracing", &shown!("tracing", Options::new())).unwrap();
    assert_eq!(kv.info().wrappers.len(), 4);

    // With `auto`, calls pass while the store works.
    kv.put("greeting", "hello").await.unwrap();
    kv.close().await.unwrap();
    assert!(std::fs::read_to_string(path).unwrap().contains("greeting"));
}
