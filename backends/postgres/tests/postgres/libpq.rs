//! Tests compatibility with the URLs, environment variables and files that psql and other drivers use.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use kvdb_core::registry::Environment;
use kvdb_core::{ErrorKind, Options, Result};
use kvdb_postgres::{CONVENTIONS, FACTORY, SslMode};
use kvdb_servers::{Hook, Proxy, Tls, Verdict};
use tempfile::TempDir;

use super::*;

/// Returns the pairs of `a=1&b=2`.
fn pairs(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query.split('&').filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('=').unwrap())
}

fn options(endpoint: &str, query: &str, variables: &str) -> Result<Options> {
    let environment: Environment = pairs(variables).collect();
    (CONVENTIONS.environment)(&[endpoint.to_owned()], pairs(query).collect(), &environment)
}

/// Logs in, as the owner unless the query names a user.
async fn log_in(endpoint: &str, query: &str, variables: &str) -> Result<String> {
    let query = format!("user={}&dbname=postgres&connect_timeout=60&{query}", Postgres::OWNER.0);
    (FACTORY.version)(endpoint.to_owned(), options(endpoint, &query, variables)?).await
}

async fn works(endpoint: &str, query: &str, variables: &str) {
    log_in(endpoint, query, variables).await.unwrap_or_else(|error| panic!("{query} with {variables}: {error:?}"));
}

async fn fails(endpoint: &str, query: &str, variables: &str, expected: &str) -> Error {
    let error = log_in(endpoint, query, variables).await.expect_err(&format!("{query} with {variables}"));
    assert!(error.to_string().contains(expected), "{query} with {variables}: {error}");
    error
}

fn write_file(path: &Path, text: &str, mode: u32) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// A server with TLS 1.2 and unix sockets. Each role has a rule of its own, and the password `secret`.
struct Strict {
    server: Postgres,
    endpoint: String,
    port: u16,
    /// The directory of a socket. With `@` in front, it is the name of an abstract one.
    sockets: String,
}

fn strict() -> &'static Strict {
    static SERVER: OnceLock<Strict> = OnceLock::new();
    SERVER.get_or_init(|| {
        let server = Postgres::start(PostgresSetup::default().tls(Tls::Server)).unwrap();
        let sql = |sql: &str| server.psql(0, "postgres", sql).unwrap();
        let data = sql("SHOW data_directory");
        for role in ["plain", "secure", "either", "certified", "mixed"] {
            sql(&format!("CREATE ROLE {role} LOGIN PASSWORD 'secret'"));
        }
        sql(&format!("ALTER SYSTEM SET unix_socket_directories = '{data}', '@{data}'"));
        sql("ALTER SYSTEM SET ssl_max_protocol_version = 'TLSv1.2'");
        let rules = "local all all trust
            host all kvdb 127.0.0.1/32 trust
            hostnossl all plain 127.0.0.1/32 scram-sha-256
            hostssl all secure 127.0.0.1/32 scram-sha-256
            host all either 127.0.0.1/32 scram-sha-256
            hostssl all certified 127.0.0.1/32 trust clientcert=verify-ca
            hostssl all mixed 127.0.0.1/32 scram-sha-256
            hostnossl all mixed 127.0.0.1/32 trust";
        fs::write(Path::new(&data).join("pg_hba.conf"), rules).unwrap();
        let member = server.member(0).unwrap();
        member.restart().unwrap();
        Strict { endpoint: member.endpoint().to_owned(), port: member.port(), sockets: data, server }
    })
}

