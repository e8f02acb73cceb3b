use kvdb::recipes::TempKey;
use kvdb::{Kvdb, Result};

use super::Kvi;
use super::kvi::Inner;

impl Kvi {
    /// Writes a key that shows that this program is alive, and keeps it: it is restored if others delete or overwrite it. Its
    /// value has no meaning.
    ///
    /// The key is deleted when the handle closes, or when this handle calls [`Kvi::delete`] or [`Kvi::store`] on it.
    ///
    /// If the program crashes, the key disappears within 10 s (or the nearest TTL that the store supports) plus the
    /// store's TTL slack. Returns once the key exists, or immediately if this handle already maintains it.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # let kv = kvdb_compat::hmetcd::open("mem:temp", "").await?;
    /// kv.temp_key("alive/node-7").await?;
    /// assert!(kv.get("alive/node-7").await?.1);
    /// # kv.close().await }
    /// ```
    ///
    /// # Errors
    /// Fails like [`Kvi::store`], but keeps waiting while the store is unreachable. Add a timeout if you need one.
    ///
    /// # Cancel safety
    /// If the future is dropped, nothing is left.
    pub async fn temp_key(&self, key: &str) -> Result<()> {
        let key = &*self.inner.kv.info().stored_name(key);
        if is_kept(&self.inner.temp_keys.lock(), key) {
            return Ok(());
        }
        let kept = TempKey::new(&self.inner.kv, key).await?;
        let mut temp_keys = self.inner.temp_keys.lock();
        // Two calls for the same key may get here. Two `TempKey`s would overwrite each other forever.
        if !is_kept(&temp_keys, key) {
            temp_keys.push(kept);
        }
        Ok(())
    }
}

impl Inner {
    /// Stops maintaining a temporary key and deletes it. Does nothing for other keys.
    pub(super) async fn give_up(&self, key: &str) -> Result<()> {
        let key = self.kv.info().stored_name(key);
        let kept = {
            let mut temp_keys = self.temp_keys.lock();
            temp_keys.iter().position(|kept| kept.key() == key).map(|place| temp_keys.swap_remove(place))
        };
        match kept {
            Some(kept) => kept.close().await,
            None => Ok(()),
        }
    }
}

fn is_kept(temp_keys: &[TempKey], key: &str) -> bool {
    temp_keys.iter().any(|kept| kept.key() == key && !kept.state().is_final())
}
