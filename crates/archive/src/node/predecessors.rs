//! Lists the backup URLs of the clusters that this one has replaced.
//!
//! Such a URL often belongs to a lost site, so a failure is no finding. A refusal gets a warning,
//! because it does not pass by itself, and hides a second cluster. Each listing has a thread of its own,
//! because it may hang for good.

use std::collections::BTreeMap;
use std::thread::{Builder, Scope, ScopedJoinHandle};

use super::Shared;
use super::neighbours::Neighbours;
use crate::bucket::Bucket;
use crate::destination::Destination;
use archive_engine::lineage::Summary;
use archive_engine::{Fault, PredecessorUrls, Target};

const REFUSED: &str =
    "the replaced cluster's backup URL cannot be listed, so its return would go unnoticed";

/// The latest listing of each URL.
pub(super) type Listings<'scope> = BTreeMap<String, ScopedJoinHandle<'scope, Learned>>;

/// What a listing passes on to the next one.
#[derive(Default)]
pub(super) struct Learned {
    neighbours: Neighbours,
    /// The region that S3 has named. A replica of a bucket is usually in another one.
    region: Option<String>,
    has_warned: bool,
}

impl Shared {
    /// Begins a listing of each URL whose previous one has ended.
    pub(super) fn list_predecessors<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        target: &Target,
        listings: &mut Listings<'scope>,
    ) {
        let Ok(view) = self.host.node.local_view() else { return };
        for url in PredecessorUrls::of(&view).unwrap_or_default().to_list(&target.url) {
            if listings.get(url).is_some_and(|it| !it.is_finished()) {
                continue;
            }
            let previous = listings.remove(url).and_then(|it| it.join().ok());
            let mut learned = previous.unwrap_or_default();
            let target = Target { url: url.into(), ..target.clone() };
            let listing =
                Builder::new().name("backup-previous".into()).spawn_scoped(scope, move || {
                    self.check_predecessor(&target, &mut learned);
                    learned
                });
            listings.extend(listing.ok().map(|it| (url.into(), it)));
        }
    }

    fn check_predecessor(&self, target: &Target, learned: &mut Learned) {
        let url = &target.url;
        let region = learned.region.clone();
        let mut listed = self.list_predecessor(target, learned);
        if learned.region != region {
            listed = self.list_predecessor(target, learned);
        }
        match listed {
            Ok(found) => {
                let mut forecast = self.forecast();
                forecast.refused_predecessors.remove(url);
                forecast.at_predecessor_urls.insert(url.clone(), found);
                self.listed.notify_one();
                learned.has_warned = false;
            }
            Err(error @ (Fault::Denied(_) | Fault::Config(_))) => {
                if !std::mem::replace(&mut learned.has_warned, true) {
                    telemetry::log!(WARN, url, %error, "{REFUSED}");
                }
                self.forecast().refused_predecessors.insert(url.clone(), error.to_string());
            }
            Err(error) => {
                telemetry::log!(DEBUG, url, %error, "cannot list a predecessor's backup URL");
            }
        }
    }

    fn list_predecessor(
        &self,
        target: &Target,
        learned: &mut Learned,
    ) -> Result<Vec<(String, Summary)>, Fault> {
        let mut settings = self.host.config.with_stored(&target.access).backup;
        if let Some(region) = &learned.region {
            settings.region.clone_from(region);
        }
        let root = Bucket::open(Destination::new(&target.url, &settings)?)?;
        let found = learned.neighbours.update(&root, &self.host.node.cluster_id());
        if let Some(region) = root.other_region() {
            learned.region = Some(region.to_owned());
        }
        found
    }

    /// A warning for each URL that has refused its last listing.
    pub(super) fn predecessor_warnings(&self) -> Vec<String> {
        let refusals = &self.forecast().refused_predecessors;
        refusals.values().map(|why| format!("{REFUSED}: {why}")).collect()
    }
}
