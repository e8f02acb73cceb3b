//! Scripts written against a release keep working: commands, flags, JSON fields, variables and exit codes.
//!
//! The files here are frozen. If a step fails, fix the command; a new release adds a file. The steps of a file run in
//! one directory, in order:
//!
//! | line | meaning |
//! |---|---|
//! | `3 COMMAND` | `sh` runs the command, which must exit with this code |
//! | `& COMMAND` | the command runs until it has printed the documents below; then it is killed |
//! | `> FIELDS` | one JSON document on stdout has all these fields, and perhaps more |
//! | `! FIELDS` | the same on stderr |
//!
//! A field is `path=value` or `path:type`. The path is a JSON pointer without its first slash.

use std::fs::{File, read_to_string};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::Instant;

use kvdb_servers::{Consul, ConsulSetup, Etcd, EtcdSetup, Postgres, PostgresSetup, ROOT};
use serde_json::Value;

use crate::command::{DEADLINE, Kvdb, binary};

const FILE: [(&str, &str); 1] = [("KVDB_URL", "redb:a.redb")];

#[test]
fn scripts_of_c81492b_work() {
    // A corrected wrong result: `status` reported a healthy file as a failure.
    let (wrong, corrected) =
        ("1 kvdb --json status --within 1s\n! kind=Unsupported\n", "0 kvdb --json status --within 1s\n");
    let script = include_str!("c81492b.txt");
    assert!(script.contains(wrong));
    replay(&script.replace(wrong, corrected), &FILE);
}

#[test]
fn scripts_of_439cbd7_work() {
    replay(include_str!("439cbd7.txt"), &FILE);
}

#[test]
fn scripts_of_75ab508_work() {
    replay(include_str!("75ab508.txt"), &FILE);
}

#[test]
fn scripts_of_48c1b1e_work() {
    replay(include_str!("48c1b1e.txt"), &FILE);
}

#[test]
fn scripts_of_0_1_2_work() {
    replay(include_str!("0.1.2.txt"), &FILE);
}

#[test]
fn scripts_of_0_1_3_work() {
    replay(include_str!("0.1.3.txt"), &FILE);
}

#[test]
fn scripts_of_0_1_4_work() {
    replay(include_str!("0.1.4.txt"), &FILE);
}

#[test]
fn scripts_of_0_1_5_work() {
    replay(include_str!("0.1.5.txt"), &FILE);
}

#[test]
fn scripts_of_0_1_6_work() {
    replay(include_str!("0.1.6.txt"), &FILE);
}

#[test]
fn scripts_of_0_1_7_work() {
    replay(include_str!("0.1.7.txt"), &FILE);
}

#[test]
fn scripts_of_0_1_8_work() {
    replay(include_str!("0.1.8.txt"), &FILE);
}

#[test]
fn scripts_of_0_1_9_work() {
    replay(include_str!("0.1.9.txt"), &FILE);
}

