//! Tests connection settings: passwords, TLS, Unix sockets and database numbers.

use kvdb_servers::{Redis, RedisSetup, Tls};

use super::server::PASSWORD;
use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn no_error_and_no_debug_text_has_the_password() {
    let server = Server::start(&[]);
    server.add_user("");
    let way = server.proxy();
    let options = as_user(plain());
    let store = open(&address(&way), &options).await.unwrap();
    write(&store, "a", "1").await.unwrap();
    let kv = connect(&server.endpoint, &options).await;
    let config: kvdb_redis::RedisConfig = options.backend_config().unwrap();
    let shown = format!("{store:?} {kv:?} {config:?} {:?}", store.details());
    assert!(!shown.contains(PASSWORD), "{shown}");

    way.cut().unwrap();
    let unknown = refused(&server.endpoint, &options.clone().username("nobody")).await;
    assert_eq!(*unknown.kind(), ErrorKind::Unauthenticated);
    // A server repeats the arguments of a command that it does not know.
    let echoing = Server::start(&["rename-command AUTH \"\"", "rename-command HELLO \"\""]);
    let errors = [
        unknown,
        refused(&echoing.endpoint, &options).await,
        refused(&address(&way), &options).await,
        refused(&format!("redis://app:{PASSWORD}@{}", address(&way)), &plain()).await,
        refused(&server.endpoint, &options.clone().set("db", 99)).await,
    ];
    for error in errors {
        let shown = format!("{error} {error:?}");
        assert!(!shown.contains(PASSWORD), "{shown}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_password_works_without_a_user() {
    let server = Server::start(&[]);
    server.run(&format!("CONFIG SET requirepass {PASSWORD}"));
    for options in [plain(), plain().set("password", "wrong")] {
        assert_eq!(*refused(&server.endpoint, &options).await.kind(), ErrorKind::Unauthenticated);
    }
    connect(&server.endpoint, &plain().set("password", PASSWORD)).await.put("a", "1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_rotated_password_file_is_read_again() {
    let server = Server::start(&[]);
    server.add_user("");
    let file = server.directory.join("password");
    std::fs::write(&file, format!("{PASSWORD}\n")).unwrap();
    let options = plain().username("app").set("password_file", file.display()).read_password_file().unwrap();
    let kv = connect(&server.endpoint, &options).await;
    kv.put("a", "1").await.unwrap();
    std::fs::write(&file, "rotated\n").unwrap();
    server.run("ACL SETUSER app resetpass >rotated");
    assert!(server.ask::<u64>("CLIENT KILL USER app") > 0);
    assert_eq!(value(&kv, "a").await.unwrap(), "1");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn databases_and_prefixes_are_separate_stores() {
    let server = Server::start(&[]);
    for options in [plain().set("db", 2), plain().set("prefix", "other:"), plain()] {
        let kv = connect(&server.endpoint, &options).await;
        let mut watch = kv.watch_key("a").await.unwrap();
        kv.create("a", "1").await.unwrap();
        assert_eq!(next(&mut watch).await.unwrap(), "+a");
    }
    assert!(server.info("db2").starts_with("keys=7,"));
    assert_eq!(server.ask::<Vec<String>>("KEYS other:*").len(), PARTS.len());
    assert_eq!(*refused(&server.endpoint, &plain().set("db", 99)).await.kind(), ErrorKind::InvalidConfig);
    assert_says(&refused(&server.endpoint, &plain().set("db", "mine")).await, "`db`");
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_unix_socket_serves_calls_and_watches() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("redis.sock").display().to_string();
    let _server = Server::start(&[&format!("unixsocket {socket}")]);
    let kv = connect(&socket, &plain()).await;
    let mut watch = kv.watch_key("a").await.unwrap();
    kv.put("a", "1").await.unwrap();
    assert_eq!(next(&mut watch).await.unwrap(), "+a");
}

#[cfg(any(feature = "tls", feature = "tls-ring"))]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn tls_checks_both_certificates() {
    let server = Redis::start(RedisSetup::default().tls(Tls::Mutual)).unwrap();
    let certs = server.certs().unwrap();
    let bare = format!("127.0.0.1:{}", server.member(0).unwrap().port());
    let secure = format!("rediss://{bare}");
    let anonymous = plain().set("ca_file", certs.ca().display());
    let client = certs.client_files();
    let options = anonymous.clone().set("cert_file", client.cert.display()).set("cert_key_file", client.key.display());

    let kv = connect(&secure, &options).await;
    let mut watch = kv.watch_key("a").await.unwrap();
    connect(&bare, &options.clone().set("tls", true)).await.put("a", "1").await.unwrap();
    assert_eq!(next(&mut watch).await.unwrap(), "+a");

    // The options in the URLs of other clients.
    let foreign = plain().set("ssl_certfile", client.cert.display()).set("ssl_keyfile", client.key.display());
    let foreign = foreign.set("socket_timeout", 5).set("family", 0);
    let checked = foreign.clone().set("ssl_cert_reqs", "required");
    connect(&secure, &checked).await.get("a").await.unwrap_err();
    for options in [checked.set("ssl_ca_certs", certs.ca().display()), foreign.set("ssl_cert_reqs", "CERT_NONE")] {
        assert_eq!(value(&connect(&secure, &options).await, "a").await.unwrap(), "1");
    }

    assert_says(&refused(&secure, &options.clone().set("ca_file", certs.foreign_ca().display())).await, "certificate");
    assert_says(&refused(&secure, &options.set("server_name", "other.example")).await, "certificate");
    let stranger = certs.foreign_client();
    let rejected =
        anonymous.clone().set("cert_file", stranger.cert.display()).set("cert_key_file", stranger.key.display());
    for options in [anonymous, rejected] {
        let error = connect(&secure, &options).await.put("a", "2").await.unwrap_err();
        assert!(error == ErrorKind::Unauthenticated && error.to_string().contains("`cert_file`"), "{error}");
    }
    // The system does not trust the server's CA, which only a connection with TLS can find.
    let both = connect(&bare, &plain().set("tls", false).set("ssl", "True")).await;
    assert_says(&both.get("a").await.unwrap_err(), "certificate");
    refused(&bare, &plain()).await;
}

#[tokio::test]
async fn a_path_that_is_no_number_leads_to_the_domain() {
    let error = try_connect(&["127.0.0.1:1".to_owned()], &plain().set("db", "myapp")).await.unwrap_err();
    assert_eq!(error, ErrorKind::InvalidConfig);
    assert_says(&error, "?domain=");
}

/// Rights are checked when a client connects, so only a later change can stop a script half way.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_lease_whose_end_was_refused_half_way_ends_later() {
    let server = Server::start(&[]);
    server.add_user("");
    for command in ["hdel", "zrem", "zremrangebylex", "xadd", "hset"] {
        let store = open(&server.endpoint, &as_user(plain().set("prefix", format!("kvdb:{command}:")))).await.unwrap();
        let (lease, _) = store.grant(LONG).await.unwrap();
        let put = Op::Put { key: "a".into(), value: "1".into(), lease: Some(lease.clone()), previous: false };
        store.commit(&Batch { guards: Vec::new(), ops: vec![put] }).await.unwrap();
        server.run(&format!("ACL SETUSER app -{command}"));
        store.revoke(&lease).await.unwrap_err();
        server.run(&format!("ACL SETUSER app +{command}"));
        store.revoke(&lease).await.unwrap_or_else(|error| panic!("{command}: {error}"));
        assert_eq!(read(&store, "a").await.unwrap(), None, "{command}");
        write(&store, "a", "2").await.unwrap();
    }
    let store = open(&server.endpoint, &as_user(plain())).await.unwrap();
    let (empty, _) = store.grant(LONG).await.unwrap();
    server.run("ACL SETUSER app -hdel");
    store.revoke(&empty).await.unwrap_err();
    assert_eq!(*store.keep_alive(&empty).await.unwrap_err().kind(), ErrorKind::LeaseNotFound);
}

#[cfg(any(feature = "tls", feature = "tls-ring"))]
#[tokio::test]
async fn two_names_of_an_option_get_a_warning_if_they_disagree() {
    use kvdb_test_helpers::warnings;
    warnings::collect();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoints = vec![listener.local_addr().unwrap().to_string()];
    for (pairs, count) in [
        ([("db", "1"), ("virtual_host", "2")], 1),
        ([("db", "1"), ("virtual_host", "1")], 0),
        ([("insecure_skip_verify", "true"), ("skip_verify", "1")], 0),
        ([("skip_verify", "true"), ("ssl_cert_reqs", "required")], 1),
        ([("insecure_skip_verify", "false"), ("ssl_cert_reqs", "none")], 1),
        ([("insecure_skip_verify", "false"), ("InsecureSkipVerify", "true")], 1),
    ] {
        let store = (kvdb_redis::FACTORY.connect)(endpoints.clone(), pairs.into_iter().collect()).await.unwrap();
        assert_eq!(warnings::take(&pairs.map(|(name, _)| name)), count, "{pairs:?}");
        assert!(!store.details().contains(&("db", "2".to_owned())));
    }
}
