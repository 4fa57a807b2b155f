//! Members whose leaves differ, because a leaf moves cells mostly to siblings that are dirty.

use std::collections::BTreeMap;
use std::path::Path;

use store::Disk;
use testing::{Rng, threshold_len};

use super::scripted::{Files, Lab, db_path};

#[test]
fn members_with_different_leaves_agree_through_crashes_and_a_lost_database() {
    const ALL: [u64; 3] = [1, 2, 3];
    /// The bytes of a record before its value.
    const HEADER: usize = 48;
    let mut lab = Lab::settled(3, |id| if id == 2 { Files::Lazy } else { Files::Tiny }, 1);
    let mut rng = Rng::new(1);
    let mut model = BTreeMap::new();
    for round in 0..12 {
        for nth in 0..20 {
            // Ascending keys, and random ones among them.
            let newest = round * 20 + nth;
            let key = format!("key{:03}", if round % 2 == 0 { newest } else { rng.index(newest) });
            let is_long = rng.below(3) == 0;
            let len = if is_long { threshold_len(&mut rng, key.len(), 9000) - HEADER } else { 600 };
            let value: String = ('a'..='w').cycle().skip(newest).take(len).collect();
            let put = lab.put(1, &key, &value);
            lab.go_on(&ALL, 1);
            assert!(lab.is_written(put));
            model.insert(key, value);
        }
        let follower = if round % 3 == 0 { 2 } else { 3 };
        lab.crash(follower);
        if round == 7 {
            let disk = &lab.down[&follower];
            disk.remove(&db_path()).expect("it was there");
            disk.sync_dir(Path::new("/")).expect("a folder");
        }
        lab.start(follower);
        lab.go_on(&ALL, 30);
    }
    lab.go_on(&ALL, 100);
    for id in ALL {
        let db = lab.nodes[&id].core.db();
        db.check().expect("intact");
        assert_eq!(db.state(), lab.nodes[&1].core.db().state());
        for (key, value) in &model {
            assert!(lab.get(id, key).as_ref() == Some(value), "{key} on node {id}");
        }
    }
    let [tiny, lazy] = [1, 2].map(|id| lab.nodes[&id].core.db().check().expect("intact"));
    assert_ne!(tiny.tree_pages, lazy.tree_pages);
}
