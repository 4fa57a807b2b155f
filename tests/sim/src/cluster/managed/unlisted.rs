//! Nodes reject the packets of peers that their roster does not list, and get those peers' rosters.

use credentials::agent::{NewerMember, NewerMembers};
use credentials::pki::{Roster, RosterOffer, SigningKey};
use raft::types::NodeId;

use super::id_of;
use super::pki::SimKey;
use crate::cluster::{Lie, Sim, Violation};

impl Sim {
    /// Whether `node` accepts a request of `from`. Otherwise `from` gets a 401.
    pub(in crate::cluster) fn roster_admits(
        &mut self,
        node: usize,
        from: usize,
    ) -> Result<bool, Violation> {
        if !self.plan.managed {
            return Ok(true);
        }
        let (Some(server), Some(client)) = (self.identity(node), self.identity(from)) else {
            return Ok(false);
        };
        if server.lists(client) {
            return Ok(true);
        }
        let sender = id_of(from);
        if self.ruling().members().contains(&sender) {
            self.reject_member(node, from)?;
        }
        self.machine(from).rejected_by.insert(id_of(node).0);
        Ok(false)
    }

    /// `node` must record the member for `mmapd recover`.
    fn reject_member(&mut self, node: usize, from: usize) -> Result<(), Violation> {
        let [server, client] = [node, from].map(|it| self.identity(it).expect("credentials"));
        let sender = id_of(from);
        let member =
            NewerMember { url: client.key.url(), roster_version: Some(client.roster.version) };
        let mut newer = NewerMembers::default();
        newer.record(&server.roster, sender.0, member);
        let is_known = server.roster.members.contains_key(&sender.0)
            || newer.newer_than(&server.roster).next().is_some();
        if !is_known {
            return Err(Violation(format!("a recovery on {} would not ask {sender}", id_of(node))));
        }
        Ok(())
    }

    /// `from` sends its roster to `node`, as in `service/enrollment/unlisted.rs`.
    pub(super) fn offer_roster(&mut self, from: usize, node: usize, roster: Roster) {
        let Some((server, client)) = self.active_identity(node).zip(self.active_identity(from))
        else {
            return;
        };
        let has_leader =
            self.nodes[node].core.as_ref().is_some_and(|it| it.raft().leader().is_some());
        let is_connected =
            self.reaches(from, node) && server.trusts(client) && client.trusts(server);
        let offer = RosterOffer { sender: client.key.public(), roster };
        if !is_connected
            || has_leader
            || self.plan.lies == Some(Lie::RosterOffer)
            || server.lists(client)
        {
            return;
        }
        if server.roster.verify_offer::<SimKey>(id_of(node).0, &offer).is_ok() {
            self.machine(node).offer = Some(offer);
            return;
        }
        let mut newer = NewerMembers::default();
        newer.record_offer(&server.roster, &offer.roster, |_| true);
        let is_asked = |id: u64| {
            server.roster.members.contains_key(&id)
                || newer.newer_than(&server.roster).any(|it| it.0 == id)
        };
        let is_missed = |id: &NodeId| offer.roster.members.contains_key(&id.0) && !is_asked(id.0);
        if let Some(missed) = self.ruling().members().into_iter().find(is_missed) {
            self.wrong = Some(format!("a recovery on {} would not ask {missed}", id_of(node)));
        }
    }
}
