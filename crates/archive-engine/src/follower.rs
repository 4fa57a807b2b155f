//! A follower retains its log until the leader has archived it, so a failover leaves no gap. It also
//! looks for the newest objects, so a wrong mount or a missing key shows before this node leads.

use crate::fault::Fault;
use crate::host::{Bucket, Host, Observed};
use crate::layout::Segment;
use crate::status::{Archiver, Job, Permit, is_current};
use crate::target::Target;

#[derive(Debug, Default)]
pub(crate) struct Follower {
    ask_at: u64,
    look_at: u64,
}

impl Follower {
    pub(crate) async fn round<H: Host>(
        &mut self,
        host: &H,
        archiver: &Archiver<H::Bucket>,
        seen: &Observed,
        target: &Target,
    ) {
        let now = host.now_ms();
        if now >= self.ask_at {
            archiver.report(Job::Follow, follow(host, archiver, seen, target).await);
            let has_permit = archiver.state().permit.is_some();
            self.ask_at =
                now + if has_permit { seen.timing.interval.min(seen.timing.check()) } else { 0 };
        }
        if now >= self.look_at {
            let mut found = look_for_manifest(host, seen, target).await;
            if found.is_ok() {
                found = look_for_log(host, seen, target).await;
            }
            let pause = if found.is_ok() { seen.timing.check() } else { seen.timing.check() / 10 };
            self.look_at = now + pause;
            archiver.report(Job::Lookup, found);
        }
    }
}

/// Learns from the leader which entries are archived.
async fn follow<H: Host>(
    host: &H,
    archiver: &Archiver<H::Bucket>,
    seen: &Observed,
    target: &Target,
) -> Result<(), Fault> {
    let now = host.now_ms();
    let permit = archiver.state().permit.take_if(|permit| !is_current(&permit.target, seen));
    if permit.is_some() {
        host.retain_log(Some(0)).await;
    }
    let mut permit = archiver.state().permit.clone();
    if permit.as_ref().is_some_and(|permit| permit.position >= seen.applied) {
        archiver.state().current_at = Some(now);
        return Ok(());
    }
    // Without a leader, an earlier finding about its settings no longer holds.
    let Some(status) = host.ask_leader().await else { return Ok(()) };
    let Some(url) = status.url else {
        // With a record or a stored URL, this node's state is merely outdated.
        let is_from_file = seen.record.is_none() && seen.configured.stored_url.is_none();
        let unset = Fault::Config("backup.url is set on this node, but not on the leader".into());
        return if is_from_file { Err(unset) } else { Ok(()) };
    };
    archiver.state().current_at = Some(now.saturating_sub(status.lag_ms.unwrap_or(0)));
    let Some(position) = status.uploaded_revision else { return Ok(()) };
    // Without a record, this node's own files may lack the recipients.
    let is_recorded = seen.record.is_some() && is_current(target, seen);
    if is_recorded && !url.starts_with(&target.url) {
        return Ok(());
    }
    if is_recorded && permit.as_ref().is_none_or(|permit| permit.target != *target) {
        // `Job::Lookup` reports a failure.
        let bucket = host.open(target).ok();
        permit =
            bucket.map(|bucket| Permit { bucket, target: target.clone(), term: None, position });
    }
    archiver.state().permit = permit.map(|permit| Permit { position, ..permit });
    host.retain_log(Some(position)).await;
    Ok(())
}

async fn look_for_manifest<H: Host>(
    host: &H,
    seen: &Observed,
    target: &Target,
) -> Result<(), Fault> {
    let newest = |seen: &Observed| {
        let record = seen.record.as_ref().filter(|_| is_current(target, seen))?;
        Some(record.full.as_ref()?.name.clone())
    };
    let Some(name) = newest(seen) else { return Ok(()) };
    let bucket = host.open(target)?;
    match bucket.get(&name).await {
        // The leader deals with a corrupt object.
        Ok(_) | Err(Fault::Corrupt { .. }) => Ok(()),
        Err(Fault::Missing(_)) => {
            // An outdated record may name a backup that has been pruned since.
            let current = host.read().await.map_err(|_| Fault::Interrupted)?;
            if newest(&current) != Some(name) {
                return Err(Fault::Interrupted);
            }
            Err(unshared("full backup", &bucket))
        }
        Err(fault) => Err(fault),
    }
}

/// A replica or an old snapshot of the archive has the full backup too, but not the newest log.
async fn look_for_log<H: Host>(host: &H, seen: &Observed, target: &Target) -> Result<(), Fault> {
    if seen.record.is_none() || !is_current(target, seen) {
        return Ok(());
    }
    let bucket = host.open(target)?;
    let status = host.ask_leader().await.ok_or(Fault::Interrupted)?;
    let is_same = status.url.as_deref() == Some(bucket.url());
    let segment = status.newest_log_object.and_then(|name| Segment::parse(&name, 0));
    let Some(segment) = segment.filter(|_| is_same) else { return Ok(()) };
    let listed = bucket.list_in("log", Some(&format!("log/{:020}", segment.first))).await?;
    if listed.iter().any(|object| object.name == segment.name) {
        return Ok(());
    }
    // A full backup of that entry may have let the leader prune it.
    let current = host.read().await.map_err(|_| Fault::Interrupted)?;
    let full = current.record.as_ref().and_then(|record| record.full.as_ref());
    if full.is_none_or(|full| full.index >= segment.last) {
        return Ok(());
    }
    Err(unshared("log", &bucket))
}

fn unshared(what: &str, bucket: &impl Bucket) -> Fault {
    Fault::Config(format!(
        "the newest {what} is not in {} as this node sees it: all nodes must share the destination",
        bucket.url()
    ))
}
