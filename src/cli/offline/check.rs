//! `mmapd check`: verifies the files of a stopped node. It never writes.

use std::io::{self, Write};

use super::node_files::{Paths, WithoutLog, bar, stdout, written};
use crate::exit::{Exit, Fatal};
use crate::server::managed::integrity;
use replica::node::node_ids;
use replica::node::offline::{Checked, DbChecked, meaning};
use store::inspect::{Checkpoint, LogReport, MetaSlot};

/// Exit codes: 0 clean, 65 damage, 74 unreadable, 77 in use, 2 usage.
#[derive(Debug, clap::Args)]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    paths: Paths,
    /// Print JSON for programs instead of a report for people
    #[arg(long)]
    json: bool,
}

pub(crate) fn check(args: &CheckArgs) -> Result<Exit, Fatal> {
    let (config, files) = args.paths.open(WithoutLog::Warn)?;
    let progress = bar(files.size_bytes()?, "checking");
    let mut checked =
        files.check(&node_ids(&config.members()), &mut |bytes| progress.inc(bytes))?;
    progress.finish_and_clear();
    integrity::check(&config, &args.paths.config_files(), &files, &mut checked)?;
    let mut out = stdout();
    let shown = if args.json { checked.write_json(&mut out) } else { report(&checked, &mut out) };
    written(shown.and_then(|()| out.flush()))?;
    Ok(if checked.findings.is_empty() { Exit::Normal } else { Exit::Corrupt })
}

fn report(checked: &Checked, out: &mut dyn Write) -> io::Result<()> {
    log_section(&checked.log, out)?;
    match &checked.db {
        Some(db) => db_section(db, out)?,
        None => writeln!(out, "Database: not found")?,
    }
    if !checked.notes.is_empty() {
        writeln!(out, "Notes")?;
    }
    for note in &checked.notes {
        writeln!(out, "  {note}")?;
    }
    if checked.findings.is_empty() {
        return writeln!(out, "Clean: nothing is corrupt, and log and database agree.");
    }
    let count = checked.findings.list.len() as u64 + checked.findings.omitted;
    writeln!(out, "Damage: {count} found")?;
    for (number, finding) in (1..).zip(&checked.findings.list) {
        writeln!(out, "  {number}. {}, byte {}: {}", finding.file, finding.offset, finding.what)?;
        writeln!(out, "     {}", finding.why)?;
        match (finding.entry, finding.entries) {
            (Some(id), _) => writeln!(out, "     entry {} of term {}", id.index, id.term)?,
            (None, Some((first, last))) => writeln!(out, "     entries {first} to {last}")?,
            (None, None) => {}
        }
        writeln!(out, "     {}", meaning(finding, checked).1)?;
    }
    if checked.findings.omitted > 0 {
        writeln!(out, "  and {} more", checked.findings.omitted)?;
    }
    Ok(())
}

fn log_section(log: &LogReport, out: &mut dyn Write) -> io::Result<()> {
    if !log.found {
        return writeln!(out, "Log {}: not found", log.dir);
    }
    writeln!(out, "Log {}", log.dir)?;
    if let Some(slot) = log.saved() {
        let identity = slot.identity;
        writeln!(out, "  node {} of cluster {}", identity.node.0, identity.cluster)?;
    }
    let whole = log.slots.iter().flatten().count();
    let vote = log.hard.vote.map_or("no vote".into(), |vote| format!("vote for {}", vote.0));
    let stop = match log.saved() {
        Some(slot) if slot.clean => "clean shutdown",
        Some(_) | None => "unclean shutdown",
    };
    // The batches have a term and vote too, but not always the last ones.
    let caveat = if whole == 0 { " (as of the last log entry)" } else { "" };
    writeln!(
        out,
        "  hard.state: {whole} of 4 slots intact, term {}, {vote}{caveat}, {stop}",
        log.hard.term
    )?;
    for segment in &log.segments {
        let name = segment.file.rsplit('/').next().unwrap_or(&segment.file);
        let entries = match (segment.first, segment.last) {
            (Some(first), Some(last)) => format!(
                "entries {} (term {}) to {} (term {})",
                first.index, first.term, last.index, last.term
            ),
            _ => "no entries".to_owned(),
        };
        let state = if segment.sealed { "sealed" } else { "open" };
        writeln!(
            out,
            "  {name}: {} of {} bytes, {} batches, {entries}, {state}",
            segment.used, segment.bytes, segment.batches
        )?;
    }
    let last = log.last();
    writeln!(
        out,
        "  holds entries {} to {} (term {}), {} of them lost; known to be committed: {}",
        log.first(),
        last.index,
        last.term,
        log.lost,
        log.commit
    )
}

fn db_section(db: &DbChecked, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "Database {}", db.file)?;
    writeln!(out, "  {} bytes", db.bytes)?;
    for (number, slot) in (1..).zip(&db.slots) {
        match slot {
            MetaSlot::Empty => writeln!(out, "  meta page {number}: not used yet")?,
            MetaSlot::Damaged => writeln!(out, "  meta page {number}: corrupt")?,
            MetaSlot::Checkpoint { seq, state } => {
                writeln!(out, "  meta page {number}: checkpoint {seq} at entry {}", state.applied)?;
            }
        }
    }
    let section = |name, about: &Option<Checkpoint>, out: &mut dyn Write| match about {
        None => Ok(()),
        Some(about) => writeln!(
            out,
            "  {name} checkpoint: {} at revision {}, {} tree pages, {} value pages, {}",
            api::show_keys(about.keys),
            about.state.revision,
            about.tree_pages,
            about.run_pages,
            if about.whole { "whole" } else { "not whole" }
        ),
    };
    section("newest", &db.newest, out)?;
    section("older", &db.older, out)?;
    match db.digest {
        Some(digest) => writeln!(out, "  digest of the keys: {digest:032x}"),
        None => writeln!(out, "  digest of the keys: not all of them can be read"),
    }
}
