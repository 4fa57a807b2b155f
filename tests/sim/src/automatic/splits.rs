//! Recoveries that may leave several clusters: during partitions, at the same time, repeatedly, and
//! before lost machines return. No member responds to a recovery, so the archive is the only evidence.
//!
//! | promise | holds |
//! |---|---|
//! | of two clusters that archive writes, both have an open incident if they share a URL, and otherwise the successor | after two checks with a quorum and the archive |
//! | an incident names a predecessor only if that has uploaded since the recovery | always |
//! | a recovery is refused only if its cluster has uploaded in both windows, or has a successor | always |
//! | a successor has every acknowledged write of its survivor and the archive | always |
//! | a node rejects clients if and only if it has met a successor of its cluster | also after restarts |

mod successors;

use std::collections::{BTreeMap, BTreeSet};

use archive_engine::PredecessorUrls;
use archive_engine::lineage;
use archive_engine::second_cluster::{
    ConflictingCluster, Growth, Relationship, ReportedClusters, growth, window_ms,
};
use bytes::Bytes;
use engine::Event;
use state::events::{ACKNOWLEDGED, RIVALS};
use state::{ClusterEvent, Command, EventKind, Request, Table, View};

use super::World;
use raft::types::ClusterId;
use successors::Encounter;

const TICKS: u64 = 1200;
const UPLOAD_TICKS: u64 = 5;
const CHECK_TICKS: u64 = 10 * UPLOAD_TICKS;
/// The first cluster's backup URL, and those of its replicas.
const URLS: [&str; 3] = ["s3://first", "s3://second", "s3://third"];

pub(super) const SITUATIONS: &[&str] = &[
    "acknowledged an incident",
    "included a late upload",
    "overrode a refusal",
    "recovered a successor",
    "remembered a successor",
    "refused for a growing archive",
    "refused for a successor",
    "reported a predecessor",
    "reported a sibling",
    "reported a successor",
    "required an incident",
    "required an incident again",
    "required an incident about another URL",
];

/// A run of `mmapd recover` that watches the archive.
struct Watch {
    cluster: ClusterId,
    began_at: u64,
    ends: Vec<u64>,
}

/// What the checks know about a cluster. They do not use its ancestors.
#[derive(Default)]
struct Life {
    created_at: u64,
    acknowledged_at: u64,
    is_idle: bool,
    /// The clusters that it has replaced, directly or through others.
    replaced: BTreeSet<ClusterId>,
    url: String,
    predecessor_urls: PredecessorUrls,
    /// The tick of each upload, and that of the newest write in it.
    uploads: Vec<(u64, u64)>,
}

#[derive(Default)]
struct Splits {
    lives: BTreeMap<ClusterId, Life>,
    watches: BTreeMap<u64, Watch>,
    /// The machines that do not reach the archive.
    offline: BTreeSet<u64>,
    /// Since when each node has led with a quorum and reached the archive.
    able_since: BTreeMap<u64, u64>,
    encounters: BTreeMap<u64, Encounter>,
}

impl World {
    pub(super) fn run_splits(&mut self) {
        self.calm_down();
        (0..30).for_each(|_| self.chaos_tick(u64::MAX));
        self.first_upload();
        let mut splits = Splits::default();
        splits.lives.insert(self.cluster.unwrap(), Life { url: URLS[0].into(), ..Life::default() });
        for _ in 0..TICKS {
            self.now += 1;
            if self.rng.below(15) == 0 {
                self.disturb(&mut splits);
            }
            for id in self.ids() {
                self.watch_archive(&mut splits, id);
                self.look_for_successor(&mut splits, id);
                self.serve(&mut splits, id);
            }
            while let Some(flight) = self.lab.net.pop_front() {
                self.lab.arrive(flight);
            }
            self.ids().into_iter().for_each(|id| self.require_incident(&mut splits, id));
        }
    }

    fn disturb(&mut self, splits: &mut Splits) {
        let [id, other] = [(); 2].map(|()| 1 + self.rng.below(5));
        let cluster = self.lab.clusters[&id];
        match self.rng.below(16) {
            0 => self.lab.cut(id, &self.ids()),
            1 => drop(splits.offline.insert(id)),
            2 | 3 => {
                self.lab.cut.clear();
                splits.offline.clear();
            }
            4 => [id, other, 1 + other % 5].into_iter().for_each(|id| self.stop(id)),
            5 => splits.lives.get_mut(&cluster).unwrap().is_idle = self.rng.below(2) == 0,
            6 => self.begin_recovery(splits, id),
            7 => [id, other].into_iter().for_each(|id| self.begin_recovery(splits, id)),
            8..=10 if splits.able_since.contains_key(&id) => self.acknowledge(splits, id),
            _ => {
                let is_down = |id: &u64| !self.runs(*id) && !splits.watches.contains_key(id);
                let down: Vec<_> = self.ids().into_iter().filter(is_down).collect();
                down.into_iter().for_each(|id| self.start(id));
            }
        }
    }

