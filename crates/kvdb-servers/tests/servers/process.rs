//! Tests the management of server processes and ports. A server must exit with the process that started it, and another
//! program on its port must not be mistaken for it.

use kvdb_servers::{Etcd, EtcdSetup, Process, ports};
use std::collections::HashSet;
use std::fs::Permissions;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use crate::{text, until_blocking};

const LONG: Duration = Duration::from_secs(30);

fn binary(dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvdb-servers"));
    command.env("KVDB_SERVERS_DATA", dir).stdout(Stdio::piped());
    command
}

fn first_line(child: &mut Child) -> String {
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    line.trim().to_owned()
}

#[test]
#[ignore = "needs: etcd; run: gate"]
fn servers_and_their_files_go_away_when_who_started_them_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let mut child = binary(dir.path()).arg("etcd").arg("--auth").spawn().unwrap();
    let uri = first_line(&mut child);
    let (address, options) = uri.strip_prefix("etcd://").unwrap().split_once('?').unwrap();
    assert!(options.starts_with("username=root&password_file="), "{uri}");
    assert!(TcpStream::connect(address).is_ok());
    assert!(dir.path().read_dir().unwrap().next().is_some());

    child.kill().unwrap();
    child.wait().unwrap();
    until_blocking("the server is gone", || TcpStream::connect(address).is_err());
    until_blocking("its files are gone", || dir.path().read_dir().unwrap().next().is_none());
}

#[test]
#[ignore = "needs: etcd; run: gate"]
fn a_server_is_reached_at_the_port_that_was_asked_for() {
    let dir = tempfile::tempdir().unwrap();
    let port = ports::free(1).unwrap()[0].to_string();
    let mut child = binary(dir.path()).args(["etcd", "--port", &port]).spawn().unwrap();
    assert_eq!(first_line(&mut child), format!("etcd://127.0.0.1:{port}"));
    assert!(TcpStream::connect(format!("127.0.0.1:{port}")).is_ok());

    let second = binary(dir.path()).args(["etcd", "--port", &port]).stderr(Stdio::piped()).output().unwrap();
    assert!(text(&second).contains(&format!("port {port}")), "{}", text(&second));
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
#[ignore = "needs: etcd; run: gate"]
fn a_server_outlives_the_thread_that_started_it() {
    let etcd = thread::spawn(|| Etcd::start(EtcdSetup::default()).unwrap()).join().unwrap();
    let member = etcd.member(0).unwrap();
    assert!(member.id().is_ok());
    let pid = member.process().unwrap().pid();
    drop(etcd);
    assert!(!Path::new(&format!("/proc/{pid}")).exists());
}

#[test]
#[ignore = "needs: etcd; run: gate"]
fn a_port_of_another_process_is_not_the_servers() {
    // A foreign server of good health sits where the second one wants to listen.
    let foreign = Etcd::start(EtcdSetup::default()).unwrap();
    let taken = foreign.endpoints().remove(0);
    let error = Etcd::start(EtcdSetup::default().extra_args([format!("--listen-metrics-urls={taken}")])).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::AddrInUse, "{error}");
}

#[test]
fn a_process_is_paused_resumed_and_killed() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    let process = Process::spawn(Path::new("/bin/sh"), ["-c", "echo begins; while :; do :; done"], &log).unwrap();
    let stat = || std::fs::read_to_string(format!("/proc/{}/stat", process.pid())).unwrap();
    until_blocking("it writes its log", || process.log_tail() == "begins");
    process.pause().unwrap();
    assert!(process.is_paused() && process.is_alive());
    assert!(stat().contains(") T "), "{}", stat());
    process.resume().unwrap();
    until_blocking("it runs again", || stat().contains(") R "));
    assert_eq!(process.exited(Duration::ZERO).unwrap(), None);

    process.pause().unwrap();
    process.kill().unwrap();
    assert!(!process.is_alive());
    assert!(process.pause().is_err());
    assert!(process.exited(LONG).unwrap().is_some());
    process.kill().unwrap();
}

#[test]
fn free_ports_are_distinct_and_free() {
    let all: Vec<u16> = (0..10).flat_map(|_| ports::free(10).unwrap()).collect();
    assert_eq!(all.iter().collect::<HashSet<_>>().len(), 100);
    let listeners: Vec<_> =
        all.iter().filter_map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).ok()).collect();
    assert!(listeners.len() >= 95, "others may take one or the other: {}", listeners.len());
}

#[test]
fn a_free_port_is_free_while_another_thread_starts_processes() {
    std::thread::scope(|scope| {
        let starter = scope.spawn(|| (0..200).all(|_| Command::new("true").status().unwrap().success()));
        for _ in 0..500 {
            let port = ports::free(1).unwrap()[0];
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        }
        assert!(starter.join().unwrap());
    });
}

#[test]
fn the_binary_has_help_and_names_what_is_missing() {
    let dir = tempfile::tempdir().unwrap();
    let help = binary(dir.path()).arg("--help").output().unwrap();
    assert!(help.status.success() && text(&help).contains("--mutual-tls"));
    for wrong in [
        &["memcached"][..],
        &["zookeeper", "--auth"],
        &["etcd", "--node", "3"],
        &["etcd", "--nodes", "0"],
        &["consul", "--nodes"],
    ] {
        let output = binary(dir.path()).args(wrong).stderr(Stdio::piped()).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{wrong:?}");
    }
    for what in ["etcd", "consul", "zookeeper", "redis"] {
        let mut command = binary(dir.path());
        let missing = command.env("KVDB_SERVERS_DIR", dir.path()).arg(what).stderr(Stdio::piped()).output().unwrap();
        assert_eq!(missing.status.code(), Some(1));
        let wanted = format!("run crates/kvdb-servers/fetch.sh {what}");
        assert!(text(&missing).contains(&wanted), "{}", text(&missing));
    }
}

/// Root runs PostgreSQL as another user, who cannot enter such a home.
#[test]
#[ignore = "needs: postgres; run: gate"]
fn postgres_starts_from_a_home_that_only_its_owner_can_enter() {
    let home = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir().unwrap();
    let servers = std::env::var("KVDB_SERVERS_DIR").unwrap_or_else(|_| "../../target/servers".to_owned());
    assert!(
        Command::new("cp").args(["-a", &format!("{servers}/postgres")]).arg(home.path()).status().unwrap().success()
    );
    let mut command = binary(&std::env::temp_dir());
    let mut child = command.arg("postgres").env("KVDB_SERVERS_DIR", home.path()).current_dir(&home).spawn().unwrap();
    let uri = first_line(&mut child);
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(uri.starts_with("postgres://"), "{uri}");
    assert_eq!(home.path().metadata().unwrap().permissions().mode() & 0o777, 0o700);
}
