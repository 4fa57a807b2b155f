//! Checks cluster events: every committed membership change has one, and every node stores exactly
//! those of the entries that it has applied, whatever crashes and snapshots came between.

use raft::types::{EntryKind, NodeId, Rules};
use state::{ClusterEvent, Command, Request, Table, View, rules};
use store::Entry;

#[derive(Debug, Default)]
pub(super) struct EventModel {
    rules: Rules,
    /// The voters and the learners after the last configuration.
    roles: Option<[Vec<NodeId>; 2]>,
    archive_version: u64,
    /// With the index of the entry.
    events: Vec<(u64, ClusterEvent)>,
}

impl EventModel {
    /// Returns the entry's event, if it records one.
    pub(super) fn apply(&mut self, entry: &Entry) -> Result<Option<ClusterEvent>, String> {
        let event = match entry.kind {
            EntryKind::Config => self.apply_config(entry)?,
            EntryKind::Command => self.apply_command(entry),
            EntryKind::Rules => {
                self.rules = self.rules.max(Rules::decode(&entry.payload).expect("rules"));
                ClusterEvent::decode(&entry.payload[1..])
            }
            EntryKind::Noop | EntryKind::Expire => None,
        };
        let Some(event) = event else { return Ok(None) };
        if self.rules < rules::EVENTS {
            return Err(format!("entry {} has an event, which older nodes cannot read", entry.id));
        }
        self.events.push((entry.id.index.0, event.clone()));
        Ok(Some(event))
    }

    fn apply_config(&mut self, entry: &Entry) -> Result<Option<ClusterEvent>, String> {
        let (event, membership) = wire::split_event(&entry.payload);
        let event = ClusterEvent::decode(event);
        let membership = wire::decode_membership(membership).expect("a configuration");
        let mut learners = [membership.learners, membership.learners_next].concat();
        learners.sort_unstable();
        let roles = [membership.voters, learners];
        let has_changed = self.roles.replace(roles.clone()).is_some_and(|old| old != roles);
        if has_changed && event.is_none() && self.rules >= rules::EVENTS {
            return Err(format!("entry {} changes the members without an event", entry.id));
        }
        Ok(event)
    }

    /// Of the simulator's commands, only the archiver's have events.
    fn apply_command(&mut self, entry: &Entry) -> Option<ClusterEvent> {
        let Request { command, event, .. } = Request::decode(&entry.payload)?;
        let Command::Catalog { table: Table::Archive, version, .. } = command else { return None };
        if version != self.archive_version {
            return None;
        }
        self.archive_version = entry.id.index.0;
        event.map(|event| *event)
    }

    /// Compares the newest event and its ID. The model must have seen the view's entries.
    pub(super) fn compare(&self, view: &View) -> Result<(), String> {
        // Other checks deal with corrupt pages.
        let Ok(mut stored) = view.events(1, u64::MAX) else { return Ok(()) };
        let count = self.events.partition_point(|(index, _)| *index <= view.applied().0);
        let expected = self.events[..count].last().map(|(_, event)| (count as u64, event.clone()));
        let actual = stored.pop().map(|it| (it.id, it.event));
        if actual != expected {
            return Err(format!("the newest event is {actual:?}, not {expected:?}"));
        }
        Ok(())
    }
}
