//! How a task on a node reads and changes the enrollment records and the membership.
//! Each function returns `None` if it failed or if its outcome is unknown.

use credentials::agent::ClusterMembers;
use credentials::enrollment::{EnrollmentError, Records};
use credentials::pki::{Hosts, Roster};
use engine::{Answer, Event, MemberChange, MembershipError};
use state::{Catalog, Table, View};
use store::StoreError;

use super::CLUSTER;
use super::pki::url_at;
use crate::cluster::catalog::{ask_leader, commit};
use crate::cluster::tasks::{POLL_US, Task};
use crate::cluster::{Sim, true_wall_ms};

/// The row of [`Table::Settings`]. Its value is one host here.
pub(super) const EXTRA_HOSTS: &str = "tls.extra_hosts";

/// A copy of what tasks read from one view.
pub(super) struct LocalState {
    catalog: Catalog,
    pub(super) members: Option<ClusterMembers>,
    pub(super) extra_hosts: Option<Hosts>,
    pub(super) highest_id: u64,
}

impl LocalState {
    pub(super) fn roster(&self) -> Option<Roster> {
        Records::roster_in(&self.catalog.rows)
    }

    pub(super) fn records(&self, now_us: u64) -> Option<Records> {
        Records::decode(&self.catalog.rows, CLUSTER, true_wall_ms(now_us)).ok()
    }
}

pub(super) fn members_in(view: &View) -> Option<ClusterMembers> {
    let membership = view.membership()?;
    let members: ClusterMembers =
        membership.members().into_iter().map(|id| (id.0, membership.is_voter(id))).collect();
    Some(members.with_addresses(membership.addresses.iter().map(|(id, it)| (id.0, url_at(it)))))
}

pub(super) fn extra_hosts_in(view: &View) -> Result<Option<Hosts>, StoreError> {
    let row = view.catalog_row(Table::Settings, EXTRA_HOSTS.as_bytes())?;
    Ok(row.map(|host| [String::from_utf8_lossy(host).into_owned()].into()))
}

impl Sim {
    /// `None` if the node is down, or if a page is corrupt.
    pub(super) fn local_state(&self, node: usize) -> Option<LocalState> {
        let view = self.local_view(node)?;
        Some(LocalState {
            catalog: view.catalog(Table::Enrollment).ok()?,
            members: members_in(&view),
            extra_hosts: extra_hosts_in(&view).ok()?,
            highest_id: view.highest_member_id().ok()?,
        })
    }
}

/// Reads linearizably.
pub(super) async fn read(task: &Task, node: usize) -> Option<LocalState> {
    let state = task.read(node, move |sim| sim.local_state(node)).await?;
    if let Some(roster) = state.roster() {
        task.with(move |sim| sim.observe(&roster)).await;
    }
    Some(state)
}

/// Changes the records atomically. `change` runs again after a concurrent change.
pub(super) async fn update<T>(
    task: &Task,
    node: usize,
    mut change: impl FnMut(&mut Records) -> Result<T, EnrollmentError>,
) -> Option<Result<T, EnrollmentError>> {
    loop {
        let before = read(task, node).await?.catalog;
        let mut after = before.clone();
        let result =
            Records::modify(&mut after.rows, CLUSTER, true_wall_ms(task.now_us()), &mut change);
        if after == before {
            return Some(result);
        }
        if commit(task, node, Table::Enrollment, after).await? {
            // The server waits until its node has applied the change.
            read(task, node).await;
            return Some(result);
        }
    }
}

/// Succeeds if the membership is as requested, whoever has changed it.
pub(super) async fn change_members(task: &Task, node: usize, change: MemberChange) -> Option<()> {
    let request =
        |wait| Event::ChangeMembers(wait, change, String::new(), crate::scripted::PATIENCE);
    match ask_leader(task, node, request).await? {
        Answer::Changed(
            Ok(_) | Err(MembershipError::Unchanged | MembershipError::NoSuchMember(_)),
        ) => Some(()),
        _ => None,
    }
}

/// Retries until the catalog has a roster.
pub(super) async fn store_first_roster(task: &Task, roster: Roster) {
    loop {
        let mut records = Records { roster: roster.clone(), tokens: [].into() };
        let stored = task.call(async move |task, node| {
            let mut state = read(task, node).await?;
            if state.roster().is_some() {
                return Some(true);
            }
            records.overwrite(&mut state.catalog.rows);
            commit(task, node, Table::Enrollment, state.catalog).await
        });
        if stored.await == Some(true) {
            return;
        }
        task.sleep(4 * POLL_US).await;
    }
}
