//! Tests whether a destination can hold a witness, which needs more than backups do: of two nodes that
//! create the same object, exactly one must succeed, and a listing must be ordered and current.
//!
//! Some services accept the condition and ignore it, and others check it before they write. The first
//! kind always fails this test. The second may pass, so the manual lists the tested services.

use bytes::Bytes;
use futures_util::{StreamExt, stream};

use crate::bucket::Bucket;
use crate::witness::runtime;
use api::settings::RaceResult;
use archive_engine::Fault;

const RACES: usize = 100;
/// Few enough that both nodes stay at the same objects.
const CONCURRENCY: usize = 10;

/// The objects of one test. Its methods block.
#[derive(Debug)]
pub struct Race {
    /// It does not retry, because a repeated request would lose against the first.
    bucket: Bucket,
    directory: String,
}

impl Race {
    pub(super) fn new(bucket: Bucket, directory: String) -> Result<Self, Fault> {
        Ok(Self { bucket: bucket.for_witness()?, directory })
    }

    /// Each name sorts before the previous one, as those of records do.
    fn names(&self) -> Vec<String> {
        (0..RACES).rev().map(|number| format!("{}/{number:03}", self.directory)).collect()
    }

    /// Tries to create each object.
    #[must_use]
    pub fn run(&self) -> RaceResult {
        let create = async |name: String| {
            let created =
                self.bucket.put_new(&name, &Bytes::from_static(b"A test of mmapd.\n")).await;
            created.err().map(|why| why.to_string())
        };
        let errors = stream::iter(self.names()).map(create).buffered(CONCURRENCY).collect();
        RaceResult { errors: runtime().block_on(errors) }
    }

    /// Checks the results of both nodes, and the listing afterwards.
    pub fn check(&self, own: &RaceResult, other: &RaceResult) -> Result<(), Fault> {
        check_winners(own, other)?;
        // Nodes check their write access with `touch`, so "it exists" must differ from "access denied".
        match runtime().block_on(self.bucket.touch(&self.names()[0])) {
            Err(Fault::Denied(why)) => {
                let why = format!("the service does not report that an object exists: {why}");
                return Err(Fault::Denied(why));
            }
            touched => touched?,
        }
        // A witness lists only its first two objects.
        for limit in [2, RACES] {
            let number = |name: &str| name.rsplit('/').next()?.parse::<usize>().ok();
            let listing = self.bucket.first_names(&self.directory, limit, number);
            if !runtime().block_on(listing)?.into_iter().eq(0..limit) {
                let why = "the service's listings are out of order, or omit new objects";
                return Err(Fault::Denied(why.into()));
            }
        }
        Ok(())
    }

    /// Deletes the objects, if the credentials allow that.
    pub fn end(&self) {
        drop(runtime().block_on(self.bucket.delete_in_batches(&self.names())));
        self.bucket.remove_empty(&self.directory);
    }
}

fn check_winners(own: &RaceResult, other: &RaceResult) -> Result<(), Fault> {
    let races = own.errors.iter().zip(&other.errors);
    if races.len() != RACES {
        return Err(Fault::unavailable("the other node tried a different number of objects"));
    }
    let both_won = races.clone().filter(|race| matches!(race, (None, None))).count();
    if both_won > 0 {
        return Err(Fault::Denied(format!(
            "the service does not enforce conditional creates: both nodes created the same object \
             in {both_won} of {RACES} attempts; upgrade the service or use another one"
        )));
    }
    match races.filter_map(|(own, other)| own.as_ref().zip(other.as_ref())).next() {
        Some((why, _)) => {
            Err(Fault::unavailable(format!("neither node could create an object: {why}")))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::destination::Destination;

    fn won(is_won: impl Fn(usize) -> bool) -> RaceResult {
        RaceResult { errors: (0..RACES).map(|it| (!is_won(it)).then(|| "why".into())).collect() }
    }

    #[test]
    fn each_object_needs_exactly_one_winner() {
        let check = |other| check_winners(&won(|it| it < 50), &other).map_err(|it| it.to_string());
        assert_eq!(check(won(|it| it >= 50)), Ok(()));
        assert!(check(won(|it| it >= 49)).unwrap_err().contains("in 1 of 100 attempts"));
        assert!(check(won(|it| it >= 51)).unwrap_err().ends_with("create an object: why"));
        assert!(check(RaceResult { errors: Vec::new() }).is_err());
    }

    #[test]
    fn a_listing_that_omits_an_object_fails_the_test() {
        let dir = tempfile::tempdir().unwrap();
        let destination = Destination::new(dir.path().to_str().unwrap(), &Default::default());
        let race =
            Race { bucket: Bucket::open(destination.unwrap()).unwrap(), directory: "r".into() };
        std::fs::create_dir(dir.path().join("r")).unwrap();
        race.names().iter().for_each(|name| std::fs::write(dir.path().join(name), "").unwrap());
        let check = || race.check(&won(|_| true), &won(|_| false));
        check().unwrap();
        std::fs::remove_file(dir.path().join("r/070")).unwrap();
        assert!(check().unwrap_err().to_string().contains("omit new objects"));
    }
}
