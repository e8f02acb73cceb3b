//! Tests `kvdb import` and `export` with the file formats of other programs.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use flate2::write::GzEncoder;
use kvdb_servers::{Consul, ConsulSetup, Etcd, EtcdSetup};

use crate::command::{Kvdb, Ran};

pub(crate) const STORE: &str = "redb:a.redb";

const CONSUL: &str = r#"[
    {"key": "app/", "flags": 0, "value": ""},
    {"key": "app/empty", "flags": 0, "value": ""},
    {"key": "app/name", "flags": 0, "value": "WsO8cmljaA=="},
    {"key": "app/port", "flags": 42, "value": "ODA="}
]"#;
const ETCDCTL: &str = r#"{"header":{"cluster_id":11664369991670014492,"member_id":3,"revision":52,"raft_term":2},"kvs":[
    {"key":"L2FwcC9lbXB0eQ==","create_revision":52,"mod_revision":52,"version":1},
    {"key":"L2FwcC9wb3J0","create_revision":51,"mod_revision":51,"version":1,"value":"ODA="}],"count":2}"#;
const DUMP: &str = r#"{"format":"kvdb-dump","version":1,"revision":3,"pairs":[
    {"key":"app/name","value":"WsO8cmljaA==","created_revision":2,"modified_revision":2,"version":1},
    {"key":"app/port","value":"ODA=","created_revision":3,"modified_revision":3,"version":1}]}"#;

pub(crate) fn on(kvdb: &Kvdb, store: &str, arguments: &[&str]) -> Ran {
    kvdb.run(&[&["--store", store], arguments].concat())
}

pub(crate) fn pairs(kvdb: &Kvdb, store: &str) -> BTreeMap<String, Vec<u8>> {
    let pairs = kvdb::recipes::deserialize(&on(kvdb, store, &["snapshot", "--allow-empty"]).bytes).unwrap();
    pairs.into_iter().map(|pair| (pair.key, pair.value.into())).collect()
}

pub(crate) fn import(name: &str, content: impl AsRef<[u8]>, flags: &[&str]) -> (Kvdb, Ran) {
    let kvdb = Kvdb::new();
    std::fs::write(kvdb.path(name), content).unwrap();
    let ran = on(&kvdb, STORE, &[&["import", name], flags].concat());
    (kvdb, ran)
}

/// Checks the keys of a new store after an import, as `key=value` with a `;` between them. Returns the notes.
#[track_caller]
pub(crate) fn imports(name: &str, content: impl AsRef<[u8]>, flags: &[&str], expected: &str) -> String {
    let (kvdb, ran) = import(name, content, flags);
    assert_eq!(ran.code, 0, "{name}: {ran:?}");
    let pairs = pairs(&kvdb, STORE).into_iter();
    let pairs: Vec<_> = pairs.map(|(key, value)| format!("{key}={}", String::from_utf8_lossy(&value))).collect();
    assert_eq!(pairs.join(";"), expected, "{name}");
    ran.err
}

/// Checks that an import fails with a message of one line, and does not even create the store.
#[track_caller]
pub(crate) fn refuses(name: &str, content: impl AsRef<[u8]>, flags: &[&str], cause: &str) {
    let (kvdb, ran) = import(name, content, flags);
    assert!(ran.code == 1 && ran.err.contains(cause), "{cause}: {ran:?}");
    assert!(!ran.err.trim_end().contains(char::is_control) && !ran.err.contains("hunter2"), "{ran:?}");
    assert!(!kvdb.path("a.redb").exists(), "{cause}");
}

