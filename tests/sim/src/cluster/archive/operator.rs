//! An operator who changes the backup settings, and who follows the advice in the status.

use archive_engine::Record;
use bytes::Bytes;
use state::{Catalog, Table};

use super::history::{ENCRYPT_TO, URL};
use super::host::Files;
use super::{ArchivePlan, COPY};
use crate::cluster::catalog;
use crate::cluster::tasks::Task;

pub(super) async fn operate(task: Task, plan: ArchivePlan) {
    loop {
        task.sleep(task.below(if task.is_chaos() { 2_500_000 } else { 1_000_000 })).await;
        if plan.operators && task.is_chaos() && task.below(3) > 0 {
            change_something(&task).await;
        } else if !task.is_chaos() || task.below(2) == 0 {
            follow_advice(&task).await;
        }
    }
}

async fn change_something(task: &Task) {
    let new_url = format!("url-{}", task.now_us());
    let new_keys = format!("key-{}", task.now_us());
    let (situation, is_done) = match task.below(16) {
        0..=4 => ("changed recipients", store(task, vec![(ENCRYPT_TO, new_keys)]).await),
        5 => ("changed URLs", store(task, vec![(URL, new_url)]).await),
        6 | 7 => {
            let url = if task.below(2) == 0 { new_url } else { "first".into() };
            (
                "requests for clear text",
                store(task, vec![(URL, url), (ENCRYPT_TO, "".into())]).await,
            )
        }
        8 => ("changed URLs", store(task, vec![(URL, "first".into())]).await),
        9 | 10 => ("disabled backups", store(task, vec![(URL, String::new())]).await),
        11 => {
            let keys = (task.below(3) > 0).then_some(&*new_keys);
            let files: Vec<_> =
                (0..COPY).map(|_| Files::draw(|bound| task.below(bound), "first", keys)).collect();
            let rewritten = task.with(|sim| {
                for (node, files) in files.into_iter().enumerate() {
                    sim.archive.machines[node].files = files;
                    sim.begin_orderly_stop(node);
                }
            });
            rewritten.await;
            ("changed files", true)
        }
        _ => ("requested full backups", request_full(task).await),
    };
    if is_done {
        task.with(move |sim| sim.count(situation)).await;
    }
}

async fn follow_advice(task: &Task) {
    let status = task.with(|sim| {
        let is_copy_running = sim.host(COPY).is_some_and(|it| !it.process.is_stopping.get());
        Some((sim.backup_status(sim.leader()?)?, is_copy_running))
    });
    let Some((status, is_copy_running)) = status.await else { return };
    let error = status.error.unwrap_or_default();
    if status.url.is_none() {
        store(task, vec![(URL, "first".into())]).await;
    } else if error.contains("`mmapctl backups now`") {
        task.with(|sim| sim.count("alarms for a missing directory")).await;
        request_full(task).await;
    } else if error.contains("new URL") && !is_copy_running {
        store(task, vec![(URL, format!("url-{}", task.now_us()))]).await;
    }
}

/// Changes a table through any node. `change` also gets the applied index.
async fn update(
    task: &Task,
    table: Table,
    change: impl FnOnce(&mut Catalog, u64) + 'static,
) -> bool {
    let updated = task.call(async move |task, node| {
        let read = task.read(node, move |sim| {
            let view = sim.local_view(node)?;
            Some((view.catalog(table).ok()?, view.applied().0))
        });
        let (mut catalog, applied) = read.await?;
        change(&mut catalog, applied);
        catalog::commit(task, node, table, catalog).await
    });
    updated.await == Some(true)
}

pub(super) async fn store(task: &Task, settings: Vec<(&'static str, String)>) -> bool {
    let rows = settings.into_iter().map(|(name, value)| (name.into(), value.into()));
    update(task, Table::Settings, |catalog, _| catalog.rows.extend(rows)).await
}

async fn request_full(task: &Task) -> bool {
    let request = |catalog: &mut Catalog, applied| {
        let record = catalog.rows.get(Record::ROW).map(|row| Record::decode(row));
        let mut record = record.transpose().expect("we encoded it").unwrap_or_default();
        record.requested_after = record.requested_after.max(Some(applied));
        catalog.rows.insert(Bytes::from_static(Record::ROW), record.encode().into());
    };
    update(task, Table::Archive, request).await
}
