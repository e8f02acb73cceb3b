//! An internal crate of kvdb: apps depend on `kvdb-client` instead.
//!
//! A local web page that shows the keys, locks, queues and members of a store. The command `kvdb ui` runs it.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let kv = kvdb::connect("mem:").await?;
//! let page = kvdb_ui::Page::bind(&kv, "my store", 0).await?;
//! println!("{}", page.url());
//! # let serving = async {
//! page.serve().await?;
//! # std::io::Result::Ok(()) };
//! # assert!(tokio::time::timeout(std::time::Duration::from_millis(50), serving).await.is_err());
//! # Ok(()) }
//! ```

mod access;
mod browse;
mod changes;
mod coordination;
mod history;
mod page;
mod queues;
mod reply;
mod values;

pub use page::Page;
