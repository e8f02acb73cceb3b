//! Tests that the CLI reads libpq's variables. The error for a wrong value shows that a variable is read.

use std::net::TcpListener;

use crate::command::Kvdb;

#[test]
#[ignore = "needs: postgres; run: gate"]
fn a_wrong_value_in_a_variable_or_in_the_service_file_is_refused() {
    let kvdb = Kvdb::new();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let store = format!("postgres://me@{}/db", silent.local_addr().unwrap());
    let refusal = |variables: &[(&str, &str)]| {
        let output = kvdb.command(&["--store", &store, "ls"]).envs(variables.iter().copied()).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    for name in ["PGCHANNELBINDING", "PGGSSENCMODE", "PGSSLMINPROTOCOLVERSION", "PGSSLSNI"] {
        let error = refusal(&[(name, "wrong")]);
        assert!(error.contains(name), "{error}");
    }
    let files: [(&[u8], _); 3] = [
        (b"[shop]\nsslmode=wrong\n", "wrong"),
        (b"\xef\xbb\xbf[shop]\nsslmode=wrong\n", "wrong"),
        (b"[shop]\nsslrootcert=z\xfcrich.crt\n", "line 2: expected UTF-8"),
    ];
    for (services, expected) in files {
        std::fs::write(kvdb.path("services"), services).unwrap();
        let error = refusal(&[("PGSERVICE", "shop"), ("PGSERVICEFILE", "services")]);
        assert!(error.contains(expected), "{error}");
    }
}
