//! Opens each store with every name and every form of endpoint in the manual's table for `kvdb::new`.

use std::time::Duration;

use kvdb::prelude::*;
use tokio::net::{TcpListener, UnixListener};

const PAGE: &str = include_str!("../../../../docs/stores.md");

fn code_spans(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

async fn open(name: &str, endpoint: &str) -> Handle {
    kvdb::new(name, "app", &[endpoint], Options::new()).await.unwrap()
}

/// Checks that the store connects to `endpoint`, where `accept` listens.
async fn assert_connects<T>(name: &str, endpoint: &str, accept: impl Future<Output = std::io::Result<T>>) {
    let options =
        if kvdb::feature_of(name) == Some("postgres") { Options::new().username("app") } else { Options::new() };
    let read =
        async { kvdb::new(name, "app", &[endpoint], options.timeout(Duration::from_secs(60))).await?.get("a").await };
    tokio::select! {
        accepted = accept => drop(accepted.unwrap()),
        read = read => unreachable!("{name} has not connected to {endpoint}: {read:?}"),
    }
}

async fn assert_reaches_its_store(name: &str, form: &str) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(form.rsplit('/').next().unwrap());
    let endpoint = path.to_str().unwrap();
    match form {
        "/run/postgresql" => {
            std::fs::create_dir(&path).unwrap();
            assert_connects(name, endpoint, UnixListener::bind(path.join(".s.PGSQL.5432")).unwrap().accept()).await;
        }
        "/run/redis.sock" => assert_connects(name, endpoint, UnixListener::bind(&path).unwrap().accept()).await,
        "app.redb" => {
            open(name, endpoint).await.close().await.unwrap();
            assert!(path.is_file());
        }
        "cache" => {
            let kv = open(name, form).await;
            kv.put("a", "1").await.unwrap();
            assert!(kvdb::connect("mem:cache?domain=app").await.unwrap().get("a").await.unwrap().is_some());
        }
        _ => {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let endpoint =
                form.strip_suffix("host:port").unwrap().to_owned() + &listener.local_addr().unwrap().to_string();
            assert_connects(name, &endpoint, listener.accept()).await;
        }
    }
}

#[tokio::test]
async fn each_name_and_endpoint_of_the_table_reaches_its_store() {
    let table = PAGE.split_once("| store | names | each endpoint is |\n|---|---|---|\n").unwrap().1;
    let mut listed = Vec::new();
    for row in table.lines().take_while(|line| line.starts_with('|')) {
        let cells: Vec<_> = row.split('|').collect();
        for name in code_spans(cells[2]) {
            listed.push(name);
            for form in code_spans(cells[3]) {
                assert_reaches_its_store(name, form).await;
            }
        }
    }
    for store in kvdb::backends() {
        assert!(listed.contains(&store.name), "the table lacks {}", store.name);
    }
}

#[tokio::test]
async fn postgres_refuses_a_uri_as_an_endpoint_and_names_connect() {
    for scheme in ["postgres", "postgresql", "Postgres"] {
        let uri = format!("{scheme}://app:canary@127.0.0.1:1/shop");
        let error = kvdb::new("postgres", "app", &[&uri], Options::new()).await.unwrap_err();
        assert_eq!(error, ErrorKind::InvalidConfig);
        assert!(error.to_string().contains("`kvdb::connect`") && !format!("{error:?}").contains("canary"), "{error}");
    }
}
