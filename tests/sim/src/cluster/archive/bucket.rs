//! A destination as one process reaches it. A request is slow, and may fail before its effect, after
//! its effect, or with an effect that lands later. A listing takes several requests.

use std::rc::Rc;

use archive_engine::inventory::{Full, Listed};
use archive_engine::{Bucket, Fault, layout};
use bytes::Bytes;

use super::COPY;
use super::host::Process;
use super::oracle::{Content, Object};
use crate::cluster::tasks::{POLL_US, Task};
use crate::cluster::{Sim, true_wall_ms};

/// How many objects one request lists.
const PAGE: usize = 32;
/// One of this many requests times out, and one loses its response.
const FAILS_ONCE_IN: u64 = 150;

#[derive(Clone)]
pub(super) struct SimBucket {
    pub(super) task: Task,
    pub(super) process: Rc<Process>,
    pub(super) url: String,
    pub(super) recipients: String,
}

/// Where a request goes, and what its sender knew at that time.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) machine: usize,
    pub(super) url: String,
    pub(super) mount: usize,
    /// When the sender's term began, and its last linearizable read.
    pub(super) leads_since_us: u64,
    pub(super) read_us: u64,
    /// When its last check began. `None` if it has mounted another volume since.
    pub(super) checked_us: Option<u64>,
    /// Likewise, the last listing whose result its uploader could know.
    pub(super) listed_us: Option<u64>,
}

fn unavailable<T>(why: &str) -> Result<T, Fault> {
    Err(Fault::Unavailable(why.into()))
}

impl SimBucket {
    async fn travel(&self) {
        let most = if self.task.fails(200) { 1_500_000 } else { 3_000 };
        self.task.sleep(self.task.below(most)).await;
    }

    async fn route(&self) -> Route {
        let process = Rc::clone(&self.process);
        let url = self.url.clone();
        let route = self.task.with(move |sim| {
            let machine = &sim.archive.machines[process.machine];
            let since_mount = |time_us| Some(time_us).filter(|it| *it > machine.mounted_us);
            Route {
                machine: process.machine,
                url,
                mount: machine.mount,
                leads_since_us: process.leads_since.get().1,
                read_us: process.read_us.get(),
                checked_us: since_mount(process.checked_us.get()),
                listed_us: since_mount(process.listed_us.get()),
            }
        });
        route.await
    }