    fn begin_recovery(&mut self, splits: &mut Splits, id: u64) {
        let cluster = self.lab.clusters[&id];
        let summaries: Vec<_> = self.archives.values().map(|it| it.summary.clone()).collect();
        if !lineage::successors(&summaries, &cluster.to_string()).is_empty() {
            self.count("refused for a successor");
        } else if self.archives.contains_key(&cluster) {
            self.stop(id);
            splits.watches.insert(id, Watch { cluster, began_at: self.now, ends: Vec::new() });
        }
    }

    fn watch_archive(&mut self, splits: &mut Splits, id: u64) {
        let window = window_ms(UPLOAD_TICKS);
        let Some(watch) = splits.watches.get_mut(&id) else { return };
        let Watch { cluster, began_at, .. } = *watch;
        if (self.now - began_at).is_multiple_of(window) {
            watch.ends.push(self.archives[&cluster].summary.last);
        }
        let Some(growth) = growth(&watch.ends) else { return };
        splits.watches.remove(&id);
        let has_uploaded = |from: u64, to: u64| {
            splits.lives[&cluster].uploads.iter().any(|(at, _)| (from..=to).contains(at))
        };
        let windows = [began_at, began_at + window];
        if growth == Growth::Continues {
            assert!(
                windows.iter().all(|from| has_uploaded(*from, from + window)),
                "a lost cluster was refused"
            );
            if self.rng.below(2) == 0 {
                return self.count("refused for a growing archive");
            }
            self.count("overrode a refusal");
        } else {
            assert!(
                !has_uploaded(self.now - window + 1, self.now - 1),
                "a running cluster was replaced"
            );
        }
        if growth == Growth::Stopped {
            self.count("included a late upload");
        }
        self.replace(splits, id, cluster);
    }

    fn replace(&mut self, splits: &mut Splits, id: u64, old: ClusterId) {
        if Some(old) != self.cluster {
            self.count("recovered a successor");
        }
        let disk = self.disk(id);
        let keys =
            self.keys_in(&[self.survey(&disk).unwrap(), self.download(&self.archives[&old])]);
        self.draft_recovery(id).unwrap();
        self.restart_after(id, |dir| dir.replace_with_draft(0).map(drop));
        for key in keys {
            assert!(self.lab.get(id, &key).is_some(), "the successor lacks {key}");
        }
        let predecessor = &splits.lives[&old];
        let is_from_replica = self.rng.below(3) == 0;
        let url = if is_from_replica { URLS[self.rng.index(URLS.len())] } else { &predecessor.url };
        let life = Life {
            created_at: self.now,
            replaced: predecessor.replaced.iter().copied().chain([old]).collect(),
            url: url.into(),
            predecessor_urls: predecessor.predecessor_urls.of_successor(&predecessor.url),
            ..Life::default()
        };
        splits.lives.insert(self.lab.clusters[&id], life);
    }

    /// One tick of a node, its clients and its archiver.
    fn serve(&mut self, splits: &mut Splits, id: u64) {
        if !self.runs(id) {
            return;
        }
        self.lab.tick(id, 1);
        if !self.lab.leads(id) {
            return;
        }
        let cluster = self.lab.clusters[&id];
        let life = splits.lives.get_mut(&cluster).unwrap();
        if !life.is_idle && self.rng.below(6) == 0 {
            self.write(id, format!("k{}-{id}", self.now));
        }
        if splits.offline.contains(&id) {
            return;
        }
        if (self.now + id).is_multiple_of(UPLOAD_TICKS) {
            let before = self.archives.get(&cluster).map(|it| it.summary.last);
            self.upload_from(id);
            let summary = &self.archives[&cluster].summary;
            life.uploads
                .extend((before != Some(summary.last)).then_some((self.now, summary.written_ms)));
        }
        if (self.now + 7 * id).is_multiple_of(CHECK_TICKS) {
            self.check_archives(splits, id);
        }
    }

