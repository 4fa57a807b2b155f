//! Reads the single file of `apply` or `import`, with one key for each setting.

use std::collections::BTreeMap;
use std::path::Path;

use indicatif::ProgressBar;

use super::source::Wanted;
use crate::key_file::{KeyFile, Options, failure};
use crate::retyping::Retyping;
use crate::{Failure, show};

/// The values of the file's keys, by their names without the prefix.
pub(super) fn read(
    path: &Path,
    options: Options<'_>,
) -> Result<(BTreeMap<Vec<u8>, Wanted>, Retyping), Failure> {
    let file = KeyFile::open(path, options)?;
    // A failed export leaves an empty file, which must not pass `--check`.
    if file.summary.keys == 0 {
        return Err(failure(path, "the file has no settings"));
    }
    // `--prune` would delete the keys that an incomplete export lacks.
    if let Some(why) = &file.summary.missing {
        return Err(failure(path, why));
    }
    if file.summary.guessed == Some(api::exported::Shape::Lines) {
        show::aside(
            "read the object as one key and its value; --format json makes each field a key",
        );
    }
    let retyping = file.retyping();
    let mut keys = BTreeMap::new();
    file.for_each(&ProgressBar::hidden(), &mut |it| {
        let name = it.key.get(options.prefix.len()..).unwrap_or_default();
        let unfit = |why| Err(failure(path, &format!("{:?} {why}", show::text(name))));
        if it.leased || it.ttl.is_some() {
            return unfit("has a TTL or a lease, which this command does not set; use `load`");
        }
        let wanted = Wanted { value: it.value.into(), content_type: it.content_type };
        keys.insert(name.to_vec(), wanted).map_or(Ok(()), |_| unfit("occurs twice"))
    })?;
    Ok((keys, retyping))
}
