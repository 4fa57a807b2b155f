//! How a task on a node reads its state and changes a table of the catalog. Each function returns
//! `None` if it failed or if its outcome is unknown.

use engine::{Answer, Event};
use state::{Applied, Catalog, ClusterEvent, Command, Request, Table, View};

use super::tasks::Task;
use super::{Sim, Wait, node_of};

impl Sim {
    /// The state of a node, which may be empty or outdated. `None` while it is being rebuilt.
    pub(super) fn local_view(&self, node: usize) -> Option<View> {
        let published = self.nodes[node].core.as_ref()?.published();
        (!published.is_withheld()).then(|| View::new(published.snapshot()))
    }

    /// Whether a request from `from` reaches a process on `to`.
    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        self.is_running(to) && !self.cut[from][to] && !self.cut[to][from]
    }
}

/// Forwards a request to the leader that `node` knows.
pub(super) async fn ask_leader(
    task: &Task,
    node: usize,
    request: impl FnOnce(Wait) -> Event<Wait> + 'static,
) -> Option<Answer> {
    task.delay().await;
    let leader = task.with(move |sim| {
        let leader = node_of(sim.nodes[node].core.as_ref()?.raft().leader()?.0);
        sim.reaches(node, leader).then_some(leader)
    });
    let answer = task.ask(leader.await?, request).await?;
    task.delay().await;
    (!task.fails(10)).then_some(answer)
}

/// Commits the rows if the table still has their version. Returns whether it had.
pub(super) async fn commit(
    task: &Task,
    node: usize,
    table: Table,
    catalog: Catalog,
) -> Option<bool> {
    commit_with_event(task, node, table, catalog, None).await
}

pub(super) async fn commit_with_event(
    task: &Task,
    node: usize,
    table: Table,
    catalog: Catalog,
    event: Option<ClusterEvent>,
) -> Option<bool> {
    let changes = catalog.rows.into_iter().map(|(name, row)| (name, Some(row))).collect();
    let command = Command::Catalog { table, version: catalog.version, changes };
    let request = Request { event: event.map(Box::new), ..command.into() };
    let payload = request.encode();
    match ask_leader(task, node, |wait| Event::Propose(vec![(wait, payload)])).await? {
        Answer::Write { result: Ok(Applied::Cataloged { .. }), .. } => Some(true),
        Answer::Write { result: Ok(Applied::ConditionFailed { .. }), .. } => Some(false),
        _ => None,
    }
}
