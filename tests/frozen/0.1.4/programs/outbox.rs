use kvdb::prelude::*;
use kvdb::recipes::{Election, Queue, Term};
use std::time::Duration;

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Row {
    id: i64,
    job: String,
}

trait Outbox {
    /// `SELECT id, job FROM outbox ORDER BY id LIMIT 1`
    async fn oldest(&self) -> anyhow::Result<Option<Row>>;
    /// `DELETE FROM outbox WHERE id = $1`
    async fn delete(&self, id: i64) -> anyhow::Result<()>;
}

async fn relay(kv: &Handle, outbox: &impl Outbox, stop: impl Future) -> kvdb::Result<()> {
    Election::new(kv, "outbox").run_until(stop, |term| move_rows(kv, outbox, term)).await
}

async fn move_rows(kv: &Handle, outbox: &impl Outbox, term: Term) -> anyhow::Result<()> {
    let mail = Queue::new(kv, "mail");
    while !term.is_leaving() {
        match outbox.oldest().await? {
            Some(row) => {
                kv.txn().fenced_by(&term).then(mail.put_value_op(&row)?).await?.or_err()?;
                outbox.delete(row.id).await?;
            }
            None => drop(tokio::time::timeout(Duration::from_secs(1), term.leaving()).await),
        }
    }
    Ok(())
}

struct Table {
    rows: std::cell::RefCell<Vec<Row>>,
}

impl Outbox for Table {
    async fn oldest(&self) -> anyhow::Result<Option<Row>> {
        Ok(self.rows.borrow().first().cloned())
    }

    async fn delete(&self, id: i64) -> anyhow::Result<()> {
        self.rows.borrow_mut().retain(|row| row.id != id);
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    let rows = [1, 2].map(|id| Row { id, job: format!("mail {id}") });
    let table = Table { rows: rows.to_vec().into() };
    relay(&kv, &table, tokio::time::sleep(Duration::from_secs(60))).await?;
    assert!(table.rows.borrow().is_empty());
    let mail = Queue::new(&kv, "mail");
    for row in rows {
        let job = mail.next().await?;
        assert_eq!(job.json::<Row>()?.job, row.job);
        job.finish().await?;
    }
    Ok(())
}
