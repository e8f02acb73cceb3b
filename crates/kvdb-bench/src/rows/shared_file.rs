//! A file with `shared=true`: its only process, and the take-over from a killed owner.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use kvdb_core::{Handle, Kvdb as _, KvdbExt as _, Options};
use tokio::runtime::Runtime;

use super::keys::{DOMAIN, busy_async, key, next, value};
use super::{Failure, Setup};
use crate::pairs::{Pair, Side, Work, side};

const KEYS: usize = 10_000;

pub(super) async fn open(path: &Path, shared: bool) -> Result<Handle, Failure> {
    let (endpoints, options) = (vec![path.display().to_string()], Options::new().set("shared", shared));
    Ok(Handle::connect(&kvdb_redb::FACTORY, endpoints, DOMAIN, &options).await?)
}

/// Another process that owns a file. Dropping it kills the process.
pub(super) struct Owner(Child);

impl Owner {
    pub(super) fn start(path: &Path) -> Result<Self, Failure> {
        let mut command = Command::new(std::env::current_exe()?);
        let mut owner = Self(command.arg("--own").arg(path).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let ready = owner.0.stdout.take().and_then(|out| BufReader::new(out).lines().next());
        ready.map(|_| owner).ok_or_else(|| "the owner could not open the file".into())
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// What an [`Owner`] does: it has the file open until its stdin ends. Its write leaves a file that the next owner must repair.
pub(crate) fn own(path: &Path) -> Result<(), Failure> {
    let runtime = Runtime::new()?;
    let kv = runtime.block_on(open(path, true))?;
    runtime.block_on(kv.put("owner", "").into_future())?;
    writeln!(std::io::stdout())?;
    std::io::copy(&mut std::io::stdin(), &mut std::io::sink())?;
    Ok(())
}

async fn filled(path: &Path, shared: bool) -> Result<Handle, Failure> {
    let kv = open(path, shared).await?;
    (0..KEYS).fold(kv.txn(), |txn, n| txn.then(kvdb_core::txn::put(key(n), value()))).await?.or_err()?;
    Ok(kv)
}

pub(super) fn take_over(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let (path, runtime) = (setup.dir.join("take-over.redb"), Runtime::new()?);
    runtime.block_on(async { Ok::<_, Failure>(filled(&path, false).await?.close().await?) })?;
    let until_a_put = |is_peer: bool| -> Result<Box<dyn Side>, Failure> {
        let (path, runtime) = (path.clone(), Runtime::new()?);
        Ok(side(move |_| {
            let owner = Owner::start(&path)?;
            runtime.block_on(async {
                let peer = if is_peer { Some(open(&path, true).await?) } else { None };
                let killed = Instant::now();
                drop(owner);
                let kv = match peer {
                    Some(peer) => peer,
                    None => open(&path, false).await?,
                };
                // A write that is sent before the peer has noticed the kill is ambiguous.
                kv.get(&key(0)).await?;
                kv.put(&key(0), value()).await?;
                let time = killed.elapsed();
                kv.close().await?;
                Ok(Work::Latency(1, time))
            })
        }))
    };
    Ok(vec![Pair {
        what: "file of 10,000 keys: from the kill of its owner to a peer's put",
        against: "opening the file after the kill",
        window: Duration::ZERO,
        ours: until_a_put(true)?,
        raw: until_a_put(false)?,
    }])
}

pub(super) fn alone(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let calls = |puts: bool, shared: bool| -> Result<Box<dyn Side>, Failure> {
        let runtime = Runtime::new()?;
        let kv = runtime.block_on(filled(&setup.dir.join(format!("alone-{puts}-{shared}.redb")), shared))?;
        let (keys, mut at): (Vec<String>, _) = ((0..KEYS).map(key).collect(), 0);
        Ok(side(move |window| {
            runtime.block_on(async {
                if !puts {
                    return busy_async(window, async || Ok(kv.get(next(&keys, &mut at)).await.map(drop)?)).await;
                }
                let (end, mut operations) = (Instant::now() + window, 0);
                while Instant::now() < end {
                    kv.put(next(&keys, &mut at), value()).await?;
                    operations += 1;
                }
                Ok(Work::Operations(operations))
            })
        }))
    };
    let pair = |what, puts| {
        let (ours, raw) = (calls(puts, true)?, calls(puts, false)?);
        Ok(Pair { what, against: "the same without `shared`", window: Duration::from_millis(200), ours, raw })
    };
    [pair("shared file, one process: durable put", true), pair("shared file, one process: get", false)]
        .into_iter()
        .collect()
}
