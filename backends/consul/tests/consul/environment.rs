//! Tests how the backend reads the `consul` CLI's environment variables, and how they combine with options.

use super::*;
use kvdb_core::Options;
use kvdb_servers::Tls;

type Pairs<'a> = &'a [(&'a str, &'a str)];

/// A file that exists.
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");

const PLAIN: &str = "127.0.0.1:1";
const HTTP: &str = "http://127.0.0.1:1";
const HTTPS: &str = "https://127.0.0.1:1";

fn read(endpoint: &str, options: Pairs<'_>, variables: Pairs<'_>) -> kvdb_core::Result<Options> {
    let (options, variables) = (options.iter().copied().collect(), variables.iter().copied().collect());
    (kvdb_consul::CONVENTIONS.environment)(&[endpoint.to_owned()], options, &variables)
}

#[track_caller]
fn adds(endpoint: &str, options: Pairs<'_>, variables: Pairs<'_>, added: Pairs<'_>) {
    let found = read(endpoint, options, variables).unwrap();
    let expected: Options = options.iter().chain(added).copied().collect();
    assert_eq!(format!("{found:?}"), format!("{expected:?}"));
    for secret in ["acl_token", "password"] {
        assert_eq!(found.get(secret), expected.get(secret));
    }
}

#[test]
fn a_token_comes_from_the_options_then_the_file_then_the_variable() {
    let token = ("CONSUL_HTTP_TOKEN", "t\r\n");
    let both = [token, ("CONSUL_HTTP_TOKEN_FILE", FILE)];
    adds(PLAIN, &[], &[token], &[("acl_token", "t")]);
    adds(PLAIN, &[], &both, &[("acl_token_file", FILE)]);
    for own in [("acl_token", "own"), ("acl_token", ""), ("ACLToken", "own"), ("acl_token_file", "own")] {
        adds(PLAIN, &[own], &both, &[]);
    }
    let empty = tempfile::NamedTempFile::new().unwrap();
    adds(PLAIN, &[], &[token, ("CONSUL_HTTP_TOKEN_FILE", empty.path().to_str().unwrap())], &[("acl_token", "t")]);
}

#[test]
fn a_password_is_taken_only_for_its_user() {
    let variables = [("CONSUL_HTTP_AUTH", "me:a:b")];
    adds(PLAIN, &[], &variables, &[("username", "me"), ("password", "a:b")]);
    adds(PLAIN, &[("username", "me")], &variables, &[("password", "a:b")]);
    adds(PLAIN, &[("username", "me"), ("password", "own")], &variables, &[]);
    adds(PLAIN, &[("username", "you")], &variables, &[]);
    adds(PLAIN, &[], &[("CONSUL_HTTP_AUTH", "me")], &[("username", "me"), ("password", "")]);
}

#[test]
fn no_variable_chooses_another_place() {
    let variables = [("CONSUL_HTTP_ADDR", "127.0.0.1:2"), ("CONSUL_NAMESPACE", "a"), ("CONSUL_PARTITION", "b")];
    adds(PLAIN, &[], &variables, &[]);
    let error = read("127.0.0.1", &[], &[("CONSUL_HTTP_SSL", "true")]).unwrap_err();
    assert!(error.to_string().contains("consul+https://"), "{error}");
}

