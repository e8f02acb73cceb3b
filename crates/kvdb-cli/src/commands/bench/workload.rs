//! The operations that clients repeat.

use kvdb::prelude::*;
use rand::RngExt as _;

use super::Kind;

/// The keys and the operation, shared by all clients.
#[derive(Clone, Debug)]
pub(super) struct Workload {
    kv: Handle,
    kind: Kind,
    directory: String,
    keys: u32,
    value: Bytes,
}

#[derive(Debug)]
pub(super) struct Client<'a> {
    workload: &'a Workload,
    /// The key of this client and its watch, for [`Kind::Watch`].
    watched: Option<(String, Watch)>,
}

impl Workload {
    pub(super) fn new(kv: &Handle, kind: Kind, directory: &str, keys: u32, value_size: usize) -> Self {
        let value = vec![b'v'; value_size].into();
        Self { kv: kv.clone(), kind, directory: directory.to_owned(), keys, value }
    }

    /// Writes the keys that [`Kind::Get`] and [`Kind::Mixed`] read.
    pub(super) async fn prepare(&self) -> Result<()> {
        if matches!(self.kind, Kind::Get | Kind::Mixed) {
            let pairs: Vec<KvPair> =
                (0..self.keys).map(|number| KvPair::new(self.key(number), self.value.clone())).collect();
            self.kv.import(&pairs).await?;
        }
        Ok(())
    }

    pub(super) async fn client(&self, number: u32) -> Result<Client<'_>> {
        let watched = match self.kind {
            Kind::Watch => {
                let key = format!("{}/watched-{number}", self.directory);
                let watch = self.kv.watch_key(&key).await?;
                Some((key, watch))
            }
            _ => None,
        };
        Ok(Client { workload: self, watched })
    }

    fn key(&self, number: u32) -> String {
        format!("{}/{number:010}", self.directory)
    }

    fn random_key(&self) -> String {
        self.key(rand::rng().random_range(0..self.keys))
    }

    async fn put(&self, key: &str) -> Result<()> {
        self.kv.put(key, &self.value).await.map(drop)
    }

    async fn get(&self, key: &str) -> Result<()> {
        self.kv.get(key).await.map(drop)
    }
}

impl Client<'_> {
    pub(super) async fn run_once(&mut self) -> Result<()> {
        let workload = self.workload;
        match workload.kind {
            Kind::Put => workload.put(&workload.random_key()).await,
            Kind::Get => workload.get(&workload.random_key()).await,
            Kind::Mixed if rand::rng().random_ratio(9, 10) => workload.get(&workload.random_key()).await,
            Kind::Mixed => workload.put(&workload.random_key()).await,
            Kind::Lock => workload.kv.lock(&workload.random_key()).await?.release().await,
            Kind::Watch => match &mut self.watched {
                Some((key, watch)) => {
                    let written = workload.kv.put(key, &workload.value).await?.modified_index;
                    wait_for(watch, written).await
                }
                None => Ok(()),
            },
        }
    }
}

/// Waits until a watch returns this write or a later one.
async fn wait_for(watch: &mut Watch, written: Revision) -> Result<()> {
    while let Some(event) = watch.next().await {
        if event?.pair().is_some_and(|pair| pair.modified_index >= written) {
            return Ok(());
        }
    }
    Err(Error::new(ErrorKind::WatchStopped, "the watch of the bench ended"))
}
