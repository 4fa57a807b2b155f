//! `mmapctl events`: lists cluster events, and acknowledges incidents.

use clap::{Args, Subcommand};

use super::keys::Fresh;
use super::{Common, Failure, Output, show};
use client::ClusterEvent;

#[derive(Args, Debug)]
pub struct Events {
    /// The consistency level; `stale` needs no quorum.
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    consistency: Fresh,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Acknowledge incidents, which ends their findings in `health` and their alert.
    #[command(visible_alias = "acknowledge")]
    Ack {
        /// Leave the incidents after this event open.
        id: Option<u64>,
    },
}

impl Events {
    pub(super) async fn run(self, common: &Common) -> Result<(), Failure> {
        let client = common.client()?;
        let listing = if let Some(Action::Ack { id }) = self.action {
            client.acknowledge_events(id).await?
        } else {
            client.cluster_events(self.consistency.into()).await.map_err(Failure::of_read)?
        };
        if common.output == Output::Json {
            return show::json(&listing);
        }
        if self.action.is_some() {
            return print_acknowledged(&listing.events);
        }
        let rows: Vec<_> = listing.events.iter().map(row).collect();
        show::table(&["ID", "TIME", "KIND", "STATE", "BY", "DETAIL"], &rows)
    }
}

fn print_acknowledged(incidents: &[ClusterEvent]) -> Result<(), Failure> {
    if incidents.is_empty() {
        return show::line("no incident to acknowledge");
    }
    incidents.iter().try_for_each(|ClusterEvent { id, detail, .. }| {
        show::line(&format!("acknowledged event {id}: {}", show::text(detail.as_bytes())))
    })
}

fn row(event: &ClusterEvent) -> Vec<String> {
    let text = |text: &str| show::text(text.as_bytes());
    vec![
        event.id.to_string(),
        text(&event.time),
        text(&event.kind),
        show::maybe(event.open.then_some("open")),
        show::maybe(event.by.as_deref().map(text)),
        text(&event.detail),
    ]
}