    async fn request<T: 'static>(
        &self,
        effect: impl FnOnce(&mut Sim, &Route) -> Result<T, Fault> + 'static,
    ) -> Result<T, Fault> {
        self.request_late_once_in(FAILS_ONCE_IN, effect).await
    }

    async fn request_late_once_in<T: 'static>(
        &self,
        times: u64,
        effect: impl FnOnce(&mut Sim, &Route) -> Result<T, Fault> + 'static,
    ) -> Result<T, Fault> {
        let route = self.route().await;
        let effect = move |sim: &mut Sim| {
            if sim.chaos && sim.now < sim.archive.outage_until_us {
                sim.count("requests during an outage");
                return unavailable("503 Service Unavailable");
            }
            effect(sim, &route)
        };
        self.travel().await;
        if self.task.fails(times) {
            let land = async move |task: Task| {
                task.sleep(task.below(2_000_000)).await;
                task.with(|sim| sim.count("late requests")).await;
                drop(task.with(effect).await);
            };
            self.task.with(|sim| sim.spawn(None, land)).await;
            return unavailable("the request timed out");
        }
        let result = self.task.with(effect).await;
        self.travel().await;
        if self.task.fails(FAILS_ONCE_IN) {
            self.task.with(|sim| sim.count("lost responses")).await;
            return unavailable("the connection was reset");
        }
        result
    }

    async fn store(&self, name: &str, bytes: Vec<u8>, content: Content) -> Result<(), Fault> {
        let route = self.route().await;
        let sent = (name.to_owned(), content.clone(), self.recipients.clone());
        self.task.with(move |sim| sim.check_upload(&route, &sent.0, &sent.1, &sent.2)).await;
        let name = name.to_owned();
        let stored = self.request(move |sim, route| {
            let object = Object {
                bytes: bytes.into(),
                content,
                stored_us: sim.now,
                acknowledged_us: None,
                removed_us: None,
                corrupted_us: None,
                reported_us: None,
            };
            let is_directory = sim.archive_plan().is_directory;
            let volume = sim.archive.volume(&route.url, route.mount);
            if is_directory && !volume.is_created {
                return unavailable("the directory does not exist");
            }
            let replaced = volume.objects.insert(name.clone(), object);
            if replaced.is_some_and(|it| matches!(it.content, Content::Part(_))) {
                sim.count("parts uploaded again");
            }
            // The note of an outdated cluster stops nobody.
            let is_of_copy = route.machine == COPY && !name.contains("-outdated-");
            if let Some(copy) = sim.archive.copy.as_mut().filter(|_| is_of_copy) {
                copy.written.insert(route.url.clone());
            }
            Ok((route.clone(), name))
        });
        let (route, name) = stored.await?;
        let acknowledged = self.task.with(move |sim| {
            let object = sim.archive.volume(&route.url, route.mount).objects.get_mut(&name);
            object.expect("it was stored").acknowledged_us = Some(sim.now);
        });
        acknowledged.await;
        Ok(())
    }

    /// Once the archive has a full backup, waits until the copy has started and uploaded its log.
    async fn let_copy_overtake(&self) {
        let awaits_copy = |sim: &mut Sim| {
            let record = sim.archive.history.last().tables.record.as_ref();
            sim.chaos && sim.archive.copy.is_none() && record.is_some_and(|it| it.full.is_some())
        };
        if !self.task.with(awaits_copy).await {
            return;
        }
        while self.task.with(awaits_copy).await {
            self.task.sleep(POLL_US).await;
        }
        self.task.sleep(4_000_000).await;
        let machine = self.process.machine;
        let counted = self.task.with(move |sim| {
            let has_written = sim.archive.copy.as_ref().is_some_and(|it| !it.written.is_empty());
            if has_written && sim.chaos && sim.leader() == Some(machine) {
                sim.count("listings that a copy overtook");
            }
        });
        counted.await;
    }

    async fn list_pages(&self, prefix: &str, after: &str) -> Result<Vec<Listed>, Fault> {
        let mut listed = Vec::<Listed>::new();
        loop {
            let prefix = prefix.to_owned();
            let after = listed.last().map_or(after, |object| &object.name).to_owned();
            let page = self.request(move |sim, route| {
                let objects = sim.archive.volume(&route.url, route.mount).existing();
                let wanted =
                    objects.filter(|(name, _)| **name > after && name.starts_with(&prefix));
                let describe = |(name, object): (&String, &Object)| Listed {
                    name: name.clone(),
                    bytes: object.bytes.len() as u64,
                    stored_ms: true_wall_ms(object.stored_us),
                };
                Ok(wanted.take(PAGE).map(describe).collect::<Vec<_>>())
            });
            let page = page.await?;
            let is_last = page.len() < PAGE;
            listed.extend(page);
            if is_last {
                return Ok(listed);
            }
        }
    }
}

impl Bucket for SimBucket {
    type Reading = std::vec::IntoIter<String>;

    fn url(&self) -> &str {
        &self.url
    }

    fn is_directory(&self) -> bool {
        self.process.plan.is_directory
    }

    /// These destinations hold one cluster's archive.
    async fn has_neighbour(&self) -> Result<bool, Fault> {
        Ok(false)
    }

    async fn create(&self) -> Result<(), Fault> {
        let created = self.request(|sim, route| {
            sim.check_creation(route);
            sim.archive.volume(&route.url, route.mount).is_created = true;
            Ok(())
        });
        created.await
    }

