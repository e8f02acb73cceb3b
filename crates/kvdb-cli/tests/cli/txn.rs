//! Tests `kvdb txn` and `kvdb compact`.

use serde_json::json;

use crate::command::{Kvdb, Ran};

fn txn(kvdb: &Kvdb, form: &str) -> Ran {
    let ran = kvdb.run_with(&["txn"], form.as_bytes());
    assert_eq!((ran.code, ran.err.as_str()), (0, ""), "{form:?}: {ran:?}");
    ran
}

#[test]
fn the_operations_that_the_conditions_choose_run_and_each_result_is_printed() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    let form = "mod(\"a\") > \"0\"\nvalue(\"a\") = \"1\"\ncreate(\"b\") = \"0\"\nver(\"a\") = \"1\"\nlease(\"a\") = \
                \"0\"\n\nput b \"two words\"\nget b\ndel a\ndel none\n\nget a\nget b\n";
    assert_eq!(txn(&kvdb, form).out, "SUCCESS\n\nOK\n\nb\ntwo words\n\n1\n\n0\n");
    assert_eq!(kvdb.ok(&["ls"]), "b\ttwo words\n");
    // Now `a` does not exist, so the same input runs the other operations.
    assert_eq!(txn(&kvdb, form).out, "FAILURE\n\n(absent)\n\nb\ntwo words\n");
}

#[test]
fn json_has_the_branch_the_revision_and_all_pairs() {
    let kvdb = Kvdb::new();
    let ran = kvdb.run_with(&["--json", "txn"], b"\nput a \"\\xff\"\nput b 2 --lease 0\nget c\n");
    assert_eq!(ran.code, 3, "an unknown lease: {ran:?}");
    let json = kvdb.run_with(&["--json", "txn"], b"\nput a \"\\xff\"\nput b 2 --ttl 1h\nget c\n").json();
    assert_eq!((&json["succeeded"], &json["revision"]), (&json!(true), &json!(2)));
    assert_eq!(json["results"][0]["pair"]["value_base64"], "/w==");
    assert_eq!(json["results"][1]["pair"]["ttl_ms"], 3_600_000);
    assert_eq!(json["results"][2], json!({ "op": "get", "key": "c", "pair": null }));
    let json = kvdb.run_with(&["--json", "txn"], b"value(\"a\") = \"x\"\n\nput a x\n\ndel a\n").json();
    assert_eq!((&json["succeeded"], &json["results"][0]["op"]), (&json!(false), &json!("del")));
}

#[test]
fn invalid_input_exits_with_2_names_the_line_and_writes_nothing() {
    let kvdb = Kvdb::new();
    for (form, names) in [
        ("put a 1\n", ["line 1", "condition"]),
        ("\nput a 1\nput b\n", ["line 3", "put KEY VALUE"]),
        ("mod(\"a\") = \"1\n", ["line 1", "quote"]),
        ("\nput a 1\n\nget a\n\nput b 1\n", ["line 6", "end"]),
        ("\nput a 1\nput a 2\n", ["a", "only once"]),
        ("\nput a/_kvdb 1\n", ["a/_kvdb", "invalid argument"]),
        ("lease(\"a\") < \"1\"\n", ["line 1", "no order"]),
    ] {
        let ran = kvdb.run_with(&["txn"], form.as_bytes());
        assert_eq!(ran.code, 2, "{form:?}: {ran:?}");
        assert!(names.iter().all(|name| ran.err.contains(name)), "{form:?}: {ran:?}");
    }
    assert_eq!(kvdb.ok(&["ls"]), "");
}

#[test]
fn compacting_deletes_the_history_and_keeps_current_values() {
    let kvdb = Kvdb::new();
    for value in ["1", "2", "3"] {
        kvdb.ok(&["put", "a", value]);
    }
    assert_eq!(kvdb.ok(&["compact", "3"]), "compacted to revision 3\n");
    assert_eq!(kvdb.ok(&["get", "a", "--at", "3"]), "2");
    assert!(kvdb.fails(1, &["get", "a", "--at", "2"]).contains("compacted"));
    assert_eq!(kvdb.run(&["compact", "--json"]).json(), json!({ "compacted": true, "revision": 4 }));
    kvdb.fails(1, &["get", "a", "--at", "3"]);
    assert_eq!(kvdb.ok(&["get", "a"]), "3");
    assert_eq!(kvdb.ok(&["compact", "2"]), "compacted to revision 2\n");
    assert!(kvdb.fails(1, &["compact", "99"]).contains("future"));
}

#[test]
fn a_flag_of_etcdctl_is_not_taken_for_a_key_or_a_value() {
    let kvdb = Kvdb::new();
    let run = |line: &str| kvdb.run_with(&["txn"], format!("\n{line}\n").as_bytes());
    for line in
        ["put k --ignore-value", "put --prev-kv=true k", "put k v --ignore-lease", "del --prefix", "get --rev=3"]
    {
        let ran = run(line);
        assert!(ran.code == 2 && ran.err.contains("line 2"), "{line}: {ran:?}");
    }
    for (word, value) in
        [("'--prev-kv'", "--prev-kv"), ("-- --ignore-value", "--ignore-value"), ("-5", "-5"), ("--x", "--x")]
    {
        assert_eq!(run(&format!("put k {word}")).code, 0);
        assert_eq!(kvdb.ok(&["get", "k"]).trim(), value);
    }
}

#[test]
fn whole_store_does_not_allow_deleting_from_an_empty_key() {
    let kvdb = Kvdb::new();
    let store = "redb:kvdb.redb?domain=app";
    kvdb.ok(&["--store", store, "put", "a", "1"]);
    let run = |line: &str| kvdb.run_with(&["--store", store, "txn", "--whole-store"], format!("\n{line}\n").as_bytes());
    for line in [r#"del "" --prefix"#, r#"del "" --from-key"#, r#"del "" z"#] {
        let ran = run(line);
        assert!(ran.code == 2 && ran.err.contains("empty key"), "{line}: {ran:?}");
    }
    assert_eq!(run(r#"del "\x00" --from-key"#).out, "SUCCESS\n\n1\n");
}
