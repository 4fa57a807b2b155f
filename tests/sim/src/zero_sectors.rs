//! Zeros in an entry must not make its corruption look like a torn write.

use std::path::Path;
use std::sync::Arc;

use engine::Event;
use state::Lifetime;
use store::Log;
use store::disk::{Disk, FileKind};
use testing::Survival;

use super::scripted::{Files, Lab, put};

#[test]
fn an_acknowledged_entry_with_zeros_is_never_cut_off() {
    const WAITER: u64 = 999;
    for zeros in (0..1100).step_by(8) {
        let mut lab = Lab::new(1, |_| Files::Lazy);
        lab.go_on(&[1], 3);
        lab.nodes.get_mut(&1).unwrap().slow = true;
        let command = put("needle", &"\0".repeat(zeros), Lifetime::Endless);
        lab.event(1, Event::Propose(vec![(WAITER, command)]));
        while !lab.answers.contains_key(&WAITER) {
            let job =
                lab.nodes.get_mut(&1).unwrap().job.take().expect("the write waits for a sync");
            lab.event(1, Event::Synced(job.run().unwrap()));
        }
        let index = lab.nodes[&1].core.applied();
        let disk = lab.nodes[&1].disk.image(Survival::None);
        let segment = Path::new("/log/0000000000000000.seg");
        let file = disk.open(segment, FileKind::Log, 0).unwrap().unwrap();
        let mut bytes = vec![0; usize::try_from(file.len()).unwrap()];
        file.read_at(0, &mut bytes).unwrap();
        drop(file);
        disk.damage(segment, bytes.windows(6).position(|it| it == b"needle").unwrap() as u64, b"N");

        let options = lab.open_options(1);
        let identity = options.fresh;
        let (_, found) =
            Log::open(Arc::new(disk), options.log, identity.node, || identity).unwrap();
        assert_eq!((found.cut, found.damaged), (None, vec![(index, index)]), "{zeros} zeros");
    }
}