    async fn list(&self) -> Result<Vec<Listed>, Fault> {
        self.process.begin_listing(&self.task);
        if !self.is_directory() {
            return self.list_pages("", "").await;
        }
        // A file system returns its directories in any order.
        let mut directories = vec!["claims/", "full/", "log/", "parts/"];
        let mut listed = Vec::new();
        while let Some(directory) = self.task.choose(&directories) {
            directories.retain(|it| *it != directory);
            listed.extend(self.list_pages(directory, "").await?);
            let precedes_log = directory == "claims/" && directories.contains(&"log/");
            if precedes_log && self.process.plan.stalled_listings {
                self.let_copy_overtake().await;
            }
        }
        listed.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(listed)
    }

    async fn list_in(&self, directory: &str, after: Option<&str>) -> Result<Vec<Listed>, Fault> {
        self.process.begin_listing(&self.task);
        if after.is_some() {
            self.task.with(|sim| sim.count("partial listings")).await;
        }
        self.list_pages(&format!("{directory}/"), after.unwrap_or_default()).await
    }

    async fn get(&self, name: &str) -> Result<Bytes, Fault> {
        let name = name.to_owned();
        let read = self.request(move |sim, route| {
            match sim.archive.volume(&route.url, route.mount).objects.get(&name) {
                Some(object) if object.is_intact() => Ok(object.bytes.clone()),
                Some(object) if object.exists() => Err(Fault::corrupt(&name, "its hash differs")),
                _ => Err(Fault::Missing(name)),
            }
        });
        read.await
    }

    async fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Fault> {
        let parsed = Content::parse(&content);
        let is_manifest = matches!(parsed, Content::Manifest { .. });
        self.store(name, content, parsed).await?;
        if is_manifest && self.process.plan.retried_fulls && self.task.fails(2) {
            return unavailable("the connection was reset");
        }
        Ok(())
    }

    async fn upload(&self, stem: &str, mut plain: Vec<u8>) -> Result<(String, u64), Fault> {
        let content = Content::parse(&plain);
        let mut extension = String::from(layout::COMPRESSED);
        if !self.recipients.is_empty() {
            // Encryption never gives the same bytes twice.
            plain.extend(self.task.below(u64::MAX).to_le_bytes());
            extension += layout::ENCRYPTED;
        }
        let name = layout::name(stem, &plain, &extension);
        let bytes = plain.len() as u64;
        self.store(&name, plain, content).await?;
        Ok((name, bytes))
    }

    async fn delete(&self, names: &[String]) -> Result<(), Fault> {
        let is_partial = self.task.fails(30);
        let names = names.iter().filter(|_| !is_partial || self.task.below(2) == 0);
        let names: Vec<_> = names.cloned().collect();
        if names.iter().any(|name| name.starts_with("full/")) {
            self.task.with(|sim| sim.count("requests to delete full backups")).await;
        }
        let times = if self.process.plan.late_deletions { 2 } else { FAILS_ONCE_IN };
        let deleted = self.request_late_once_in(times, move |sim, route| {
            if sim.chaos && sim.now < sim.archive.locked_until_us {
                sim.count("denied deletions");
                return Err(Fault::Denied("403 Access Denied".into()));
            }
            sim.check_deletion(route, &names);
            for name in &names {
                sim.archive.volume(&route.url, route.mount).remove(name, sim.now);
            }
            if is_partial { unavailable("some objects were not deleted") } else { Ok(()) }
        });
        deleted.await
    }

    async fn begin_reading(&self, full: &Full) -> Result<Self::Reading, Fault> {
        Ok(full.manifest.parts.clone().into_iter())
    }

    async fn read_more(&self, reading: &mut Self::Reading) -> Result<bool, Fault> {
        let Some(name) = reading.next() else { return Ok(false) };
        self.get(&name).await.map(|_| true)
    }
}