pub(crate) fn gzip(content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(content.as_ref()).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn an_export_of_consul_is_imported_with_a_note_on_its_flags() {
    let note = imports("export", CONSUL, &[], "app/=;app/empty=;app/name=Zürich;app/port=80");
    assert!(note.contains("flags are not kept") && note.contains("`app/port`"), "{note}");
    assert!(import("export", CONSUL, &["--json"]).1.error()["note"].is_string());
    imports("export", CONSUL, &["--exclude", "e*", "--exclude", "app/name"], "app/=;app/port=80");
}

#[test]
fn the_output_of_etcdctl_is_imported_unless_it_lacks_the_values() {
    assert_eq!(imports("get.json", ETCDCTL, &[], "/app/empty=;/app/port=80"), "");
    let header = r#"{"header":{"revision":1,"raft_term":2}"#;
    imports("get.json", format!("{header}}}"), &[], "");
    let limited = ETCDCTL.replace(r#""count""#, r#""more":true,"count""#);
    assert!(imports("get.json", limited, &[], "/app/empty=;/app/port=80").contains("--limit"));
    let keys_only = ETCDCTL.replace(r#","value":"ODA=""#, "");
    refuses("get.json", &keys_only, &[], "--keys-only");
    imports("get.json", &keys_only, &["--format", "etcdctl"], "/app/empty=;/app/port=");
    refuses("get.json", format!(r#"{header},"count":2}}"#), &[], "--count-only");
}

#[test]
fn the_output_of_ls_is_imported_unless_it_lacks_the_values() {
    let (kvdb, _) = import("a.yaml", "\"a\\n\\\\x41\": prod\nb: !!binary /wA=\n", &[]);
    let lines = on(&kvdb, STORE, &["ls", "--json"]).out;
    for content in [lines.clone(), format!("[{}]", lines.trim().replace('\n', ","))] {
        let (copy, ran) = import("list", content, &[]);
        assert_eq!(pairs(&copy, STORE), pairs(&kvdb, STORE), "{ran:?}");
    }
    refuses("list", on(&kvdb, STORE, &["ls", "--json", "--keys"]).out, &["--format", "ls"], "--keys");
    refuses("list", lines.replace(r#""action""#, r#""event":"delete","action""#), &[], "kvdb watch");
}

#[test]
fn a_byte_order_mark_utf16_and_gzip_change_nothing() {
    let yaml = "app:\r\n  name: Zürich\r\n  port: 80\r\n";
    for (name, text) in [("dump", DUMP), ("app.YML.gz", yaml)] {
        let marked = format!("\u{feff}{text}");
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let (start, end) = text.split_at(9);
        for content in [gzip(&little), little, big, marked.into_bytes(), [gzip(start), gzip(end)].concat()] {
            imports(name, content, &[], "app/name=Zürich;app/port=80");
        }
    }
}

#[test]
fn an_encoding_is_never_guessed_and_malformed_text_is_never_replaced() {
    for (name, text) in [("dump", DUMP), ("a.env", "A=Zürich\n"), ("a.properties", "a=Zürich\n")] {
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            let unmarked: Vec<u8> = text.encode_utf16().flat_map(unit).collect();
            refuses(name, unmarked, &[], "UTF-16 without a byte order mark");
        }
    }
    for malformed in [&b"\xef\xbb\xbfa=1\nb=Z\xfcrich"[..], b"\xff\xfe\n\0a\0=\0\0\xd8", b"\xff\xfe\n\0a\0=\0b"] {
        refuses("a.properties", malformed, &[], "line 2 is not in the encoding of the byte order mark");
    }
}

#[test]
fn pairs_of_another_shape_are_refused() {
    refuses("pairs.json", r#"[{"Key":"app/port","value":"ODA="}]"#, &[], "no `Value`");
    refuses("pairs.json", r#"[["env","prod"],["port","8080"]]"#, &[], "kvdb put KEY --file");
    refuses("pairs.json", r#"[["env",0,"prod"]]"#, &["--format", "consul"], "expected an object");
    refuses("pairs.json", r#"[{"key":"a","flags":0,"Value":"MQ=="}]"#, &[], "missing field `value`");
    // `prod` is valid base64, too.
    let ambiguous = r#"[{"key":"env","value":"prod"}]"#;
    refuses("pairs.json", ambiguous, &[], "--format consul for base64, or --format ls for text");
    imports("pairs.json", ambiguous, &["--format", "ls"], "env=prod");
    // Parts of dumps, as `jq` cuts them out.
    refuses("pairs.json", r#"[{"key":"a","value":"MQ==","modified_index":2}]"#, &[], "--format consul for base64");
    refuses("pairs.json", r#"[{"key":"a","value":"MQ==","modified_revision":2}]"#, &[], "--format consul for base64");
    refuses("kvs.json", r#"{"kvs":[{"key":"YQ==","mod_revision":2,"value":"MQ=="}]}"#, &[], "not a whole output");
    refuses("dump.json", DUMP, &["--format", "json"], "leave out --format");
}

#[test]
fn settings_are_recognized_by_their_name_or_by_format() {
    let nested = "db/host=h1;db/port=5432";
    for (format, text, expected) in [
        ("json", r#"{"db":{"host":"h1","port":5432}}"#, nested),
        ("yaml", "db:\n  host: h1\n  port: 5432\n", nested),
        ("toml", "[db]\nhost = \"h1\"\nport = 5432\n", nested),
        ("env", "# database\nDB_HOST=h1\nDB_PORT=\"5432\"\n", "DB_HOST=h1;DB_PORT=5432"),
    ] {
        assert_eq!(imports(&format!("config.{format}"), text, &[], expected), "");
        imports("config", text, &["--format", format], expected);
        refuses("config", text, &[], "--format json, yaml, toml or env; `kvdb put KEY --file FILE`");
    }
    refuses("a.yaml", "\n", &[], "--allow-empty");
    imports("a.yaml", "\n", &["--allow-empty"], "");
    imports(".env.local", "A=1", &[], "A=1");
    imports("a.json", r#"{"format":"csv","pairs":["a"],"version":1}"#, &[], "format=csv;pairs/0=a;version=1");
}

#[test]
fn scalars_keep_their_text() {
    let json = r#"{"a":1.10,"b":1e999,"c":null,"d":[true,"\ud83d\udd11"],"e":{}}"#;
    assert!(imports("a.json", json, &[], "a=1.10;b=1e999;c=null;d/0=true;d/1=🔑").contains("`e`"));
    let yaml = "---\na: 010\nb: 1.10\nc: no\nd:\ne: ~\nf: |\n  x\n010: !!str 1\n---\n";
    imports("a.yaml", yaml, &[], "010=1;a=010;b=1.10;c=no;d=;e=~;f=x\n");
    let toml = "a = 1.10\nb = 0x1F\nc = 1_000\nd = 2001-01-01 10:00:00Z\n[[e]]\nf.g = +inf\n";
    imports("a.toml", toml, &[], "a=1.10;b=0x1F;c=1_000;d=2001-01-01 10:00:00Z;e/0/f/g=+inf");
}

#[test]
fn a_saved_listing_of_any_release_is_recognized() {
    let first_release = r#"{"action":"get","created_index":2,"key":"app/name","kvdb_index":3,"modified_index":2,"value":"Zürich","version":1}"#;
    let release_0_1_14 = r#"{"action":"get","created_index":2,"created_revision":2,"key":"app/name","kvdb_index":3,"modified_index":2,"modified_revision":2,"store_revision":3,"value":"Zürich","version":1}"#;
    let release_0_2_0 = r#"{"action":"get","created_revision":2,"key":"app/name","modified_revision":2,"store_revision":3,"value":"Zürich","version":1}"#;
    let kvdb = Kvdb::new();
    kvdb.ok(&["--store", STORE, "put", "app/name", "Zürich"]);
    let present = kvdb.ok(&["--store", STORE, "ls", "--json"]);
    for line in [first_release, release_0_1_14, release_0_2_0, &present] {
        // With this file name, a line that is not recognized would be taken apart as a JSON document.
        imports("saved.json", line, &[], "app/name=Zürich");
        imports("saved.json", format!("[{line}]"), &[], "app/name=Zürich");
    }
}

#[test]
fn yaml_aliases_and_merges_are_resolved() {
    let yaml = "a: &a {x: 1, y: 1}\nb: &b {x: 2, z: 2}\nc:\n  y: 3\n  <<: [*a, *b]\nd: *b\n";
    imports("a.yaml", yaml, &[], "a/x=1;a/y=1;b/x=2;b/z=2;c/x=1;c/y=3;c/z=2;d/x=2;d/z=2");
}

#[test]
fn an_env_file_is_read_without_expanding_anything() {
    let text =
        "export A = a b # c\r\nB=#b=\r\nC='it'\\''s\r\n' # c\r\nD=\"\\\"\\n\\t\"\r\nE=$HOME\r\nF= # c\r\nG=C:\\new";
    let notes = imports("a.env", text, &[], "A=a b;B=#b=;C=it's\n;D=\"\n\t;E=$HOME;F=;G=C:\\new");
    assert!(notes.contains("`D`") && notes.contains("`E`"), "{notes}");
}

#[test]
fn a_file_with_an_error_changes_nothing_and_its_values_are_not_printed() {
    for (name, text, cause) in [
        ("a.json", r#"{"a":"hunter2","#, "truncated"),
        ("a.json", r#"{"a":{"\u001b":1,"\u001b":2}}"#, r"`a/\x1b` is set twice"),
        ("a.json", r#"{"a":"\ud83d"}"#, "`a` has half of a surrogate pair"),
        ("a.yaml", "a: 1\nb: \"hunter2\n", "not valid YAML at line 2"),
        ("a.yaml", "a: 1\na: 2\n", "line 2: `a` is set twice"),
        ("a.yaml", "a: 1\n---\nb: 2\n", "second document"),
        ("a.yaml", "a: 1\nb: !include c\n", "`!include`"),
        ("a.yaml", "a: 1\n\0b: 2\n", "line 2 has a NUL"),
        ("a.yaml", "a: {{ b }}\n", "in quotes"),
        ("a.yaml", "a: &a [*a]\n", "its own anchor"),
        ("a.yaml", "hunter2\n", "kvdb put"),
        ("a.toml", "a = 1\nb = hunter2\n", "not valid TOML at line 2"),
        ("a.env", "A=1\nhunter2\nB=1\n", "line 2: expected NAME=value"),
        ("a.env", "A=1\nB='hunter2\n", "line 2: the single quote"),
        ("a.env", "A='1' hunter2\n", "after the closing quote"),
        ("a.env", "A=1\nA=2\n", "line 2: `A` is set twice"),
        ("export", &CONSUL.replace("ODA=", "hunter2"), "`app/port` is not base64"),
        ("export", CONSUL.trim_end_matches(']'), "not a whole output"),
        ("get.json", ETCDCTL.split_at(150).0, "not a whole output"),
        ("dump", &DUMP.replace("created_revision", "\\u001b\\n"), r"\x1b\x0a"),
    ] {
        refuses(name, text, &[], cause);
    }
    refuses("a.env", b"A=1\nB=Z\xfcrich\n", &[], "line 2");
    let packed = gzip("A=1\n");
    refuses("a.env.gz", packed.split_at(packed.len() - 1).0, &[], "gzip");
}

#[test]
fn size_and_nesting_are_limited() {
    let large = format!("A={}", "1".repeat(1_000_000));
    refuses("a.env", &large, &["--max-size", "1"], "limit of 1 MB");
    refuses("a.env.gz", gzip(&large), &["--max-size", "1"], "unpacked, it is larger than the limit of 1 MB");
    let nested = |levels: usize| format!("{}1{}", r#"{"a":"#.repeat(levels), "}".repeat(levels));
    let dotted = |levels: usize| format!("a{} = 1", ".a".repeat(levels - 1));
    for (name, text) in [("a.json", &nested as &dyn Fn(usize) -> String), ("a.yaml", &nested), ("a.toml", &dotted)] {
        imports(name, text(64), &[], &format!("a{}=1", "/a".repeat(63)));
        refuses(name, text(65), &[], "limit of 64 levels");
        refuses(name, text(30_000), &[], "limit");
    }
    let aliases = |each: usize, levels: usize| {
        let line = |level: usize| format!("a{level}: &a{level} [{}]\n", format!("*a{},", level - 1).repeat(each));
        format!("a0: &a0 []\n{}", (1..levels).map(line).collect::<String>())
    };
    refuses("a.yaml", aliases(10, 30), &[], "what the aliases add is larger than the limit");
    refuses("a.yaml", aliases(1, 100), &[], "limit of 64 levels");
}

#[test]
fn endless_input_is_refused() {
    let kvdb = Kvdb::new();
    for (line, flags, cause) in [
        ("y\n", [].as_slice(), "not a dump"),
        ("\0\0", &[], "binary data"),
        ("y\n", &["--format", "yaml", "--max-size", "1"], "limit of 1 MB"),
        ("[\n", &["--max-size", "1"], "limit of 1 MB"),
    ] {
        let mut command = kvdb.command(&[&["--store", STORE, "import", "-"], flags].concat());
        let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
        let (mut stdin, block) = (child.stdin.take().unwrap(), line.repeat(50_000));
        assert!((0..30).any(|_| stdin.write_all(block.as_bytes()).is_err()), "it read 3 MB of {line:?}");
        let output = child.wait_with_output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains(cause), "{output:?}");
    }
}

#[test]
fn each_format_is_exported_and_imported_again() {
    let (kvdb, _) = import("a.yaml", "no: '010'\nB: \"it's\\r\\n\\e \\\"ü\\\" \\\\\"\nC:\n", &[]);
    // An env file cannot hold `B`.
    for format in ["kvdb", "consul", "etcdctl", "ls", "json", "yaml", "toml", "properties"] {
        let (file, copy) = (format!("out.{format}"), format!("redb:{format}.redb"));
        assert!(on(&kvdb, STORE, &["export", &file, "--format", format]).out.starts_with("wrote 3 keys"), "{format}");
        assert_eq!(
            on(&kvdb, STORE, &["export", "-", "--format", format]).bytes,
            std::fs::read(kvdb.path(&file)).unwrap()
        );
        assert_eq!(on(&kvdb, &copy, &["import", &file]).err, "");
        assert_eq!(pairs(&kvdb, &copy), pairs(&kvdb, STORE), "{format}");
    }
    assert_eq!(on(&kvdb, STORE, &["export", "dump.yaml", "--format", "kvdb"]).err, "");
    assert!(on(&kvdb, STORE, &["import", "dump.yaml"]).out.contains("3 keys had the value already"));
    assert_eq!(on(&kvdb, STORE, &["export", "tree/", "--format", "yaml"]).code, 2);
    assert_eq!(on(&kvdb, STORE, &["import", ".", "--format", "yaml"]).code, 2);
}

#[test]
fn keys_are_nested_at_their_slashes() {
    let (kvdb, _) = import("a.json", r#"{"db/host":"h1","db/port":5432,"no":"yes"}"#, &[]);
    for (format, text) in [
        ("json", "{\n  \"db\": {\n    \"host\": \"h1\",\n    \"port\": \"5432\"\n  },\n  \"no\": \"yes\"\n}\n"),
        ("yaml", "db:\n  host: \"h1\"\n  port: \"5432\"\n\"no\": \"yes\"\n"),
        ("toml", "no = \"yes\"\n\n[db]\nhost = \"h1\"\nport = \"5432\"\n"),
    ] {
        assert_eq!(on(&kvdb, STORE, &["export", "-", "--format", format]).out, text);
    }
    assert_eq!(on(&kvdb, STORE, &["--domain", "db", "export", "-", "--format", "env"]).out, "host='h1'\nport='5432'\n");
}

#[test]
fn what_a_format_cannot_hold_is_an_error_that_names_the_key() {
    let deep = format!("{{a{}: 1}}", "/a".repeat(64));
    for (format, yaml, cause) in [
        ("yaml", "{a: 1, a/b: 2}", "`a`: it has a value and also keys below it"),
        ("json", "a: !!binary /w==", "`a`: its value is binary"),
        ("toml", &deep, "limit of 64 levels"),
        ("env", "db/host: 1", "`db/host`: the name of a variable has no slash"),
        ("env", "\"a\\e;b\": 1", r"`a\x1b;b`"),
        ("env", "a: \"\\0\"", "`a`: its value has a NUL"),
        ("env", "RANDOM: 1", "`RANDOM`: a shell would run"),
        ("consul", "/a: 1", "`/a`: Consul refuses"),
    ] {
        let (kvdb, _) = import("a.yaml", yaml, &[]);
        let ran = on(&kvdb, STORE, &["export", "out", "--format", format]);
        assert!(ran.code == 1 && ran.err.contains(cause) && !kvdb.path("out").exists(), "{cause}: {ran:?}");
    }
}

#[test]
fn a_shell_reads_exported_values_as_text() {
    let values = ["$(touch ran)", "`touch ran`", "'; touch ran; '", "a\nb\n", "\\a", "~ * !! $HOME \"ü\" #", ""];
    let document: BTreeMap<_, _> =
        values.iter().enumerate().map(|(index, value)| (format!("V{index}"), value)).collect();
    let (kvdb, _) = import("a.json", serde_json::to_vec(&document).unwrap(), &[]);
    assert_eq!(on(&kvdb, STORE, &["export", "out.env", "--format", "env"]).code, 0);
    let names: Vec<_> = document.keys().map(|name| format!("\"${name}\"")).collect();
    let script = format!(". ./out.env; printf '%s|' {}", names.join(" "));
    for shell in ["sh", "bash"] {
        let output = Command::new(shell).args(["-c", &script]).current_dir(kvdb.path("")).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), values.join("|") + "|", "{output:?}");
    }
    assert!(!kvdb.path("ran").exists());
}

const ODD_PAIRS: &str = "app/: ''\napp/a b?#%2F: Zürich\napp/binary: !!binary /wA=\n";

#[test]
#[ignore = "needs: servers; run: gate"]
fn consul_reads_our_export_and_we_read_its_export() {
    let server = Consul::start(ConsulSetup::default()).unwrap();
    let address = format!("-http-addr=127.0.0.1:{}", server.member(0).unwrap().port());
    let servers = std::env::var_os("KVDB_SERVERS_DIR");
    let servers = servers.map_or(concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/servers").into(), PathBuf::from);
    let (kvdb, _) = import("a.yaml", ODD_PAIRS, &[]);
    let consul = |arguments: &[&str]| {
        let mut command = Command::new(servers.join("consul/usr/bin/consul"));
        let output = command.args(arguments).env_clear().current_dir(kvdb.path("")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout
    };
    assert_eq!(on(&kvdb, STORE, &["export", "out", "--format", "consul"]).code, 0);
    consul(&["kv", "import", &address, "@out"]);
    let (copy, ran) = import("export", consul(&["kv", "export", &address]), &[]);
    assert_eq!((ran.out.as_str(), pairs(&copy, STORE)), ("imported 3 keys\n", pairs(&kvdb, STORE)));
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn the_output_of_a_real_etcdctl_is_imported() {
    let etcd = Etcd::start(EtcdSetup::default()).unwrap();
    let get = || etcd.etcdctl(["get", "--prefix", "/app", "-w", "json"]).unwrap().stdout;
    imports("get.json", get(), &[], "");
    for (key, value) in [("/app/name", "Zürich"), ("/app/empty", "")] {
        assert!(etcd.etcdctl(["put", key, value]).unwrap().status.success());
    }
    imports("get.json", get(), &[], "/app/empty=;/app/name=Zürich");
}

#[test]
#[ignore = "needs: redb; run: soak-load"]
fn an_endless_entry_of_a_streamed_dump_is_refused_early() {
    // The members of a gzip file are unpacked one after the other.
    let megabyte = gzip("A".repeat(1_000_000));
    for head in [
        r#"[{"key": "a", "flags": 0, "value": ""}, {"key": "b", "flags": 0, "value": ""#,
        r#"{"format":"kvdb-dump","version":1,"revision":3,"pairs":[{"key":"b","value":""#,
        r#"{"action":"get","key":"b","modified_index":2,"value":""#,
    ] {
        let dump = [gzip(head), megabyte.repeat(135)].concat();
        refuses("dump.gz", dump, &[], "an entry is larger than the limit of 125 MB");
    }
}

#[test]
#[ignore = "needs: redb; run: soak-load"]
fn the_largest_default_value_is_imported_even_if_each_byte_is_escaped() {
    let mebibyte = gzip(r"\u0000".repeat(1 << 20));
    let head = gzip(r#"{"action":"get","key":"b","modified_index":2,"value":""#);
    let (_, ran) = import("dump.gz", [head, mebibyte.repeat(16), gzip(r#""}"#)].concat(), &[]);
    assert_eq!(ran.code, 0, "{ran:?}");
}
