//! Uploads the applied log.

use crate::fault::Fault;
use crate::host::{Bucket, Host, Observed};
use crate::inventory::Inventory;
use crate::layout::Segment;
use crate::status::{Archiver, Job, Permit, is_current};

/// The loop that uploads the log. The host calls it once per `backup.interval`.
#[derive(Debug, Default)]
pub struct Uploader {
    /// The previous round uploaded something.
    is_busy: bool,
}

impl Uploader {
    /// Uploads what the leader has applied.
    pub async fn round<H: Host>(&mut self, host: &H, archiver: &Archiver<H::Bucket>) {
        self.run(host, archiver, false).await;
    }

    /// Uploads the rest before the node stops. It may no longer lead, and its successor may be
    /// stopping too. Any member can do this, because applied entries are the same on all.
    pub async fn finish<H: Host>(&mut self, host: &H, archiver: &Archiver<H::Bucket>) {
        self.run(host, archiver, true).await;
    }

    async fn run<H: Host>(&mut self, host: &H, archiver: &Archiver<H::Bucket>, is_last: bool) {
        let began = host.now_ms();
        let was_busy = std::mem::take(&mut self.is_busy);
        let Ok(seen) = host.local().await else { return };
        let permit = archiver.state().permit.clone();
        // `seen` has the settings as of the last entry to upload. So nothing that was written after
        // a change of the URL or the recipients is uploaded with the old ones.
        let permit = permit.filter(|permit| is_current(&permit.target, &seen));
        let Some(permit) =
            permit.filter(|it| is_last || (it.term.is_some() && it.term == seen.leads))
        else {
            return archiver.report(Job::Log, Ok(()));
        };
        let result = if permit.position < seen.applied {
            let uploaded = upload(host, archiver, &seen, permit, was_busy).await;
            self.is_busy = uploaded.is_ok();
            uploaded
        } else {
            Ok(())
        };
        archiver.report(Job::Log, result);
        let mut state = archiver.state();
        if state.is_archived(&seen) {
            state.current_at = Some(began);
        }
    }
}

async fn upload<H: Host>(
    host: &H,
    archiver: &Archiver<H::Bucket>,
    seen: &Observed,
    mut permit: Permit<H::Bucket>,
    was_busy: bool,
) -> Result<(), Fault> {
    // A follower has its permit from the leader, which may have checked another volume.
    if permit.term.is_none() && permit.target.recipients.is_empty() {
        let mut listed = permit.bucket.list_in("parts", None).await?;
        // Listing a long log takes too long for a shutdown, so the parts decide if there are any.
        if listed.is_empty() {
            listed = permit.bucket.list_in("log", None).await?;
        }
        if Inventory::new(listed, Default::default(), &Default::default()).is_encrypted() {
            return Err(Fault::encrypted_archive());
        }
    }
    // A copy that starts while this cluster uploads finds itself outdated. During a pause it does not.
    if let Some(record) = seen.record.as_ref().filter(|_| !was_busy) {
        let listed = permit.bucket.list_in("claims", None).await?;
        let found = Inventory::new(listed, Default::default(), &Default::default());
        if found.fork.is_some() || found.claims.values().any(|claim| record.is_foreign(claim)) {
            archiver.state().wants_check = true;
            return Err(Fault::Interrupted);
        }
        // The permit may have been replaced during a slow listing.
        advance(archiver, &permit, None)?;
    }
    while permit.position < seen.applied {
        let frames = host.read_log(permit.position + 1, seen.applied).await;
        let segment = if let Some(stem) = Segment::stem(&frames) {
            let (name, bytes) = permit.bucket.upload(&stem, frames).await?;
            Some(Segment::parse(&name, bytes).expect("the name was just formatted"))
        } else {
            telemetry::log!(
                WARN,
                after = permit.position,
                "log was dropped before its upload; the archive has a gap until the next full backup"
            );
            None
        };
        permit.position = segment.as_ref().map_or(seen.applied, |segment| segment.last);
        advance(archiver, &permit, segment)?;
        host.retain_log(Some(permit.position)).await;
    }
    Ok(())
}

/// Records an upload, unless its permit was replaced meanwhile.
fn advance<B: Bucket>(
    archiver: &Archiver<B>,
    used: &Permit<B>,
    segment: Option<Segment>,
) -> Result<(), Fault> {
    let state = &mut *archiver.state();
    let permit = state.permit.as_mut().filter(|it| it.target == used.target);
    let permit = permit.ok_or(Fault::Interrupted)?;
    permit.position = permit.position.max(used.position);
    let evidence = state.evidence.as_mut().filter(|it| Some(it.term) == used.term);
    if let Some((evidence, segment)) = evidence.zip(segment) {
        evidence.inventory.corrupt.remove(&segment.name);
        evidence.unlisted.push(segment.clone());
        evidence.inventory.segments.insert(segment);
    }
    Ok(())
}
