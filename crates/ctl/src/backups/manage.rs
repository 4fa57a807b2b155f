//! `mmapctl backups enable`, `disable` and `now`.

use std::time::Duration;

use clap::Args;

use crate::settings::check_backup_url;
use crate::{Common, Failure, Output, show};
use client::{BackupsBody, Client, SettingChanges};

const POLL: Duration = Duration::from_millis(200);
/// How many polls in a row may fail, as during an election.
const FAILED_POLLS_MAX: u32 = 5;

#[derive(Args, Debug)]
pub(super) struct Enable {
    /// s3://BUCKET/PREFIX, az://ACCOUNT/CONTAINER/PREFIX, gs://BUCKET/PREFIX, or the path of a
    /// directory that all nodes share.
    url: String,
    /// Encrypt to this public age key; repeat it for several. Without it, the current keys stay.
    #[arg(long, value_name = "KEY")]
    encrypt_to: Vec<String>,
    /// Stop encrypting. This needs a new URL.
    #[arg(long, conflicts_with = "encrypt_to")]
    no_encryption: bool,
    /// URL of an S3-compatible service, instead of Amazon S3.
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// Like --s3-endpoint, for any cloud. An empty URL selects the cloud's public endpoint.
    #[arg(long, value_name = "URL", conflicts_with = "s3_endpoint")]
    storage_endpoint: Option<String>,
    /// The bucket's region.
    #[arg(long)]
    region: Option<String>,
}

impl Enable {
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        // An unset shell variable must neither disable backups nor their encryption.
        if self
            .encrypt_to
            .iter()
            .chain([&self.url])
            .any(|text| text.trim_matches([',', ' ']).is_empty())
        {
            return Err(Failure::usage("the URL or a key is empty"));
        }
        check_backup_url(&self.url)?;
        let has_keys = self.no_encryption || !self.encrypt_to.is_empty();
        let client = common.client()?;
        let endpoint = self.storage_endpoint.clone().or_else(|| self.s3_endpoint.clone());
        if endpoint.is_none() {
            check_same_cloud(&client, &self.url).await?;
        }
        let values = [
            ("backup.url", Some(self.url.clone())),
            ("backup.encrypt_to", has_keys.then(|| self.encrypt_to.join(","))),
            ("backup.endpoint", endpoint),
            ("backup.region", self.region.clone()),
        ];
        let given = values.into_iter().filter(|(_, value)| value.is_some());
        let changes: SettingChanges = given.map(|(name, value)| (name.into(), value)).collect();
        client.change_settings(&changes).await?;
        let mut has_explained = false;
        let status = loop {
            let status = poll(&client).await?;
            if status.uploaded_revision.is_some() && !status.ranges.is_empty() {
                break status;
            }
            if !is_first_backup_slow(&status) {
                check(&status, "the settings are stored, but backups are failing")?;
            } else if !std::mem::replace(&mut has_explained, true) {
                show::aside("waiting for the first full backup; the backup alarm ends with it");
            }
        };
        if common.output == Output::Json {
            return show::json(&status);
        }
        if let Some(warning) = &status.warning {
            show::aside(&format!("warning: {}", show::text(warning.as_bytes())));
        }
        let url = show::text(status.url.as_ref().unwrap_or(&self.url).as_bytes());
        let how = if status.encrypt_to.is_empty() { "not encrypted" } else { "encrypted" };
        show::line(&format!("every voter can use the destination; backups go to {url}, {how}"))
    }
}

/// The first full backup of a large store takes minutes.
fn is_first_backup_slow(status: &BackupsBody) -> bool {
    status.uploaded_revision.is_some() && status.error.as_deref() == Some(BackupsBody::BEHIND)
}

/// The endpoint of one cloud must not receive the credentials for another.
async fn check_same_cloud(client: &Client, url: &str) -> Result<(), Failure> {
    let cloud =
        |url: &str| ["s3://", "az://", "gs://"].into_iter().find(|it| url.trim().starts_with(it));
    if let Some(new) = cloud(url)
        && let Ok(BackupsBody { url: Some(current), endpoint: Some(_), .. }) =
            client.backups().await
        && let Some(old) = cloud(&current).filter(|old| *old != new)
    {
        return Err(Failure::usage(format!(
            "backup.endpoint is set for {old}; pass --storage-endpoint with the endpoint for {new}, \
             or with '' for the public one"
        )));
    }
    Ok(())
}

pub(super) async fn disable(common: &Common) -> Result<(), Failure> {
    let changes = [("backup.url".into(), Some(String::new()))].into();
    common.client()?.change_settings(&changes).await?;
    if common.output == Output::Json {
        return show::json(&BackupsBody::default());
    }
    show::line("continuous backups are disabled; the archive is unchanged")
}

pub(super) async fn now(common: &Common) -> Result<(), Failure> {
    let client = common.client()?;
    let after = client.request_backup().await?.after_revision;
    loop {
        let status = poll(&client).await?;
        if let Some(full) = status.full.iter().find(|full| full.revision > after) {
            if common.output == Output::Json {
                return show::json(full);
            }
            let size = show::size(full.bytes);
            return show::line(&format!(
                "full backup uploaded: revision {}, {size}",
                full.revision
            ));
        }
        if status.url.is_none() || status.attempted_after >= Some(after) {
            check(&status, "the full backup failed")?;
        }
    }
}

fn check(status: &BackupsBody, failure: &str) -> Result<(), Failure> {
    match (&status.url, &status.error) {
        (_, Some(why)) => Err(Failure::other(format!("{failure}: {}", show::text(why.as_bytes())))),
        (None, None) => Err(Failure::other("continuous backups were disabled meanwhile")),
        (Some(_), None) => Ok(()),
    }
}

async fn poll(client: &Client) -> Result<BackupsBody, Failure> {
    let mut failed = 0;
    loop {
        tokio::time::sleep(POLL).await;
        match client.backups().await {
            Err(_) if failed < FAILED_POLLS_MAX => failed += 1,
            result => return result.map_err(Failure::of_read),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_late_leader_that_uploads_is_waited_for() {
        let cases = [
            (Some(7), BackupsBody::BEHIND),
            (None, BackupsBody::BEHIND),
            (Some(7), "access denied"),
        ];
        let waits = cases.map(|(uploaded_revision, error)| {
            is_first_backup_slow(&BackupsBody {
                uploaded_revision,
                error: Some(error.into()),
                ..BackupsBody::default()
            })
        });
        assert_eq!(waits, [true, false, false]);
    }
}
