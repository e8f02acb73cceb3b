//! Tests that the password file is reloaded when the password changes while a handle is open.

use kvdb_core::{Event, KvdbExt, Options};

use super::shared_server::{handle, sql};
use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn the_password_file_is_read_again_after_a_refusal() {
    let server = Postgres::start(PostgresSetup::default().auth()).unwrap();
    let config = with!(owner(), username = Some("app".to_owned()));
    let run = |text: &str| sql(&server, &config, text);
    run("CREATE ROLE app LOGIN PASSWORD 'old'; CREATE SCHEMA @ AUTHORIZATION app");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "old").unwrap();
    let options = Options::new().set("password_file", file.path().display()).read_password_file().unwrap();
    let kv = handle(&server, &config, options).await;
    let mut watch = kv.watch_tree("").await.unwrap();
    std::fs::write(&file, "new\n").unwrap();
    run("ALTER ROLE app PASSWORD 'new'");
    run("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'app'");
    run("SELECT @.put(true, 'a', '1', NULL, NULL, 0)");
    let arrived = async { while !matches!(watch.next().await.unwrap().unwrap(), Event::Put(_)) {} };
    tokio::time::timeout(SOON, arrived).await.unwrap();
}