#[test]
fn the_variables_of_tls_apply_only_with_tls_and_weaken_no_option() {
    let (authority, on) = (("CONSUL_CACERT", FILE), ("CONSUL_HTTP_SSL", "1"));
    let unverified = ("CONSUL_HTTP_SSL_VERIFY", "false");
    adds(PLAIN, &[], &[("CONSUL_CACERT", "/no/file"), unverified, ("CONSUL_TLS_SERVER_NAME", "a")], &[]);
    adds(PLAIN, &[], &[authority, on], &[("ca_file", FILE), ("transport_scheme", "https")]);
    adds(HTTP, &[], &[authority, on], &[]);
    adds(PLAIN, &[("transport_scheme", "http")], &[authority, on], &[]);
    adds(HTTPS, &[], &[authority, ("CONSUL_HTTP_SSL", "false")], &[("ca_file", FILE)]);
    adds(HTTPS, &[], &[authority, unverified], &[("insecure_skip_verify", "true")]);
    for own in ["ca_file", "TrustedCAFile"] {
        adds(HTTPS, &[(own, "own")], &[authority, unverified], &[]);
    }
    adds(HTTPS, &[("insecure_skip_verify", "false")], &[authority, unverified], &[("ca_file", FILE)]);
    adds(HTTPS, &[("ca_auth_address", "own")], &[("CONSUL_TLS_SERVER_NAME", "a"), unverified], &[]);
    adds(HTTPS, &[], &[("CONSUL_TLS_SERVER_NAME", "a:8501")], &[("server_name", "a")]);
    adds(HTTPS, &[], &[("CONSUL_TLS_SERVER_NAME", "127.0.0.1")], &[]);
}

#[test]
fn a_wrong_variable_is_named_without_its_value() {
    for (endpoint, variable) in [
        (PLAIN, "CONSUL_HTTP_TOKEN_FILE"),
        (PLAIN, "CONSUL_HTTP_SSL"),
        (HTTPS, "CONSUL_HTTP_SSL_VERIFY"),
        (HTTPS, "CONSUL_CACERT"),
        (HTTPS, "CONSUL_CLIENT_KEY"),
    ] {
        let error = read(endpoint, &[], &[(variable, "hunter2")]).unwrap_err();
        assert_eq!(*error.kind(), ErrorKind::InvalidConfig);
        assert!(error.to_string().contains(variable) && !format!("{error:?}").contains("hunter2"), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn the_variables_open_an_agent_with_tokens_and_mutual_tls() {
    let own = Consul::start(ConsulSetup::default().acl().tls(Tls::Mutual)).unwrap();
    let (authority, client) = (own.certs().unwrap().ca(), own.certs().unwrap().client_files());
    let variables = [
        ("CONSUL_HTTP_TOKEN", own.token().unwrap()),
        ("CONSUL_HTTP_SSL", "true"),
        ("CONSUL_CACERT", authority.to_str().unwrap()),
        ("CONSUL_CLIENT_CERT", client.cert.to_str().unwrap()),
        ("CONSUL_CLIENT_KEY", client.key.to_str().unwrap()),
        ("CONSUL_TLS_SERVER_NAME", "server.dc1.consul"),
    ];
    let endpoint = own.endpoints()[0].replace("https://", "");
    let options = read(&endpoint, &[], &variables).unwrap();
    let store = (kvdb_consul::FACTORY.connect)(vec![endpoint], options).await.unwrap();
    written(&*store, vec![], put(&"k".into(), "1")).await;
    assert_eq!(own.http("GET", "/v1/kv/k?raw", b"").unwrap(), (200, b"1".to_vec()));
}

#[test]
fn a_secret_that_consul_would_send_over_tls_is_not_sent_in_plain_text() {
    let address = ("CONSUL_HTTP_ADDR", "https://127.0.0.1:1");
    for secret in [("CONSUL_HTTP_TOKEN", "t"), ("CONSUL_HTTP_TOKEN_FILE", FILE), ("CONSUL_HTTP_AUTH", "me:t")] {
        assert!(read(PLAIN, &[], &[address, secret]).unwrap_err().message().contains("consul+https://"));
        assert!(read(PLAIN, &[], &[address, secret, ("CONSUL_HTTP_SSL", "true")]).is_ok());
        assert!([HTTP, HTTPS].iter().all(|endpoint| read(endpoint, &[], &[address, secret]).is_ok()));
    }
    adds(PLAIN, &[], &[address], &[]);
    adds(PLAIN, &[("acl_token", "own")], &[address, ("CONSUL_HTTP_TOKEN", "t")], &[]);
}
