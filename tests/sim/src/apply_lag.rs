//! A node that applies entries later than the cluster commits them says so, until it has caught up.

use engine::Alarm;

use super::lab::{Files, Lab};

fn lags(lab: &Lab, id: u64) -> bool {
    lab.has_alarm(id, Alarm::ApplyLag)
}

#[test]
fn a_committed_entry_that_waits_is_an_alarm() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    let second = |lab: &mut Lab| {
        lab.now_us += 1_000_000;
        lab.go_on(&[1, 2, 3], 8);
    };
    // A node applies only what its own disk has.
    lab.nodes.get_mut(&3).unwrap().slow = true;
    let put = lab.put(1, "color", "blue");
    for _ in 0..9 {
        second(&mut lab);
        // It can serve: a read waits for the entry.
        assert!(!lags(&lab, 3) && lab.nodes[&3].core.keeps_up());
    }
    assert!(lab.is_written(put) && !lab.nodes[&3].core.is_caught_up());
    for _ in 0..3 {
        second(&mut lab);
    }
    assert!(lags(&lab, 3) && !lags(&lab, 1) && !lags(&lab, 2));
    assert!(!lab.nodes[&3].core.keeps_up());

    lab.finish_sync(3);
    second(&mut lab);
    assert!(!lags(&lab, 3));
    // Steady work is no lag, however long it lasts.
    for number in 0..15 {
        lab.put(1, &format!("k{number}"), "v");
        second(&mut lab);
        assert!(!lags(&lab, 3));
    }
}
