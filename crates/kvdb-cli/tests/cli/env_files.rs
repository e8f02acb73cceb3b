//! Tests that kvdb interprets env files as `sh`, Docker Compose, python-dotenv and Node's dotenv do.
//!
//! The expected values are those of Docker Compose 5.5, python-dotenv 1.2 and dotenv 18.0.

use std::collections::BTreeMap;

use crate::command::{Kvdb, Ran};

const STORE: &str = "redb:a.redb";

fn import(name: &str, text: &str) -> (Kvdb, Ran) {
    let kvdb = Kvdb::new();
    std::fs::write(kvdb.path(name), text).unwrap();
    let ran = kvdb.run(&["--store", STORE, "import", name]);
    (kvdb, ran)
}

/// Checks the values of an env file, in the order of their names. Returns the notes.
#[track_caller]
fn imports(text: &str, expected: &[&str]) -> String {
    let (kvdb, ran) = import("a.env", text);
    assert_eq!(ran.code, 0, "{text}: {ran:?}");
    let exported = kvdb.run(&["--store", STORE, "export", "-", "--format", "json"]);
    let values: BTreeMap<String, String> = serde_json::from_str(&exported.out).unwrap();
    assert_eq!(Vec::from_iter(values.values()), expected, "{text}");
    ran.err
}

fn export(json: &str) -> Ran {
    import("a.json", json).0.run(&["--store", STORE, "export", "-", "--format", "env"])
}

fn export_motto(value: &str) -> Ran {
    export(&serde_json::json!({"MOTTO": value}).to_string())
}

#[test]
fn back_quotes_and_escapes_are_read_with_a_note() {
    let text = "TITLE=`Room #4`\nFOOTER=\"Thanks\\r\\nThe shop\"\nCOLUMNS_TEXT=\"id\\tname\"\n";
    let notes = imports(text, &["id\tname", "Thanks\r\nThe shop", "Room #4"]);
    assert!(["back quotes", "`TITLE`", r"\t", "`FOOTER`"].iter().all(|part| notes.contains(part)), "{notes}");
}

#[test]
fn back_quotes_are_quotes_only_around_the_whole_value() {
    imports("A=`it's \"a\"\nb` # c\nB=`pwd`/bin\nC=`a\\` #b`\nD=`\n", &["it's \"a\"\nb", "`pwd`/bin", "a\\` #b", "`"]);
}

#[test]
fn an_escaped_apostrophe_does_not_end_single_quotes() {
    imports("MOTTO='it\\'s open'\n", &["it's open"]);
    imports(
        "A='the kids\\' #1 shop'\nB='\\'b\\''\nC='it\\'s\nopen' # c\n",
        &["the kids' #1 shop", "'b'", "it's\nopen"],
    );
    imports("A='a\\''\n# for the users'\n", &["a'"]);
}

#[test]
fn single_quotes_that_no_reader_closes_are_refused() {
    let (_, ran) = import("a.env", "A='it\\'s' open\n");
    assert!(ran.code == 1 && ran.err.contains("line 1") && ran.err.contains(r"\'"), "{ran:?}");
}

#[test]
fn exports_of_released_versions_keep_their_values() {
    let values = ["it's", r"C:\dir\", "#a", r"a\' #", "a\\'\nb", "\\", "\n", r"\\", "a\r\nb", "'"];
    let quoted = values.map(|value| value.replace('\'', r"'\''").replace("\r\n", "\r''\n"));
    let lines: Vec<_> = quoted.iter().enumerate().map(|(index, value)| format!("V{index}='{value}'\n")).collect();
    let notes = imports(&lines.concat(), &values);
    assert!(!notes.contains("as in"), "{notes}");
    imports("A='C:\\dir\\' # it's here\nB='C:\\dir\\' # c\nC='#c'\n", &[r"C:\dir\", r"C:\dir\", "#c"]);
}

#[test]
fn only_a_value_with_an_apostrophe_is_exported_in_double_quotes() {
    assert_eq!(export(r#"{"MOTTO": "it's open", "PORT": "80"}"#).out, "MOTTO=\"it's open\"\nPORT='80'\n");
    for value in ["it's\n\t#1 ü!", r"it's \d", "it's 5$ or 6$"] {
        assert_eq!(export_motto(value).out, format!("MOTTO=\"{value}\"\n"));
    }
    for value in ["", r"C:\new", "$A `b` \"c\" #d\n", "${A", "${A:+b}"] {
        assert_eq!(export_motto(value).out, format!("MOTTO='{value}'\n"));
    }
}

#[test]
fn a_value_that_the_readers_would_read_differently_is_not_exported() {
    for (values, cause) in [
        (&["a\rb", "a\r\nb"][..], "carriage return"),
        (&[r"C:\dir\", r"\\host"], "backslash"),
        (&["${A}", "a${A:-b:c}", "${A:${B}"], "${"),
        (&["it's \"a\"", "it's `a`", "it's $A", "it's $5", "'$(a)", r"it's \n", r"it\'s", "'\\\n"], "apostrophe"),
    ] {
        for value in values {
            let ran = export_motto(value);
            let names_all = ["`MOTTO`", cause, "--format"].iter().all(|part| ran.err.contains(part));
            assert!(ran.code == 1 && ran.out.is_empty() && names_all, "{value}: {ran:?}");
        }
    }
}
