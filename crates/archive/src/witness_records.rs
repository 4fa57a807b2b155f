//! Adds the entries in the witnesses' records to an archive, as further log segments.
//!
//! Each witness is read from its newest record back to the first that the archive covers. `last` never
//! decreases, so the archive covers the older ones too.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::listing::Listing;
use crate::restore::Archive;
use crate::source::ReadAhead;
use crate::witness::{Survivor, Upload, choose};
use archive_engine::Fault;
use archive_engine::inventory::{Inventory, Listed};
use archive_engine::layout::Segment;
use engine::witness::{DecodeError, Last, Name, Record};
use raft::types::Index;
use replica::node::offline::Survey;
use store::log::frame::Frames;

/// Where a segment is that only a record has.
#[derive(Clone, Debug)]
pub(crate) struct Recorded {
    record: Listed,
    /// Kept while memory allows, because a running leader may prune the record during a restore.
    content: Option<Bytes>,
}

impl Recorded {
    /// The name and size of the object that [`Self::read`] requests, if any.
    pub(crate) fn object(&self) -> Option<(&str, u64)> {
        self.content.is_none().then_some((&self.record.name, self.record.bytes))
    }

    /// The segment's stored bytes.
    pub(crate) fn read(&self, reader: &mut ReadAhead<'_>) -> Result<Bytes, Fault> {
        match &self.content {
            Some(content) => Ok(content.clone()),
            None => Ok(read_record(reader, &self.record.name)?.entries.unwrap_or_default().1),
        }
    }
}

/// The records in a sorted listing, without the markers. Each witness's newest comes first.
pub(crate) fn records_in(objects: &[Listed]) -> Vec<(Name, &Listed)> {
    let named = objects.iter().filter_map(|it| Some((Name::parse(&it.name)?, it)));
    named.filter(|(name, _)| !name.is_marker()).collect()
}

struct Decoded {
    record: Record,
    /// Its segment's name and stored bytes.
    entries: Option<(String, Bytes)>,
}

fn read_record(reader: &mut ReadAhead<'_>, object: &str) -> Result<Decoded, Fault> {
    let name = Name::parse(object).expect("it was listed as a record");
    match Record::decode(name, &reader.read(object)?) {
        Ok((record, segment)) => {
            let entries = record.entries.is_some().then_some((segment.name, segment.content));
            Ok(Decoded { record, entries })
        }
        Err(DecodeError::Corrupt) => Err(Fault::corrupt(object, "it does not match its checksum")),
        Err(why @ DecodeError::Newer(_)) => {
            Err(Fault::Config(format!("cannot read object {object}: {why}")))
        }
    }
}

/// What the records have beyond the archive.
#[derive(Default)]
struct Uncovered {
    uploads: Vec<Upload>,
    /// By the names of their segments.
    recorded: BTreeMap<String, Recorded>,
    kept_bytes: u64,
    /// The latest `last` of any witness, and that witness's ID.
    latest: Option<(Last, u64)>,
}

impl Uncovered {
    fn add(&mut self, upload: Upload, record: &Listed, content: Bytes, budget_bytes: u64) {
        self.kept_bytes += record.bytes;
        let content = (self.kept_bytes <= budget_bytes).then_some(content);
        let recorded = Recorded { record: record.clone(), content };
        self.recorded.insert(upload.segment.name.clone(), recorded);
        self.uploads.push(upload);
    }
}