#[test]
fn scripts_of_0_1_10_work() {
    replay(include_str!("0.1.10.txt"), &FILE);
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn scripts_of_75ab508_and_48c1b1e_work_on_servers() {
    let etcd = Etcd::start(EtcdSetup::default().auth()).unwrap();
    let consul = Consul::start(ConsulSetup::default().acl()).unwrap();
    let postgres = Postgres::start(PostgresSetup::default().auth()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = |endpoints: Vec<String>| endpoints.first().unwrap().rsplit("://").next().unwrap().to_owned();
    let variables = [
        ("ETCD", &*format!("etcd://{}", address(etcd.endpoints()))),
        ("ETCD_USER", ROOT.0),
        ("ETCD_PASSWORD", ROOT.1),
        ("CONSUL", &format!("consul://{}/app", address(consul.endpoints()))),
        ("TOKEN", &consul.token_for_prefix("app/").unwrap()),
        ("POSTGRES", &format!("postgres://{}@{}/postgres", Postgres::OWNER.0, address(postgres.endpoints()))),
        ("POSTGRES_PASSWORD", Postgres::OWNER.1),
        ("SILENT", &listener.local_addr().unwrap().to_string()),
    ];
    replay(include_str!("75ab508-servers.txt"), &variables);
    replay(include_str!("48c1b1e-servers.txt"), &variables);
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn scripts_that_administer_etcd_work() {
    let etcd = Etcd::start(EtcdSetup::default().auth()).unwrap();
    let endpoint = etcd.endpoints().swap_remove(0);
    let uri = endpoint.replace("http://", &format!("etcd://{}@", ROOT.0));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = listener.local_addr().unwrap().to_string();
    let variables = [("KVDB_URL", &*uri), ("KVDB_PASSWORD", ROOT.1), ("ENDPOINT", &endpoint), ("SILENT", &silent)];
    replay(include_str!("etcd.txt"), &variables);
    replay(include_str!("0.1.6-etcd.txt"), &variables);
    replay(include_str!("0.1.10-etcd.txt"), &variables);
}

#[test]
fn no_color_is_read() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["--store", "redb:a.redb", "put", "k", "v"]);
    for (value, colored) in [("", true), ("1", false)] {
        let mut command = kvdb.command(&["--store", "redb:a.redb", "ls"]);
        command.env("NO_COLOR", value);
        assert_eq!(Kvdb::run_at(command, "", true).1.contains('\x1b'), colored);
    }
}

/// Runs all steps, and reports each one that fails.
fn replay(script: &str, variables: &[(&str, &str)]) {
    let kvdb = Kvdb::new();
    std::os::unix::fs::symlink(binary(), kvdb.path("kvdb")).unwrap();
    let lines: Vec<_> = script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let steps = lines.chunk_by(|_, next| next.starts_with(['>', '!']));
    let broken: Vec<_> = steps.filter_map(|step| run(&kvdb, step, variables).err()).collect();
    assert!(broken.is_empty(), "{} released steps fail:\n\n{}", broken.len(), broken.join("\n"));
}

fn run(kvdb: &Kvdb, step: &[&str], variables: &[(&str, &str)]) -> Result<(), String> {
    let (line, documents) = step.split_first().unwrap();
    let (code, command) = line.split_once(' ').unwrap();
    let code: Option<i32> = (code != "&").then(|| code.parse().unwrap());
    let directory = kvdb.path("");
    let mut child = Command::new("sh")
        .args(["-ec", &if code.is_some() { command.to_owned() } else { format!("exec {command}") }])
        .current_dir(&directory)
        .env_clear()
        .env("PATH", format!("{}:{}", directory.display(), std::env::var("PATH").unwrap()))
        .envs(variables.iter().copied())
        .stdin(Stdio::null())
        .stdout(File::create(kvdb.path("stdout")).unwrap())
        .stderr(File::create(kvdb.path("stderr")).unwrap())
        .spawn()
        .unwrap();
    let started = Instant::now();
    let outcome = loop {
        let status = child.try_wait().unwrap();
        let [out, err] = ["stdout", "stderr"].map(|name| read_to_string(kvdb.path(name)).unwrap());
        let missing =
            documents.iter().find(|line| !has_document(if line.starts_with('>') { &out } else { &err }, line));
        let exited = status.and_then(|status| status.code());
        if missing.is_none() && exited == code {
            break Ok(());
        }
        if status.is_some() || started.elapsed() > DEADLINE {
            break Err(format!("{line}\nexit code: {exited:?}, missing: {missing:?}\n{out}{err}"));
        }
        std::thread::park_timeout(std::time::Duration::from_millis(5));
    };
    child.kill().unwrap();
    child.wait().unwrap();
    outcome
}

fn has_document(output: &str, line: &str) -> bool {
    let mut documents = output.lines().filter_map(|line| serde_json::from_str(line).ok());
    documents.any(|document| line.split(' ').skip(1).all(|field| has_field(&document, field)))
}

fn has_field(document: &Value, field: &str) -> bool {
    let (path, expected) = field.split_once(['=', ':']).unwrap();
    document.pointer(&format!("/{path}")).is_some_and(|found| match expected {
        _ if field.contains('=') => *found == serde_json::from_str(expected).unwrap_or_else(|_| Value::from(expected)),
        "number" => found.is_number(),
        "string" => found.is_string(),
        "array" => found.is_array(),
        _ => panic!("unknown type in {field}"),
    })
}
