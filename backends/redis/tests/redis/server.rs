//! Provides a test server that accepts raw commands, and several ways to make it lose writes.

use std::path::PathBuf;
use std::sync::Arc;

use kvdb_servers::{Member, Redis, RedisSetup};
use kvdb_test_helpers::until_blocking;
use redis::{FromRedisValue, RedisResult, Value};

use super::*;

pub(super) const PASSWORD: &str = "open-sesame";

pub(super) struct Server {
    pub(super) endpoint: String,
    pub(super) member: Arc<Member>,
    pub(super) directory: PathBuf,
    _cluster: Redis,
}

impl Server {
    /// Starts a server with these lines of configuration. It saves nothing by itself.
    pub(super) fn start(lines: &[&str]) -> Self {
        let setup = RedisSetup::default().config("save \"\"");
        let cluster = Redis::start(lines.iter().fold(setup, |setup, line| setup.config(line))).unwrap();
        let member = cluster.member(0).unwrap();
        let endpoint = format!("127.0.0.1:{}", member.port());
        let mut server = Self { endpoint, member, directory: PathBuf::new(), _cluster: cluster };
        server.directory = server.ask::<Vec<String>>("CONFIG GET dir").remove(1).into();
        server
    }

    pub(super) fn connection(&self) -> redis::Connection {
        redis::Client::open(format!("redis://{}", self.endpoint)).unwrap().get_connection().unwrap()
    }

    /// Sends a command whose arguments have no spaces.
    pub(super) fn try_ask<T: FromRedisValue>(&self, command: &str) -> RedisResult<T> {
        redis::Cmd::new().arg(command.split(' ').collect::<Vec<_>>()).query(&mut self.connection())
    }

    #[track_caller]
    pub(super) fn ask<T: FromRedisValue>(&self, command: &str) -> T {
        self.try_ask(command).unwrap()
    }

    #[track_caller]
    pub(super) fn run(&self, command: &str) {
        self.ask::<Value>(command);
    }

    /// Returns a field of INFO.
    pub(super) fn info(&self, field: &str) -> String {
        let all: String = self.ask("INFO everything");
        all.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).unwrap_or_default().to_owned()
    }

    /// Adds the user `app`, who has the keys of kvdb and all commands, except as these rules say.
    pub(super) fn add_user(&self, rules: &str) {
        self.run(format!("ACL SETUSER app reset on >{PASSWORD} ~kvdb:* +@all {rules}").trim());
    }

    pub(super) fn proxy(&self) -> Proxy {
        Proxy::start(self.member.port()).unwrap()
    }

    /// Returns the content of the store's keys, without the header.
    pub(super) fn content(&self) -> Vec<Value> {
        let commands = ["HGETALL @", "ZRANGE @ 0 -1", "XRANGE @ - +", "HGETALL @", "ZRANGE @ 0 -1", "ZRANGE @ 0 -1"];
        let content = |(command, name): (&&str, &&str)| {
            let command = command.replace('@', &part(name));
            if !command.starts_with("HGETALL") {
                return self.ask(&command);
            }
            // The order of a hash changes while the server resizes it.
            let sorted: std::collections::BTreeMap<Vec<u8>, Vec<u8>> = self.ask(&command);
            Value::Array(sorted.into_iter().flat_map(|(field, value)| [field, value]).map(Value::BulkString).collect())
        };
        commands.iter().zip(&PARTS[1..]).map(content).collect()
    }

    /// Restarts the server with all its data.
    pub(super) fn save_and_restart(&self) {
        self.run("SAVE");
        self.member.restart().unwrap();
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Loss {
    EmptyRestart,
    Flush,
    OldSnapshot,
    CutLog,
    LaggingReplica,
}

/// Servers that will lose the writes after [`Self::keep`], or all of them. The user `app` cannot call INFO.
pub(super) struct Lossy {
    loss: Loss,
    pub(super) servers: Vec<Server>,
    replication: Option<Proxy>,
    kept_bytes: u64,
}

impl Lossy {
    pub(super) fn start(loss: Loss) -> Self {
        let user = format!("user app on >{PASSWORD} ~kvdb:* +@all -@dangerous");
        let log = if loss == Loss::CutLog { "appendonly yes" } else { "appendonly no" };
        let lines = [&user, log, "appendfsync always", "repl-diskless-sync-delay 0"];
        let mut servers = vec![Server::start(&lines)];
        let replication = (loss == Loss::LaggingReplica).then(|| servers[0].proxy());
        if let Some(proxy) = &replication {
            servers.push(Server::start(&lines));
            servers[1].run(&format!("REPLICAOF 127.0.0.1 {}", proxy.port()));
        }
        Self { loss, servers, replication, kept_bytes: 0 }
    }

    pub(super) fn endpoints(&self) -> Vec<String> {
        self.servers.iter().map(|server| server.endpoint.clone()).collect()
    }

    fn log_file(&self) -> std::fs::File {
        let files = std::fs::read_dir(self.servers[0].directory.join("appendonlydir")).unwrap();
        let path = files.map(|file| file.unwrap().path()).find(|path| path.to_string_lossy().ends_with(".incr.aof"));
        std::fs::File::options().write(true).open(path.unwrap()).unwrap()
    }

    /// Makes the writes so far survive, if the loss is a partial one.
    pub(super) fn keep(&mut self) {
        match self.loss {
            Loss::EmptyRestart | Loss::Flush => {}
            Loss::OldSnapshot => self.servers[0].run("SAVE"),
            Loss::CutLog => self.kept_bytes = self.log_file().metadata().unwrap().len(),
            Loss::LaggingReplica => {
                self.servers[0].run("SET replicated 1");
                let is_replicated = || self.servers[1].try_ask("EXISTS replicated").unwrap_or(false);
                until_blocking("the replica has caught up", is_replicated);
                self.replication.as_ref().unwrap().cut().unwrap();
            }
        }
    }

    pub(super) fn lose(&self) {
        let primary = &self.servers[0];
        match self.loss {
            Loss::Flush => primary.run("FLUSHALL"),
            Loss::EmptyRestart | Loss::OldSnapshot => primary.member.restart().unwrap(),
            Loss::CutLog => {
                primary.member.kill().unwrap();
                self.log_file().set_len(self.kept_bytes).unwrap();
                primary.member.restart().unwrap();
            }
            Loss::LaggingReplica => {
                primary.member.kill().unwrap();
                self.servers[1].run("REPLICAOF NO ONE");
            }
        }
    }
}