impl Archive<'_> {
    /// Includes the entries that only records have, unless they contradict the archive or `survivor`.
    /// Set the identities first: without a key, fewer stale records are recognized.
    pub(crate) fn with_records(mut self, survivor: Option<&Survey>) -> Result<Self, Fault> {
        let records = records_in(&self.listing.objects);
        if records.is_empty() {
            return Ok(self);
        }
        let inventory = self.source.without_warnings(|| self.inventory())?;
        // Nothing after a fork can be restored.
        let restorable = inventory.spans().last().map_or(0, |it| it.last);
        let covered = if inventory.fork.is_some() { u64::MAX } else { restorable };
        let mut uncovered = Uncovered::default();
        for sequence in records.chunk_by(|(a, _), (b, _)| a.id == b.id) {
            self.read_sequence(sequence, covered, &mut uncovered)?;
        }
        let Uncovered { uploads, recorded, latest, .. } = uncovered;
        self.listing.recorded = recorded;
        let chosen =
            self.choose_uploads(&uploads, &inventory, survivor, latest.map(|(last, _)| last));

        let Listing { mut objects, mut recorded, .. } = self.listing;
        recorded.retain(|name, _| chosen.contains(name));
        let listed = |(name, it): (&String, &Recorded)| Listed { name: name.clone(), ..it.record };
        objects.extend(recorded.iter().map(listed));
        objects.sort_by(|a, b| a.name.cmp(&b.name));
        let latest_witness = latest.map(|(_, id)| id);
        self.listing = Listing { recorded, latest_witness, ..Listing::new(objects) };
        Ok(self)
    }

    /// Reads one witness's records that end after the entry `covered`.
    fn read_sequence(
        &self,
        sequence: &[(Name, &Listed)],
        covered: u64,
        found: &mut Uncovered,
    ) -> Result<(), Fault> {
        let objects = sequence.iter().map(|(_, it)| (it.name.as_str(), it.bytes));
        let mut reader = self.source.read_ahead(objects.collect(), 1);
        let mut newest = None;
        let mut corruption = None;
        for (name, listed) in sequence {
            let Decoded { record, entries } = match read_record(&mut reader, &listed.name) {
                // It was pruned, so the archive has grown since the listing.
                Err(Fault::Missing(_)) => continue,
                Err(fault @ Fault::Corrupt { .. }) => {
                    corruption.get_or_insert(fault);
                    continue;
                }
                decoded => decoded?,
            };
            let newest = *newest.get_or_insert(record.last);
            if found.latest.is_none_or(|(known, id)| (known.id, id) < (newest.id, name.id)) {
                found.latest = Some((newest, name.id));
            }
            if record.last.id.index <= Index(covered) {
                break;
            }
            if let Some((segment, content)) = entries
                && let Some(segment) = Segment::parse(&segment, listed.bytes)
                && segment.last > covered
                && self.listing.find(&segment.name).is_none()
            {
                let upload = Upload { record, segment, newest: newest.id };
                found.add(upload, listed, content, self.source.budget.ahead_bytes);
            }
        }
        if let Some(fault) = corruption {
            self.warn(format!("{fault}; any writes that only this record had are lost"));
        }
        Ok(())
    }

    /// The names of the segments to use.
    fn choose_uploads(
        &self,
        uploads: &[Upload],
        inventory: &Inventory,
        survivor: Option<&Survey>,
        witnessed: Option<Last>,
    ) -> BTreeSet<String> {
        let in_fulls = inventory.fulls.iter().map(|it| (it.manifest.index, it.manifest.chain));
        let named = inventory.segments.iter().map(|it| (it.last, it.chain)).chain(in_fulls);
        let chain = |index| survivor?.chain(index);
        let survivor = survivor.map(|it| Survivor { end: it.end(), chain: &chain, witnessed });
        let continues = |segment: &Segment, index: u64, chain: u64| {
            let frames = self.read_segment(segment).ok()?;
            let mut entries = Frames::new(&frames).map_while(Result::ok);
            Some(entries.find(|it| it.id.index.0 > index)?.continues(chain))
        };
        let chosen = choose(uploads, named.collect(), survivor, &continues);
        let ignored = uploads.len() - chosen.len();
        if ignored > 0 {
            self.warn(format!(
                "ignoring {ignored} of the witness's records, because their entries are not in the \
                 cluster's log; a deposed leader or a copy of the cluster wrote them"
            ));
        }
        chosen.into_iter().map(|it| it.segment.name.clone()).collect()
    }
}
