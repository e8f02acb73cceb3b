//! Tests how the backend reads `etcdctl`'s environment variables, and how they combine with options.

use kvdb_core::{ErrorKind, KvdbExt, Options, Result};
use kvdb_servers::{EtcdSetup, Tls};

use crate::helpers::{open, refused, start, text};

type Pairs<'a> = &'a [(&'a str, &'a str)];

/// A file that exists.
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");

const PLAIN: &str = "127.0.0.1:1";
const HTTP: &str = "http://127.0.0.1:1";
const HTTPS: &str = "https://127.0.0.1:1";

fn read(endpoint: &str, options: Pairs<'_>, variables: Pairs<'_>) -> Result<Options> {
    let (options, variables) = (options.iter().copied().collect(), variables.iter().copied().collect());
    (kvdb_etcd::CONVENTIONS.environment)(&[endpoint.to_owned()], options, &variables)
}

#[track_caller]
fn adds(endpoint: &str, options: Pairs<'_>, variables: Pairs<'_>, added: Pairs<'_>) {
    let found = read(endpoint, options, variables).unwrap();
    let expected: Options = options.iter().chain(added).copied().collect();
    assert_eq!((format!("{found:?}"), found.get("password")), (format!("{expected:?}"), expected.get("password")));
}

#[test]
fn a_password_is_taken_only_for_its_user() {
    let (both, name, password) = (("ETCDCTL_USER", "me:a:b"), ("ETCDCTL_USER", "me"), ("ETCDCTL_PASSWORD", "c"));
    let me = ("username", "me");
    adds(PLAIN, &[], &[both], &[me, ("password", "a:b")]);
    adds(PLAIN, &[], &[name, password], &[me, ("password", "c")]);
    adds(PLAIN, &[], &[both, password], &[("username", "me:a:b"), ("password", "c")]);
    adds(PLAIN, &[me], &[both], &[("password", "a:b")]);
    adds(PLAIN, &[me], &[password], &[("password", "c")]);
    adds(PLAIN, &[me, ("password", "own")], &[both], &[]);
    adds(PLAIN, &[("password", "own")], &[both], &[me]);
    adds(PLAIN, &[("username", "you")], &[name, password], &[]);
    adds(PLAIN, &[("username", "")], &[password], &[]);
    adds(PLAIN, &[], &[name, ("KVDB_PASSWORD", "d")], &[me]);
}

#[test]
fn half_a_user_and_other_endpoints_change_nothing() {
    for variable in [("ETCDCTL_USER", "me"), ("ETCDCTL_PASSWORD", "c"), ("ETCDCTL_ENDPOINTS", "127.0.0.1:2")] {
        adds(PLAIN, &[], &[variable], &[]);
    }
}

#[test]
fn the_variables_of_tls_apply_only_with_tls_and_weaken_no_option() {
    let (authority, on) = (("ETCDCTL_CACERT", FILE), ("ETCDCTL_INSECURE_TRANSPORT", "false"));
    let (user, unverified) = (("ETCDCTL_USER", "me:a"), ("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "true"));
    adds(PLAIN, &[], &[authority, unverified, user], &[]);
    adds(HTTP, &[], &[authority, on, user], &[("username", "me"), ("password", "a")]);
    adds(PLAIN, &[], &[authority, on], &[("ca_file", FILE), ("transport_scheme", "https")]);
    adds(PLAIN, &[("transport_scheme", "http")], &[authority, on], &[]);
    adds(PLAIN, &[("server_name", "a")], &[authority, unverified], &[("ca_file", FILE)]);
    adds(HTTPS, &[], &[authority, unverified], &[("insecure_skip_verify", "true")]);
    adds(HTTPS, &[("insecure_skip_verify", "false")], &[authority, unverified], &[("ca_file", FILE)]);
    for own in [("ca_file", "own"), ("trusted_ca_file", "own"), ("insecure_skip_verify", "true")] {
        adds(HTTPS, &[own], &[authority, unverified], &[]);
    }
}

#[test]
fn a_wrong_variable_is_named_without_its_value() {
    for (endpoint, variable) in [
        (PLAIN, "ETCDCTL_INSECURE_TRANSPORT"),
        (HTTPS, "ETCDCTL_INSECURE_SKIP_TLS_VERIFY"),
        (HTTPS, "ETCDCTL_CACERT"),
        (HTTPS, "ETCDCTL_KEY"),
    ] {
        let error = refused(read(endpoint, &[], &[(variable, "hunter2")]), &ErrorKind::InvalidConfig, variable);
        assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn the_variables_open_a_server_with_users_and_mutual_tls() {
    let etcd = start(EtcdSetup::default().tls(Tls::Mutual).auth());
    let (authority, client) = (text(etcd.certs().unwrap().ca()), etcd.certs().unwrap().client_files());
    let (cert, key) = (text(&client.cert), text(&client.key));
    let put_as = async |user: &str| {
        let variables =
            [("ETCDCTL_USER", user), ("ETCDCTL_CACERT", &authority), ("ETCDCTL_CERT", &cert), ("ETCDCTL_KEY", &key)];
        open(&etcd.endpoints(), read(&etcd.endpoints()[0], &[], &variables)?).await?.put("a", "1").await
    };
    put_as("root:rootpw").await.unwrap();
    refused(put_as("root:wrong").await, &ErrorKind::Unauthenticated, "ETCDCTL_USER");
}

#[test]
fn a_password_that_etcdctl_would_send_over_tls_is_not_sent_in_plain_text() {
    let variables = [("ETCDCTL_ENDPOINTS", "https://127.0.0.1:1"), ("ETCDCTL_USER", "me:a")];
    refused(read(PLAIN, &[], &variables), &ErrorKind::InvalidConfig, "etcd+https://");
    for endpoint in [HTTP, HTTPS] {
        adds(endpoint, &[], &variables, &[("username", "me"), ("password", "a")]);
    }
    adds(PLAIN, &[("username", "")], &variables, &[]);
}
