//! An operator who changes the cluster setting `tls.extra_hosts`.

use state::Table;

use super::catalog::EXTRA_HOSTS;
use crate::cluster::catalog::commit;
use crate::cluster::tasks::Task;

/// Stores another host now and then, until the faults end.
pub(super) async fn operate(task: Task) {
    while task.is_chaos() {
        let host = format!("balancer-{}", task.now_us());
        let stored = task.call(async move |task, node| {
            let read =
                task.read(node, move |sim| sim.local_view(node)?.catalog(Table::Settings).ok());
            let mut settings = read.await?;
            settings.rows.insert(EXTRA_HOSTS.into(), host.into());
            commit(task, node, Table::Settings, settings).await
        });
        if stored.await == Some(true) {
            task.with(|sim| sim.report.managed.host_changes += 1).await;
        }
        task.sleep(task.below(6_000_000)).await;
    }
    task.with(|sim| sim.managed.operators -= 1).await;
}