/// Writes a key, and returns an expression over the session in `pg_stat_activity` and `pg_stat_ssl`.
async fn session(endpoint: &str, query: &str, variables: &str, expression: &str) -> String {
    let name = owner().schema;
    let query = format!("user=kvdb&dbname=postgres&connect_timeout=60&schema={name}&application_name={name}&{query}");
    let options = options(endpoint, &query, variables).unwrap();
    let store = (FACTORY.connect)(vec![endpoint.to_owned()], options).await.unwrap();
    store.commit(&Batch { guards: Vec::new(), ops: vec![put("a", "1", None)] }).await.unwrap();
    let from = format!("pg_stat_activity JOIN pg_stat_ssl USING (pid) WHERE application_name = '{name}'");
    strict().server.psql(0, "postgres", &format!("SELECT DISTINCT {expression} FROM {from}")).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_directory_as_the_host_is_a_unix_socket() {
    let Strict { endpoint, port, sockets, .. } = strict();
    let encoded = format!("{}:{port}", sockets.replace('/', "%2F"));
    assert_eq!(session(&encoded, "", "", "client_addr IS NULL").await, "t");
    assert_eq!(session(endpoint, &format!("host={sockets}&sslmode=require"), "", "client_addr IS NULL").await, "t");
    works(endpoint, &format!("host=@{sockets}"), "").await;
    let error = fails(endpoint, &format!("host={sockets}/none"), "", &format!("none/.s.PGSQL.{port}")).await;
    assert_eq!(error, ErrorKind::Unavailable);
    fails(&encoded, "", "PGSSLMODE=verify-full", "`sslmode=disable`").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn the_options_host_port_and_hostaddr_choose_the_server() {
    let Strict { server, endpoint, port, sockets } = strict();
    let list = format!("host={sockets}/none,127.0.0.1&port=1,{port}");
    assert_eq!(session(endpoint, &list, "", "client_addr").await, "127.0.0.1");
    let checked = format!("hostaddr=127.0.0.1&sslrootcert={}", server.certs().unwrap().ca().display());
    works(endpoint, &checked, "").await;
    fails(endpoint, &format!("{checked}&host=other.invalid"), "", "other names").await;
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn settings_of_the_session_reach_the_server() {
    let endpoint = &strict().endpoint;
    works(endpoint, "options=-c search_path=app -c statement_timeout=1min", "").await;
    for wrong in ["-c no_such=1", "-c work_mem=much", "-c port=1", "what"] {
        assert_eq!(fails(endpoint, &format!("options={wrong}"), "", "`options`").await, ErrorKind::InvalidConfig);
    }
}

#[tokio::test]
#[ignore = "needs: postgres, pgbouncer; run: gate"]
async fn settings_of_the_session_are_refused_behind_a_pooler() {
    let pooler = server().pgbouncer().unwrap();
    let error = fails(&pooler.endpoint(), "options=-c work_mem=1MB", "", "remove `options`").await;
    assert_eq!(error, ErrorKind::InvalidConfig);
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn options_of_other_drivers_are_accepted_unless_they_ask_for_a_missing_check() {
    let endpoint = &strict().endpoint;
    for query in [
        "pgbouncer=true&connection_limit=1&pool_timeout=0&sslaccept=accept_invalid_certs",
        "keepalives=1&keepalives_idle=30&keepalives_interval=0&keepalives_count=5&tcp_user_timeout=60000",
        "connect_timeout=0&gssencmode=disable&client_encoding=utf8&sslcrl=",
        "connect_timeout=-1&pool_max_conns=10&ssl=true&sslsni=0",
    ] {
        works(endpoint, query, "").await;
    }
    for (query, expected) in [
        ("sslcrl=list.pem", "revoked"),
        ("gssencmode=require", "use TLS"),
        ("service=shop", "into the URI"),
        ("ssl=true&sslmode=disable", "asks for TLS"),
        ("ssl=maybe", "set `sslmode`"),
        ("keepalives_idle=soon", "whole number"),
        ("sslrootcert=system&sslmode=require", "needs `sslmode=verify-full`"),
        ("sslmode=require&ssl_min_protocol_version=TLSv1.3", "no TLS 1.3"),
    ] {
        assert_eq!(fails(endpoint, query, "", expected).await, ErrorKind::InvalidConfig, "{query}");
    }
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn the_password_comes_from_the_uri_then_a_variable_then_a_file() {
    let Strict { endpoint, port, .. } = strict();
    let home = TempDir::new().unwrap();
    let (usual, other) = (home.path().join(".pgpass"), home.path().join("other"));
    let lines = format!("127.0.0.1:1:*:*:hunter2\r\n127.0.0.1:{port}:postgres:either:secret\r\n");
    write_file(&usual, &lines, 0o600);
    write_file(&other, "*:*:*:*:hunter2", 0o600);
    let (at_home, named) = (format!("HOME={}", home.path().display()), format!("PGPASSFILE={}", other.display()));
    works(endpoint, "user=either", &at_home).await;
    works(endpoint, "user=either&password=", &format!("{named}&PGPASSWORD=secret")).await;
    works(endpoint, "user=either", "KVDB_PASSWORD=secret&PGPASSWORD=hunter2").await;
    works(endpoint, "user=either&password=secret", &format!("{named}&PGPASSWORD=hunter2")).await;
    works(endpoint, &format!("user=either&passfile={}", usual.display()), &format!("{named}&PGPASSWORD=hunter2")).await;
    let error = fails(endpoint, "user=either", &format!("{at_home}&{named}"), "28P01").await;
    assert!(!format!("{error:?}").contains("hunter2"));
    fails(endpoint, "user=secure", &at_home, &format!("no line for `127.0.0.1:{port}:postgres:secure`")).await;
    write_file(&usual, &lines, 0o640);
    assert_eq!(fails(endpoint, "user=either", &at_home, "chmod 600").await, ErrorKind::Unauthenticated);
    // A server that wants no password needs no usable file.
    works(endpoint, "", &at_home).await;
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn the_passfile_is_read_for_each_login() {
    let (endpoint, directory) = (&strict().endpoint, TempDir::new().unwrap());
    let file = directory.path().join("passwords");
    let query = format!("user=either&dbname=postgres&connect_timeout=60&create=false&passfile={}", file.display());
    let store = (FACTORY.connect)(vec![endpoint.clone()], pairs(&query).collect()).await.unwrap();
    for (password, expected) in [("old", ErrorKind::Unauthenticated), ("secret", ErrorKind::StoreNotFound)] {
        write_file(&file, &format!("*:*:*:*:{password}"), 0o600);
        assert_eq!(store.get(&"a".into(), &Read::default()).await.unwrap_err(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn the_variables_of_tls_are_honoured() {
    let Strict { server: secure, endpoint, .. } = strict();
    let certs = secure.certs().unwrap();
    let [ca, foreign] = [certs.ca(), certs.foreign_ca()].map(|file| format!("PGSSLROOTCERT={}", file.display()));
    for variables in [&format!("PGSSLMODE=verify-full&{ca}"), "PGSSLMODE=require", "PGREQUIRESSL=1"] {
        fails(&server().endpoints()[0], "", variables, "no TLS").await;
        assert_eq!(session(endpoint, "", variables, "ssl").await, "t");
    }
    for variables in ["PGSSLMODE=verify-full", "PGSSLROOTCERT=system", &format!("PGSSLMODE=require&{foreign}")] {
        fails(endpoint, "", variables, "`ca_file`").await;
    }
    fails(endpoint, "sslrootcert=system", &ca, "no trusted CA").await;
    fails(endpoint, "", "PGSSLMODE=verify_full", "PGSSLMODE").await;
    works(endpoint, "", &foreign).await;

    let client = certs.client_files();
    let identity = format!("PGSSLCERT={}&PGSSLKEY={}", client.cert.display(), client.key.display());
    works(endpoint, "user=certified", &identity).await;
    fails(endpoint, "user=certified", &format!("{identity}&PGSSLCERTMODE=disable"), "client certificate").await;
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn an_unrelated_root_certificate_does_not_lead_to_plain_text() {
    let Strict { server, endpoint, .. } = strict();
    let (_directory, home) = home_with(&[("root.crt", &server.certs().unwrap().foreign_ca())]);
    assert_eq!(session(endpoint, "", &home, "ssl").await, "t");
}

/// Returns a home directory with these files in `.postgresql`, and its variable.
fn home_with(files: &[(&str, &Path)]) -> (TempDir, String) {
    let home = TempDir::new().unwrap();
    fs::create_dir(home.path().join(".postgresql")).unwrap();
    for (name, from) in files {
        fs::copy(from, home.path().join(".postgresql").join(name)).unwrap();
    }
    let variable = format!("HOME={}", home.path().display());
    (home, variable)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_server_with_only_tls_is_accepted_if_psql_accepts_it_or_tls_is_optional() {
    let Strict { server, endpoint, .. } = strict();
    let certs = server.certs().unwrap();
    let bin = server.psql(0, "postgres", "SELECT setting FROM pg_config WHERE name = 'BINDIR'").unwrap();
    let mut differences = Vec::new();
    for (root, other) in [(certs.ca(), certs.foreign_ca()), (certs.foreign_ca(), certs.ca())] {
        let (directory, home) = home_with(&[("root.crt", &root)]);
        let other = format!("sslrootcert={}", other.display());
        let services =
            format!("[first]\nsslrootcert=none\n[shop]\n# sslmode=disable\n{other}\n[last]\nsslmode=disable\n");
        fs::write(directory.path().join(".pg_service.conf"), services).unwrap();
        let named = other.replace("sslrootcert", "PGSSLROOTCERT");
        let modes = ["allow", "prefer", "require", "verify-ca", "verify-full"].map(|mode| format!("sslmode={mode}"));
        let own = format!("sslmode=prefer&{other}");
        for query in modes.iter().map(String::as_str).chain(["channel_binding=require", "ssl=true", &own]) {
            for variable in ["", "PGSSLMODE=verify-full", &named, "PGSERVICE=shop"] {
                let (query, variables) = (format!("user=secure&password=secret&{query}"), format!("{home}&{variable}"));
                let mut psql = std::process::Command::new(Path::new(&bin).join("psql"));
                psql.env_clear().envs(pairs(&variables));
                psql.args(["-XwcSELECT", &format!("postgres://{endpoint}/postgres?{query}")]);
                // Where TLS is optional, psql goes on to plain text after a failed check, and kvdb makes no check.
                let is_optional = query.contains("sslmode=allow") || query.contains("sslmode=prefer");
                let expected = is_optional || psql.output().unwrap().status.success();
                if log_in(endpoint, &query, &variables).await.is_ok() != expected {
                    differences.push(format!("{query} with {variables}: psql connects: {expected}"));
                }
            }
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn direct_negotiation_keeps_the_checks_of_the_environment() {
    let Strict { server, endpoint, .. } = strict();
    let ca = server.certs().unwrap().ca();
    let (direct, elsewhere) = ("sslnegotiation=direct", "host=other.invalid&hostaddr=127.0.0.1");
    for variables in ["PGSSLMODE=verify-full", "PGSSLROOTCERT=system"] {
        fails(endpoint, direct, variables, "no trusted CA").await;
    }
    let named = format!("{direct}&{elsewhere}&sslrootcert={}", ca.display());
    for variables in ["", "PGSSLMODE=verify-full", "PGSSLMODE=require"] {
        fails(endpoint, &named, variables, "other names").await;
    }
    works(endpoint, &format!("{named}&sslmode=verify-ca"), "").await;
    works(endpoint, &format!("{direct}&sslmode=require"), "PGSSLMODE=verify-full").await;
    fails(&super::server().endpoints()[0], direct, "PGSSLMODE=prefer", "no TLS").await;
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_demand_of_the_environment_is_met_or_refused() {
    let Strict { server, endpoint, .. } = strict();
    let ca = server.certs().unwrap().ca();
    let (directory, home) = home_with(&[("root.crt", &ca)]);
    let (_revoking, with_list) = home_with(&[("root.crt", &ca), ("root.crl", &ca)]);
    let list = format!("PGSSLCRL={}", ca.display());
    fs::write(directory.path().join("pg_service.conf"), "[shop]\nsslmode=verify-full\n").unwrap();
    let service = format!("PGSERVICE=shop&PGSSLMODE=disable&PGSYSCONFDIR={}", directory.path().display());
    for (query, variables, expected) in [
        ("sslmode=require", "PGSSLROOTCERT=system", "verify-full"),
        ("sslmode=prefer", "PGSSLROOTCERT=system", "verify-full"),
        ("sslmode=prefer", "PGSSLNEGOTIATION=direct", "PGSSLNEGOTIATION"),
        ("sslmode=require", "PGSSLCERTMODE=require", "PGSSLCERTMODE"),
        ("", "PGREQUIREAUTH=scram-sha-256", "PGREQUIREAUTH"),
        ("channel_binding=require", "PGREQUIREAUTH=md5", "PGREQUIREAUTH"),
        ("host=/nonexistent", "PGREQUIREPEER=postgres", "PGREQUIREPEER"),
        ("sslmode=require", &with_list, "revoked"),
        ("sslmode=verify-full", &format!("{home}&{list}"), "revoked"),
        ("sslmode=", "PGSSLMODE=verify-full", "no trusted CA"),
        ("", &service, "no trusted CA"),
    ] {
        fails(endpoint, query, variables, expected).await;
    }
    works(endpoint, "user=secure&password=secret&channel_binding=require", "PGREQUIREAUTH=scram-sha-256").await;
    works(endpoint, "", "PGREQUIREPEER=postgres").await;
    // psql reads no list without an authority, and skips a missing one.
    works(endpoint, "sslmode=require", &list).await;
    works(endpoint, "sslmode=require", &format!("{home}&{list}.missing")).await;
    works(endpoint, "sslmode=disable", &with_list).await;
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn the_certificate_in_the_home_directory_is_used_in_every_mode() {
    let Strict { server, endpoint, .. } = strict();
    let certs = server.certs().unwrap();
    let (ca, client) = (certs.ca(), certs.client_files());
    let (_whole, home) =
        home_with(&[("root.crt", &ca), ("postgresql.crt", &client.cert), ("postgresql.key", &client.key)]);
    works(endpoint, "user=certified", &format!("PGSSLMODE=verify-full&{home}")).await;
    for query in ["", "sslmode=require", "sslmode=verify-full"] {
        works(endpoint, &format!("user=certified&{query}"), &home).await;
    }
    let (_without_key, home) = home_with(&[("postgresql.crt", &client.cert)]);
    works(endpoint, "sslmode=require", &home).await;
}

#[test]
fn no_variable_weakens_or_redirects_a_uri() {
    let variables = "PGSSLMODE=disable&PGSSLROOTCERT=other.pem&PGHOST=other&PGPORT=1&PGDATABASE=other&PGUSER=other";
    for (query, mode) in [
        ("sslrootcert=ca.pem", None),
        ("sslrootcert=system", Some(SslMode::VerifyFull)),
        ("sslmode=prefer", Some(SslMode::Prefer)),
        ("ssl=true", Some(SslMode::Require)),
    ] {
        let read = options("db.invalid", query, variables).unwrap();
        assert_eq!(format!("{read:?}"), format!("{:?}", pairs(query).collect::<Options>()));
        assert_eq!(PostgresConfig::read(&read).unwrap().sslmode, mode);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn prefer_and_allow_use_the_kind_of_connection_that_the_server_accepts() {
    let endpoint = &strict().endpoint;
    assert_eq!(session(endpoint, "sslmode=prefer", "", "ssl").await, "t");
    assert_eq!(session(endpoint, "sslmode=allow", "", "ssl").await, "t");
    for mode in ["prefer", "allow"] {
        for user in ["plain", "secure"] {
            works(endpoint, &format!("sslmode={mode}&user={user}&password=secret"), "").await;
            fails(endpoint, &format!("sslmode={mode}&user={user}&password=wrong"), "", "28P01").await;
        }
    }
    fails(endpoint, "sslmode=require&user=plain&password=secret", "", "pg_hba.conf").await;
    works(endpoint, "sslmode=allow&channel_binding=require&user=either&password=secret", "").await;
    // This role needs no password in plain text.
    works(endpoint, "user=mixed", "").await;
    fails(endpoint, "user=mixed&password=wrong", "", "28P01").await;
}

/// A gateway that agrees to TLS and then hangs up.
struct BrokenTls;

impl Hook for BrokenTls {
    fn request(&self, request: Vec<u8>) -> Verdict {
        let asks_for_tls = request.get(4..8) == Some(&80_877_103_u32.to_be_bytes());
        if asks_for_tls { Verdict::Close(b"S".to_vec()) } else { Verdict::Forward(request) }
    }
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn only_prefer_goes_on_in_plain_text_after_a_failed_handshake() {
    let gateway = Proxy::with_hook(strict().server.member(0).unwrap().port(), || BrokenTls).unwrap();
    let endpoint = gateway.endpoint();
    works(&endpoint, "sslmode=prefer", "").await;
    assert_eq!(fails(&endpoint, "sslmode=require", "", "broke").await, ErrorKind::Unavailable);
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_stricter_option_of_another_driver_raises_sslmode_except_on_a_socket() {
    let Strict { server, endpoint, port, sockets } = strict();
    let ca = format!("ca_file={}", server.certs().unwrap().ca().display());
    for stricter in ["sslaccept=strict", "ssl=verify-full", "ssl=verify-ca"] {
        let query = format!("sslmode=require&{stricter}");
        fails(endpoint, &query, "", "`ca_file`").await;
        works(endpoint, &format!("{query}&{ca}"), "").await;
        works(endpoint, &format!("{query}&host={sockets}&port={port}"), "").await;
    }
    for query in ["sslmode=verify-ca&sslaccept=strict", "sslmode=verify-full&ssl=verify-ca"] {
        fails(endpoint, &format!("{query}&{ca}&server_name=elsewhere"), "", "other names").await;
    }
    kvdb_test_helpers::warnings::collect();
    works(endpoint, "sslmode=require&transport_scheme=https", "").await;
    assert_eq!(kvdb_test_helpers::warnings::take(&["`sslmode`", "`transport_scheme`"]), 1);
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn plain_text_after_a_failed_handshake_gets_a_warning() {
    kvdb_test_helpers::warnings::collect();
    for (query, count) in [("sslmode=prefer", 0), ("sslmode=prefer&ssl_min_protocol_version=TLSv1.3", 1)] {
        works(&strict().endpoint, query, "").await;
        assert_eq!(kvdb_test_helpers::warnings::take(&["plain text"]), count);
    }
}

#[test]
fn a_check_that_another_drivers_option_skips_gets_a_warning() {
    kvdb_test_helpers::warnings::collect();
    let list = tempfile::NamedTempFile::new().unwrap();
    let list = &*format!("PGSSLCRL={}", list.path().display());
    let strict = "sslmode=require&sslaccept=strict";
    for (query, variables, mode, warning) in [
        (strict, list, SslMode::VerifyFull, "PGSSLCRL"),
        (strict, "PGSSLROOTCERT=missing.crt", SslMode::VerifyFull, "PGSSLROOTCERT"),
        (strict, "PGSSLROOTCERT=system", SslMode::VerifyFull, ""),
        ("sslmode=require&sslaccept=strict&sslrootcert=system", "", SslMode::VerifyFull, ""),
        ("sslmode=require", list, SslMode::Require, ""),
        ("sslnegotiation=direct&ca_file=ca.pem", "", SslMode::VerifyFull, ""),
        ("sslnegotiation=direct&ca_file=ca.pem&sslmode=require", "", SslMode::Require, ""),
        ("sslnegotiation=direct", "", SslMode::Require, ""),
    ] {
        let config = PostgresConfig::read(&options("127.0.0.1:1", query, variables).unwrap()).unwrap();
        assert_eq!(config.sslmode, Some(mode), "{query}");
        assert_eq!(
            kvdb_test_helpers::warnings::take(&[warning]),
            usize::from(!warning.is_empty()),
            "{query} {variables}"
        );
    }
}

#[tokio::test]
async fn prismas_sslcert_gets_the_advice_for_a_ca() {
    fails("127.0.0.1:1", "sslmode=require&sslcert=ca.pem", "", "`ca_file`").await;
}
