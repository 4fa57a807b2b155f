//! `mmapctl settings`: lists, stores and removes cluster settings.

use clap::Subcommand;

use super::{Common, Failure, Output, show};
use client::{Setting, SettingChanges};

#[derive(Subcommand, Debug)]
pub enum Settings {
    /// List the cluster settings, and where each value comes from.
    #[command(visible_alias = "ls")]
    List,
    /// Store values in the cluster; they override the nodes' config files without a restart.
    Set {
        /// A setting and its value, such as storage.quota=8GiB; several change atomically.
        #[arg(required = true, value_name = "NAME=VALUE")]
        assignments: Vec<String>,
    },
    /// Remove stored values, so that each node's own configuration applies again.
    Unset {
        /// A setting, such as storage.quota.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

impl Settings {
    pub(super) async fn run(self, common: &Common) -> Result<(), Failure> {
        let client = common.client()?;
        let changes = match self {
            Self::List => {
                return print(common.output, &client.settings().await.map_err(Failure::of_read)?);
            }
            Self::Set { assignments } => parse(&assignments)?,
            Self::Unset { names } => names.into_iter().map(|name| (name, None)).collect(),
        };
        if let Some(Some(url)) = changes.get("backup.url") {
            check_backup_url(url)?;
        }
        let mut listing = client.change_settings(&changes).await?;
        listing.settings.retain(|setting| changes.contains_key(&setting.name));
        print(common.output, &listing)
    }
}

/// Rejects a relative path. The empty URL disables backups.
pub(super) fn check_backup_url(url: &str) -> Result<(), Failure> {
    let url = url.trim();
    if !url.is_empty() && !url.contains("://") && std::path::Path::new(url).is_relative() {
        return Err(Failure::usage(
            "a relative path would lead into each node's working directory; give a URL such as \
             s3://BUCKET/PREFIX, or the absolute path of a shared directory",
        ));
    }
    Ok(())
}

/// Accepts `NAME=VALUE...`, and `NAME VALUE`. No error quotes an argument, which may be a secret.
fn parse(arguments: &[String]) -> Result<SettingChanges, Failure> {
    if let [name, value] = arguments
        && !name.contains('=')
    {
        return Ok([(name.clone(), Some(value.clone()))].into());
    }
    let mut changes = SettingChanges::new();
    for argument in arguments {
        let (name, value) = argument.split_once('=').ok_or_else(|| {
            Failure::usage("a value is missing; write NAME=VALUE, or NAME= for an empty value")
        })?;
        if changes.insert(name.into(), Some(value.into())).is_some() {
            return Err(Failure::usage("a setting is given twice"));
        }
    }
    Ok(changes)
}

fn print(output: Output, listing: &client::Settings) -> Result<(), Failure> {
    if output == Output::Json {
        return show::json(listing);
    }
    let rows: Vec<_> = listing.settings.iter().flat_map(rows).collect();
    show::table(&["SETTING", "SOURCE", "VALUE"], &rows)?;
    for setting in listing.settings.iter().filter(|setting| setting.differs()) {
        let name = show::text(setting.name.as_bytes());
        show::aside(&format!(
            "warning: the members disagree about {name}; run `mmapctl settings set {name}=VALUE`"
        ));
    }
    for id in &listing.missing {
        show::aside(&format!("warning: node {id} is unreachable"));
    }
    for name in &listing.ignored {
        let name = show::text(name.as_bytes());
        show::aside(&format!("warning: node {} ignores the stored {name}", listing.node));
    }
    Ok(())
}

/// One row, or one for each member if they disagree.
fn rows(setting: &Setting) -> Vec<Vec<String>> {
    let row = |source: String, value: &str| {
        let value = if value.is_empty() { "\"\"".into() } else { show::text(value.as_bytes()) };
        vec![show::text(setting.name.as_bytes()), source, value]
    };
    if !setting.differs() {
        return vec![row(setting.source.as_str().into(), &setting.value)];
    }
    let members = setting.members.iter();
    members.map(|it| row(format!("{} (node {})", it.source.as_str(), it.id), &it.value)).collect()
}
