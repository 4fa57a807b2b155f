//! `mmapctl lock run` with a wait above `limits.max_timeout`.

use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use super::support::process::{Cluster, wait};
use super::{Ctl, FAILURE, PRECONDITION, text};
use crate::support::timing::default_timeouts;

#[test]
fn a_standby_keeps_its_place_across_requests_and_restarts() {
    default_timeouts();
    let mut cluster = Cluster::start(1, "[limits]\nmax_timeout = \"5s\"\n");
    let ctl = Ctl::of(&cluster);
    let token = ctl.json(&["lock", "acquire", "job", "--ttl=1h"])["token"].to_string();
    let queue =
        || ctl.json(&["lock", "show", "job"])["waiting"].as_array().expect("a list").clone();
    let standby = |time: &str| {
        let ahead = queue().len();
        let args = ["lock", "run", "job", "--ttl=1h", "--wait", time, "--", "echo", "ran"];
        let child = ctl.command(&args).stdout(Stdio::piped()).spawn().expect("mmapctl runs");
        wait("it is queued", || (queue().len() > ahead).then_some(()));
        child
    };
    let [first, mut evicted, mut stopped] = ["forever", "190s", "1h30m"].map(standby);
    let places = queue();

    // This wait outlasts the first request of each standby.
    let (code, why) = ctl.fails(&["lock", "run", "job", "--ttl=1h", "--wait=5.5s", "--", "true"]);
    assert!(code == PRECONDITION && why.contains("holds this lock"), "{why}");
    assert_eq!(queue(), places);

    ctl.says(&["lease", "revoke", &places[1]["lease"].to_string()]);
    assert!(!wait("it gives up", || evicted.try_wait().expect("a child")).success());
    kill_process(Pid::from_child(&stopped), Signal::TERM).expect("it runs");
    assert_eq!(stopped.wait().expect("it exits").code(), FAILURE);

    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    assert_eq!(queue(), places[..1]);
    ctl.says(&["lock", "release", "job", &token]);
    let done = first.wait_with_output().expect("it exits");
    assert_eq!((done.status.code(), &*text(&done.stdout)), (Some(0), "ran\n"));
}
