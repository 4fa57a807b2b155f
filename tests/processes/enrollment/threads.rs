//! Which threads serve a TLS connection on the port that clients and nodes share.

use super::site::Site;
use crate::support::process::wait;

#[test]
fn clients_at_a_members_address_stay_off_the_threads_of_nodes() {
    let mut site = Site::new().bootstrap(3, "");
    site.wait_for_voters(&[1, 2, 3]);
    site.ok("mmapctl ca cert >ca.pem; head -c 4000000 /dev/urandom >large");
    // A restarted node knows its members' addresses from the start.
    site.nodes[2].kill();
    site.restart(2);
    let (node, read) = (&site.nodes[2], "mmapctl --endpoint $M2 get small");
    wait("it has caught up", || site.run(&format!("mmapctl put small 1; {read}")).ok());
    let busier = |command: &str| {
        let times = || ["clients", "nodes"].map(|name| node.thread_time(name).expect("threads"));
        let before = times();
        site.ok(command);
        let after = times();
        if after[0] - before[0] > after[1] - before[1] { "clients" } else { "nodes" }
    };
    let probes = "curl -fsS --cacert ca.pem $(yes https://$M2/livez | head -2000) >/dev/null";
    assert_eq!(busier(probes), "clients");
    let replicate = format!("mmapctl --endpoint $M0 put large <large; {read}");
    wait("replication runs on the threads of nodes", || {
        (busier(&replicate) == "nodes").then_some(())
    });
}
