//! The stores and their servers, as `crates/kvdb-servers/stores.txt` lists them.

use anyhow::{Context as _, Result};

const LIST: &str = "crates/kvdb-servers/stores.txt";

pub struct Store {
    pub name: String,
    /// All tests of the store need the first server, and only some need the others. Memory and the file have none.
    pub servers: Vec<String>,
}

pub struct Stores(Vec<Store>);

impl Stores {
    pub fn read() -> Result<Self> {
        Ok(Self::parse(&std::fs::read_to_string(LIST).with_context(|| format!("cannot read {LIST}"))?))
    }

    pub fn parse(list: &str) -> Self {
        let mut stores: Vec<Store> = Vec::new();
        for row in list.lines().filter(|line| !line.starts_with('#')) {
            let mut columns = row.split('|').map(str::to_owned);
            let name = columns.next().unwrap_or_default();
            let server = columns.next().filter(|server| !server.is_empty());
            match stores.iter_mut().find(|store| store.name == name) {
                Some(store) => store.servers.extend(server),
                None => stores.push(Store { name, servers: Vec::from_iter(server) }),
            }
        }
        Self(stores)
    }

    pub fn all(&self) -> &[Store] {
        &self.0
    }

    pub fn names(&self) -> Vec<String> {
        self.0.iter().map(|store| store.name.clone()).collect()
    }

    pub fn on_servers(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|store| !store.servers.is_empty()).map(|store| store.name.as_str())
    }

    pub fn additional_servers(&self) -> impl Iterator<Item = &String> {
        self.0.iter().flat_map(|store| store.servers.iter().skip(1))
    }
}
