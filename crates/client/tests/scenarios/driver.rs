//! Runs the commands of `tests/e2e/clients/faults.py`, which describes them, with the Rust client.

use std::time::{Duration, SystemTime};

use mmapd_client::{Cache, Client, Error, LockGuard, LockOptions};
use serde_json::{Value, json};
use tokio::task::JoinSet;

struct Driver {
    client: Client,
    cache: Option<Cache>,
    guard: Option<LockGuard>,
    registrations: JoinSet<()>,
}

fn now() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("a clock").as_secs_f64()
}

fn connect(endpoints: &str) -> Result<Driver, Error> {
    let variable = |name| std::env::var(name).expect(name);
    let client = Client::builder(endpoints.split(','))
        .authority_file(variable("MMAPD_CACERT"))?
        .token(variable("MMAPD_TOKEN"))
        .timeout(Duration::from_secs(2))
        .deadline(Duration::from_mins(2))
        .idle_timeout(Duration::from_secs(3))
        .build()?;
    Ok(Driver { client, cache: None, guard: None, registrations: JoinSet::new() })
}

async fn increment(client: &Client, key: &str) -> Result<u64, Error> {
    loop {
        let entry = client.get(key).await?;
        let parse = |value: &[u8]| serde_json::from_slice::<u64>(value).expect("a number");
        let next = entry.as_ref().map_or(0, |it| parse(&it.value)) + 1;
        let put = client.put(key, next.to_string());
        let put = match entry {
            Some(entry) => put.if_revision(entry.mod_revision),
            None => put.only_if_absent(),
        };
        match put.await {
            Err(error) if error.is("precondition-failed") => {}
            written => return written.map(|_| next),
        }
    }
}

async fn register(client: Client, key: String, ttl: Duration) {
    loop {
        if let Ok(session) = client.session(ttl).await
            && client.put(&key, "here").lease(session.lease()).await.is_ok()
        {
            session.lost().await;
        }
    }
}

impl Driver {
    async fn run(&mut self, command: &str, name: &str, ttl: Duration) -> Result<Value, Error> {
        let guard = || self.guard.as_ref().expect("a lock");
        Ok(match command {
            "increment" => json!(increment(&self.client, name).await?),
            "register" => {
                self.registrations.spawn(register(self.client.clone(), name.into(), ttl));
                Value::Null
            }
            "cache" => {
                self.cache = Some(self.client.cache(name).await?);
                Value::Null
            }
            "snapshot" => {
                let cache = self.cache.as_ref().expect("a cache");
                let current_at = now() - cache.age().as_secs_f64();
                let snapshot = cache.snapshot();
                let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                let values = snapshot.entries().map(|it| (text(&it.key), text(&it.value)));
                json!([snapshot.revision(), current_at, values.collect::<Value>()])
            }
            "lock" => {
                let wait = Some(Duration::MAX);
                let options = LockOptions { ttl: Some(ttl), wait, ..LockOptions::default() };
                let guard = self.guard.insert(self.client.hold(name, &options).await?);
                json!([guard.lock().token, now()])
            }
            "write" => {
                let lock = guard().lock();
                let fenced = self.client.fenced(&lock.name, lock.token);
                json!(fenced.put(name, lock.token.to_string()).await?.revision)
            }
            "lost" => json!(!guard().is_alive()),
            "wait-lost" => {
                guard().lost().await;
                json!(now())
            }
            "unlock" => json!(self.guard.take().expect("a lock").release().await?),
            _ => panic!("unknown command {command}"),
        })
    }
}

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Error> {
    let mut driver: Option<Driver> = None;
    for line in std::io::stdin().lines() {
        let (command, name, ttl): (String, String, u64) =
            serde_json::from_str(&line.expect("a line")).expect("a command");
        let result = if command == "connect" {
            driver = Some(connect(&name)?);
            Ok(Value::Null)
        } else {
            let driver = driver.as_mut().expect("a client");
            driver.run(&command, &name, Duration::from_secs(ttl)).await
        };
        let reply = result.unwrap_or_else(|error| {
            json!({"error": error.problem().map_or(error.to_string(), |it| it.code.clone())})
        });
        println!("{reply}");
    }
    Ok(())
}
