//! Lists the backup URLs of the clusters that this one has replaced.
//!
//! Such a URL often belongs to a lost site, so a failure is no finding. Each listing has a thread of
//! its own, because it may hang for good.

use std::collections::BTreeMap;
use std::thread::{Builder, Scope, ScopedJoinHandle};

use super::Shared;
use super::neighbours::Neighbours;
use crate::bucket::Bucket;
use crate::destination::Destination;
use archiver::{Fault, PredecessorUrls, Target};

/// The latest listing of each URL. It returns what the next one need not read again.
pub(super) type Listings<'scope> = BTreeMap<String, ScopedJoinHandle<'scope, Neighbours>>;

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
            let mut neighbours = previous.unwrap_or_default();
            let target = Target { url: url.into(), ..target.clone() };
            let listing = Builder::new().name("backup-previous".into()).spawn_scoped(scope, move || {
                if let Err(error) = self.list_predecessor(&target, &mut neighbours) {
                    telemetry::log!(DEBUG, url = target.url, %error, "cannot list a predecessor's backup URL");
                }
                neighbours
            });
            listings.extend(listing.ok().map(|it| (url.into(), it)));
        }
    }

    fn list_predecessor(&self, target: &Target, neighbours: &mut Neighbours) -> Result<(), Fault> {
        let settings = self.host.config.with_stored(&target.access).backup;
        let root = Bucket::open(Destination::new(&target.url, &settings)?)?;
        let found = neighbours.update(&root, &self.host.node.cluster_id())?;
        self.forecast().at_predecessor_urls.insert(target.url.clone(), found);
        self.listed.notify_one();
        Ok(())
    }
}
