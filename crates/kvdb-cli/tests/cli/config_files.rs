//! Tests that `kvdb import` and `export` preserve the meaning of configuration files, such as YAML, JSON and Java
//! properties, and of other tools' listings.

use crate::formats::{STORE, import, imports, on, refuses};

fn export(name: &str, content: &str, flags: &[&str]) -> (String, String) {
    let ran = on(&import(name, content, &[]).0, STORE, &[&["export", "-", "--format"], flags].concat());
    assert_eq!(ran.code, 0, "{ran:?}");
    (ran.out, ran.err)
}

#[test]
fn empty_tables_are_named_in_a_note_or_written_by_the_option_that_it_names() {
    for (name, text) in [
        ("a.yaml", "shop: {rule: r, tls: {}, tags: []}\nzip: {compress: {}}\n"),
        ("a.json", r#"{"shop":{"rule":"r","tls":{},"tags":[]},"zip":{"compress":{}}}"#),
        ("a.toml", "[shop]\nrule = 'r'\ntags = []\n[shop.tls]\n[zip.compress]\n"),
    ] {
        let note = imports(name, text, &[], "shop/rule=r");
        assert!(note.contains("--keep-empty") && note.contains("`shop/tls`, `zip/compress`\n"), "{note}");
        let note = imports(name, text, &["--keep-empty"], "shop/rule=r;shop/tls=;zip/compress=");
        assert!(note.contains("empty lists become no keys: `shop/tags`") && !note.contains("tables"), "{note}");
        imports(name, text, &["--keep-empty=true"], "shop/rule=r;shop/tls=true;zip/compress=true");
    }
    let many: String = (10..35).map(|number| format!("t{number}: {{}}\n")).collect();
    assert!(imports("a.yaml", many, &[], "").contains("`t29` and 5 more"));
    assert_eq!(imports("a.json", "{}", &["--keep-empty"], ""), "");
}

#[test]
fn lists_are_exported_as_lists_by_the_option_that_a_note_names() {
    let yaml = "r: {m: [a, b, c, d, e, f, g, h, i, j, k], s: [{url: u}, [x]]}\n";
    let (tables, note) = export("a.yaml", yaml, &["yaml"]);
    assert!(tables.contains("\"10\": \"k\"") && note.contains("--lists") && note.contains("`r/m`"), "{note}");
    let items = ('a'..='k').map(|item| format!("\"{item}\"")).collect::<Vec<_>>();
    for (format, expected) in [
        ("json", format!(r#"{{"r":{{"m":[{}],"s":[{{"url":"u"}},["x"]]}}}}"#, items.join(","))),
        ("yaml", format!(r#"r:m:-{}s:-url:"u"--"x""#, items.join("-"))),
        ("toml", format!(r#"[r]m=[{}]s=[{{url="u"}},["x"]]"#, items.join(","))),
    ] {
        let (text, note) = export("a.yaml", yaml, &[format, "--lists"]);
        assert_eq!((text.split_whitespace().collect::<String>(), note.as_str()), (expected, ""));
        assert_eq!(export(&format!("a.{format}"), &text, &["yaml"]).0, tables);
    }
}

#[test]
fn numbers_with_gaps_stay_a_table() {
    let (text, note) = export("a.yaml", "m: {0: a, 2: c}\n", &["yaml", "--lists"]);
    assert!(text.contains("\"2\": \"c\"") && note.contains("gaps: `m`"), "{text} {note}");
    assert_eq!(export("a.yaml", "ports: {80: a, 443: b}\n", &["yaml"]).1, "");
    assert_eq!(export("a.yaml", "0: a\n", &["yaml", "--lists"]).0, "\"0\": \"a\"\n");
}

#[test]
fn the_empty_key_of_a_folder_is_not_exported_to_settings() {
    let consul = r#"[{"key":"app/","flags":0,"value":""},{"key":"app/host","flags":0,"value":"aDE="}]"#;
    let (text, note) = export("a.json", consul, &["yaml"]);
    assert!(text == "app:\n  host: \"h1\"\n" && note.contains("`app/`"), "{text} {note}");
    assert!(export("a.json", consul, &["consul"]).0.contains("\"app/\""));
}

#[test]
fn a_listing_of_etcd_v2_is_imported() {
    let nodes = r#"[{"key":"/app/port","value":"80","modifiedIndex":5,"createdIndex":5},
        {"key":"/app/tmp","dir":true,"expiration":"2030-01-01T00:00:00Z","nodes":[{"key":"/app/tmp/a","value":""}]},
        {"key":"/app/more","dir":true,"modifiedIndex":7}]"#;
    let node = format!(r#"{{"key":"/app","dir":true,"nodes":{nodes},"modifiedIndex":5}}"#);
    let reply = format!(r#"{{"action":"get","node":{{"dir":true,"nodes":[{node}]}}}}"#);
    for text in [nodes, &node, &reply] {
        let notes = imports("a.json", text, &[], "/app/port=80;/app/tmp/a=");
        assert!(notes.contains("recursive=true") && notes.contains("`/app/more`"), "{notes}");
        imports("listing", text, &["--skip-leased"], "/app/port=80");
    }
    imports("a.json", r#"{"action":"get","node":{"dir":true}}"#, &[], "");
    refuses("a.json", reply.split_at(90).0, &[], "not a whole listing of etcd v2");
    refuses("a.json", r#"{"errorCode":100,"message":"Key not found","cause":"/a","index":6}"#, &[], "error of etcd v2");
    imports("a.json", r#"{"action":"get","node":{"key":"a"}}"#, &[], "action=get;node/key=a");
}

#[test]
fn a_dump_of_zk_shell_is_refused_by_its_name() {
    let dump = r#"{"/app": {"content": "", "acls": [{"perms": 31, "id": {"scheme": "world", "id": "anyone"}}]}}"#;
    refuses("a.json", dump, &[], "zk-shell");
    refuses("dump", dump, &["--format", "json"], "zk-shell");
    imports("a.json", r#"{"/app":{"content":"text"}}"#, &[], "/app/content=text");
}

#[test]
fn the_entries_of_etcdctl_are_imported_without_their_header() {
    let entry = r#"{"key": "L2FwcC9wb3J0", "create_revision": 3, "mod_revision": 3, "version": 1, "value": "ODA="}"#;
    imports("a.json", format!("[{entry}]"), &[], "/app/port=80");
    refuses("a.json", format!("[{entry}]").replace(r#", "value": "ODA=""#, ""), &[], "--keys-only");
    refuses("a.json", entry, &[], "etcdctl");
}

#[test]
fn yaml_may_close_a_bracket_below_its_key() {
    let yaml = "worker:\n  command: [\n    \"run\",\n    \"--quiet\"\n  ]\n  env: {\n  a: \"1\"\n  }\n  replicas: 2\n";
    imports("a.yaml", yaml, &[], "worker/command/0=run;worker/command/1=--quiet;worker/env/a=1;worker/replicas=2");
}

#[test]
fn an_option_chooses_one_of_several_yaml_documents() {
    let yaml = "---\n# nothing\n---\nport: 8080\n---\nport: 9090\n---\nother: !include a\n---\n";
    refuses("a.yml", yaml, &[], "--document 2");
    imports("a.yml", yaml, &["--document", "1"], "port=8080");
    imports("a.yml", yaml, &["--document", "2"], "port=9090");
    refuses("a.yml", yaml, &["--document", "4"], "its last one is --document 3");
    refuses("a.toml", "a = 1", &["--document", "2"], "only YAML");
}

#[test]
fn json_may_have_comments_and_last_commas() {
    let json = "// top\n{\n  // \"a\": 1\n  \"b\": [50,],\n  \"c\": \"https://d/*e*/,]\", /* f\n g */\n}\n";
    imports("a.json", json, &[], "b/0=50;c=https://d/*e*/,]");
    imports("a.jsonc", json.replace('\n', "\r"), &[], "b/0=50;c=https://d/*e*/,]");
    refuses("a.json", "{/* a\n\n*/ \"b\": hunter2}", &[], "line 3");
    refuses("a.json", "// a\n{\"header\":{\"raft_term\":2}}", &[], "a dump with a comment");
    refuses("a.json", "{\"b\": 1 /* a }", &[], "truncated");
}

#[test]
fn properties_are_read_as_java_reads_them() {
    let text = "# C:\\users \\\ncity=Z\\u00fcrich\nurl = https\\://shop\n! a\nslogan: We are #1 \n\
                a\\ b  \"c\\\n   d\"\nkey=\\ud83d\\udd11\\t\\\\\nbare\nbare=1\nlast=\\";
    let expected = "a b=\"cd\";bare=1;city=Zürich;key=🔑\t\\;last=;slogan=We are #1 ;url=https://shop";
    assert!(imports("app.properties", text, &[], expected).contains("`bare`"));
    imports("app", text.replace('\n', "\r\n"), &["--format", "properties"], expected);
    let (written, _) = export("a.properties", text, &["properties"]);
    assert!(written.is_ascii() && imports("a.properties", &written, &[], expected).is_empty(), "{written}");
    assert!(imports("a.properties", b"city=Z\xfcrich\n", &[], "city=Zürich").contains("ISO 8859-1"));
    refuses("a.properties", "a=1\nb=C:\\users\\hunter2\n", &[], "line 2");
    assert!(imports("a.properties", "a=1", &["--format", "env"], "a=1").contains("Java"));
}

#[test]
fn nulls_and_unusual_numbers_get_a_note() {
    let yaml = "proxy: null\nmirror: ~\nlabel: \"null\"\nnone:\nnull: a_1\n";
    let note = imports("a.yaml", yaml, &[], "label=null;mirror=~;none=;null=a_1;proxy=null");
    assert!(note.ends_with("values of: `proxy`, `mirror`\n") && note.lines().count() == 1, "{note}");
    assert!(imports("a.json", r#"{"a":null}"#, &[], "a=null").contains("`a`"));
    for (name, sign) in [("a.toml", " ="), ("a.yaml", ":")] {
        let text = format!("a{sign} 10_000\nb{sign} 0x1F\nc{sign} \"1_0\"\nd{sign} 10\n");
        let note = imports(name, text, &[], "a=10_000;b=0x1F;c=1_0;d=10");
        assert!(note.contains("`_`") && note.ends_with(": `a`, `b`\n"), "{note}");
    }
}

#[test]
fn a_file_of_an_unknown_kind_is_not_called_damaged() {
    imports("app.env.example", "PORT=80\n", &[], "PORT=80");
    imports("app.yml.dist", "port: 80\n", &[], "port=80");
    for (name, text) in [("app.conf", "port 80\n"), ("app.ini", "[db]\nport=80\n"), ("example", "PORT=80\n")] {
        let error = import(name, text, &[]).1.err;
        assert!(error.contains("its name shows no format") && !error.contains("corrupt"), "{error}");
    }
    refuses("a.json", "[1, 2]", &[], "its top level is not an object");
}

/// Runs an import that has so many megabytes of address space. Returns its error.
#[cfg(target_os = "linux")]
fn refusal_within(megabytes: usize, name: &str, content: impl AsRef<[u8]>) -> String {
    let kvdb = crate::command::Kvdb::new();
    std::fs::write(kvdb.path(name), content).unwrap();
    let script = format!("ulimit -v {megabytes}000; exec \"$0\" --store mem: import {name}");
    let mut shell = std::process::Command::new("sh");
    // Each thread reserves address space, and their number depends on the machine.
    shell.env("TOKIO_WORKER_THREADS", "2").current_dir(kvdb.path(""));
    let output = shell.args(["-c", &script]).arg(crate::command::binary()).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stderr).unwrap().replace(name, "")
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs: redb; run: soak-load"]
fn settings_beyond_the_limits_are_refused_before_memory_runs_out() {
    let lines = |sign: &str| (1..=7_000_000).map(|number| format!("k{number}{sign}1\n")).collect::<String>();
    let refusal = refusal_within(2_000, "big.env", lines("="));
    assert!(refusal.contains("larger than the limit"), "{refusal}");
    assert_eq!(refusal_within(2_000, "big.toml", lines("=")), refusal);
    assert_eq!(refusal_within(2_000, "big.yaml", lines(": ")), refusal);
    let tables: String = (0..100_000).map(|number| format!("k{number}{}=1\n", ".a".repeat(30))).collect();
    assert_eq!(refusal_within(2_000, "tables.toml", tables), refusal);
    let megabyte = crate::formats::gzip("a".repeat(1_000_000));
    let packed = [crate::formats::gzip("{\"a\":\""), megabyte.repeat(1_100)].concat();
    assert!(refusal_within(700, "big.json.gz", packed).contains("limit of 100 MB"));
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs: redb; run: soak-load"]
fn a_huge_value_in_a_dump_is_refused_before_memory_runs_out() {
    use crate::formats::gzip;

    let value = gzip("AAAA".repeat(250_000)).repeat(900);
    for (head, tail) in [
        (r#"{"header":{"raft_term":2},"kvs":[{"key":"YQ==","mod_revision":2,"value":""#, r#""}],"count":1}"#),
        (r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/a","value":""#, r#""}]}}"#),
        (r#"[{"key":"a","flags":0,"value":""#, r#""}]"#),
        (r#"[{"Key":"a","Value":""#, r#""}]"#),
    ] {
        let refusal = refusal_within(2_000, "dump.gz", [gzip(head), value.clone(), gzip(tail)].concat());
        assert!(refusal.contains("an entry is larger than the limit"), "{head}: {refusal}");
    }
}

#[test]
fn a_name_with_a_slash_is_named_in_a_note() {
    for (name, text) in [
        ("a.yaml", "pod: {a.io/b: 1}"),
        ("a.json", r#"{"pod":{"a.io/b":1}}"#),
        ("a.toml", "[pod]\n'a.io/b' = 1"),
        ("a.properties", "pod/a.io/b=1"),
    ] {
        let note = imports(name, text, &[], "pod/a.io/b=1");
        assert!(note.contains("a slash in a name") && note.contains("`pod/a.io/b`"), "{note}");
    }
}

#[test]
fn a_flag_that_does_not_apply_is_named_in_a_note() {
    let flags = ["--document=1", "--keep-empty", "--skip-leased", "--max-size=1", "--all", "--follow-links"];
    let ignored = |notes: &str| {
        let lines = notes.lines().filter(|line| line.contains("has no effect"));
        lines.map(|line| line.split(' ').nth(1).unwrap()).collect::<Vec<_>>().join(" ")
    };
    for (name, text, expected) in [
        ("a.yaml", "a: 1", "--skip-leased --all --follow-links"),
        ("a.env", "a=1", "--document --keep-empty --skip-leased --all --follow-links"),
        ("a.json", r#"[{"key":"a","flags":0,"value":"MQ=="}]"#, "--document --keep-empty --all --follow-links"),
    ] {
        assert_eq!(ignored(&imports(name, text, &flags, "a=1")), expected);
    }
    let (kvdb, _) = import("a.env", "a=1", &[]);
    for (arguments, expected) in [
        (&["export", "tree/", "--force"][..], ""),
        (&[&["import", "tree"], &flags[..]].concat(), "--document --keep-empty --skip-leased --max-size"),
        (&["export", "-", "--format", "env", "--lists", "--force"], "--lists --force"),
        (&["diff", "mem:", "mem:"], "--store"),
    ] {
        let ran = on(&kvdb, STORE, arguments);
        assert_eq!((ran.code, ignored(&ran.err).as_str()), (0, expected), "{ran:?}");
    }
}