    fn check_archives(&mut self, splits: &Splits, id: u64) {
        let Life { url, predecessor_urls, .. } = &splits.lives[&self.lab.clusters[&id]];
        let urls: Vec<_> = predecessor_urls.to_list(url).chain([url.as_str()]).collect();
        let listed = self.archives.iter().filter(|(it, _)| urls.contains(&&*splits.lives[*it].url));
        let clusters =
            ConflictingCluster::among(&self.summary(id), listed.map(|(_, it)| &it.summary));
        let mut reported = self.reported_clusters(id);
        if !reported.add(&clusters) {
            return;
        }
        for ConflictingCluster { cluster, relationship, .. } in clusters {
            let life = &splits.lives[&cluster.parse::<ClusterId>().unwrap()];
            let lifetime = life.created_at + 1..=life.uploads.last().map_or(0, |(at, _)| *at);
            let has_outlived = splits.lives.values().any(|it| lifetime.contains(&it.created_at));
            assert!(
                has_outlived || relationship != Relationship::Predecessor,
                "{cluster} was lost, but is reported"
            );
            self.count(match relationship {
                Relationship::Predecessor => "reported a predecessor",
                Relationship::Sibling => "reported a sibling",
                Relationship::Successor => "reported a successor",
            });
        }
        self.record_event(id, EventKind::SecondCluster, &[(RIVALS, reported.encode())]);
    }

    fn acknowledge(&mut self, splits: &mut Splits, id: u64) {
        let Some(incident) = self.open_incident(id) else { return };
        self.count("acknowledged an incident");
        let mut reported = self.reported_clusters(id);
        reported.acknowledge(self.now);
        let rows = [(ACKNOWLEDGED, incident.to_le_bytes().to_vec()), (RIVALS, reported.encode())];
        self.record_event(id, EventKind::Acknowledged, &rows);
        splits.lives.get_mut(&self.lab.clusters[&id]).unwrap().acknowledged_at = self.now;
    }

    fn require_incident(&mut self, splits: &mut Splits, id: u64) {
        if splits.offline.contains(&id) || !self.leads_a_quorum(id) {
            splits.able_since.remove(&id);
            return;
        }
        let able_since = *splits.able_since.entry(id).or_insert(self.now);
        let cluster = self.lab.clusters[&id];
        let own = &splits.lives[&cluster];
        let is_overdue = |(uploaded_at, written_at): &(u64, u64)| {
            *written_at > own.created_at.max(own.acknowledged_at)
                && self.now >= able_since.max(*uploaded_at) + 2 * CHECK_TICKS
        };
        let mut others = splits.lives.iter().filter(|(other, life)| {
            **other != cluster && (life.url == own.url || own.replaced.contains(*other))
        });
        if let Some((other, life)) = others.find(|(_, life)| life.uploads.iter().any(is_overdue)) {
            assert!(self.open_incident(id).is_some(), "cluster {cluster} does not report {other}");
            self.count(if life.url != own.url {
                "required an incident about another URL"
            } else if own.acknowledged_at == 0 {
                "required an incident"
            } else {
                "required an incident again"
            });
        }
    }

    fn leads_a_quorum(&self, id: u64) -> bool {
        self.lab.leads(id) && {
            let voters = &self.lab.raft(id).membership().voters;
            let follows = |other: &u64| {
                *other == id
                    || (self.reaches(id, *other)
                        && self.lab.clusters[other] == self.lab.clusters[&id])
            };
            voters.iter().map(|it| it.0).filter(follows).count() > voters.len() / 2
        }
    }

    pub(super) fn view_of(&self, id: u64) -> View {
        View::new(self.lab.nodes[&id].core.published().snapshot())
    }

    fn reported_clusters(&self, id: u64) -> ReportedClusters {
        ReportedClusters::decode(self.view_of(id).catalog_row(Table::Events, RIVALS).unwrap())
    }

    /// However old it is.
    fn open_incident(&self, id: u64) -> Option<u64> {
        self.view_of(id).open_incidents(u64::MAX).unwrap().pop().map(|it| it.id)
    }

    fn record_event(&mut self, id: u64, kind: EventKind, rows: &[(&'static [u8], Vec<u8>)]) {
        let command = Command::Catalog {
            table: Table::Events,
            version: self.view_of(id).catalog_version(Table::Events).unwrap(),
            changes: rows
                .iter()
                .map(|(name, row)| (Bytes::from_static(name), Some(row.clone().into())))
                .collect(),
        };
        let event = Some(Box::new(ClusterEvent::new(kind, self.now, "", "")));
        self.lab.event(id, Event::Propose(vec![(0, Request { event, ..command.into() }.encode())]));
    }
}
