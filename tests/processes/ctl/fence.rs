//! Writes below `lock run` need its lock.

use super::support::process::Cluster;
use super::{Ctl, PRECONDITION, USAGE, text};
use crate::access::accounts::set_tokens;

/// The variables that `lock run` gave to a job which has ended since.
fn variables_of_job(ctl: &Ctl, options: &[&str]) -> [(&'static str, String); 2] {
    let names = ["MMAPD_FENCE", "MMAPD_FENCE_CLUSTER"];
    let printed = ctl.says(&[options, &["lock", "run", "jobs", "--", "printenv"], &names].concat());
    let (fence, cluster) = printed.trim().split_once('\n').expect("two lines");
    [(names[0], fence.into()), (names[1], cluster.into())]
}

#[test]
fn a_job_writes_only_while_it_has_the_lock() {
    let [cluster, other] = [1, 1].map(|size| Cluster::start(size, ""));
    let ctl = Ctl::of(&cluster);
    ctl.says(&["lock", "run", "jobs", "--", "mmapctl", "put", "k", "held"]);
    let lost = variables_of_job(&ctl, &[]);
    let run = |ctl: &Ctl, args: &[&str]| {
        ctl.command(args).envs(lost.clone()).env("EDITOR", "sed -i s/held/late/").output().unwrap()
    };
    let file = cluster.nodes[0].dir.join("keys.json");
    std::fs::write(&file, r#"{"k": "late"}"#).unwrap();
    let before = ctl.says(&["ls", "-o=json"]);
    let put = run(&ctl, &["put", "k", "late"]);
    assert!(put.status.code() == PRECONDITION && text(&put.stderr).contains("MMAPD_FENCE"));
    for args in [
        &["del", "k"][..],
        &["incr", "n"],
        &["txn", "put k late"],
        &["touch", "k", "--ttl=1h"],
        &["edit", "k"],
        &["cp", "k", "copy"],
        &["load", "--overwrite", file.to_str().unwrap()],
    ] {
        let done = run(&ctl, args);
        assert!(text(&done.stderr).contains("not held"), "{args:?}: {done:?}");
        assert!(!done.status.success(), "{args:?}");
    }
    assert_eq!(ctl.says(&["ls", "-o=json"]), before);

    for args in
        [&["get", "k"][..], &["lease", "grant", "1m"], &["lock", "run", "other", "--", "true"]]
    {
        assert!(run(&ctl, args).status.success(), "{args:?}");
    }
    assert!(run(&Ctl::of(&other), &["put", "k", "elsewhere"]).status.success());
    let with = |fence| ctl.command(&["put", "k", "v"]).env("MMAPD_FENCE", fence).output().unwrap();
    assert_eq!([with("").status.code(), with("jobs").status.code()], [Some(0), USAGE]);
}

#[test]
fn a_token_that_may_not_use_the_lock_ignores_it() {
    let mut cluster = Cluster::new(1, "");
    set_tokens(&mut cluster.nodes[0], &["admin", "ci"]);
    cluster.start_all();
    let ctl = Ctl::of(&cluster);
    let lost = variables_of_job(&ctl, &["--token=admin"]);
    let put = |token| {
        let mut command = ctl.command(&["put", "app/k", "v", "--token", token]);
        command.envs(lost.clone()).output().unwrap().status.code()
    };
    assert_eq!([put("ci"), put("admin")], [Some(0), PRECONDITION]);
}
