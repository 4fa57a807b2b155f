"""kube-apiserver on two nodes and a witness:  python3 -m tests.e2e.witness.kubernetes PATH_TO_MMAPD

Needs root, iproute2, micromamba and openssl. Logs are left in target/witness.
"""

from contextlib import ExitStack

from tests.e2e.etcd import with_kubernetes
from tests.e2e.etcd.production import authorize
from tests.e2e.witness.pair import BOTH, Pair, main
from tests.support.checks import named
from tests.support.commands import run


def start_api_server(pair: Pair, stack: ExitStack) -> with_kubernetes.Cluster:
    cluster = with_kubernetes.Cluster(pair, with_kubernetes.prepare(), stack)
    env = pair.env | pair.login(0) | {"PATH": f"{pair.binary.parent}:{pair.env['PATH']}"}
    flags = authorize(cluster, lambda script: run("bash", "-ec", script, env=env))
    # The API server needs up to 40 s to abandon a hung node. A compaction in that time would expire its watches.
    with_kubernetes.start_api_server(cluster, "0", flags, ",".join(pair.urls[node] for node in BOTH))
    return cluster


def the_api_server_survives_the_loss_of_either_node(pair: Pair) -> None:
    pair.enable()
    with ExitStack() as stack:
        cluster = start_api_server(pair, stack)
        load = with_kubernetes.Load(cluster)
        with with_kubernetes.running(load) as progress:

            def keeps_working() -> None:
                progress()
                revision = with_kubernetes.version(cluster.get(load.path))
                cluster.wait(lambda: load.position >= revision, "the watch has caught up")

            survivor, killed = pair.take_over()
            keeps_working()
            pair.start(killed)
            pair.paired()
            # Like a machine that lost power, it closes no connection.
            with pair.frozen(survivor):
                pair.solo(killed)
                keeps_working()
            pair.paired()
            keeps_working()
        with_kubernetes.consistent_lists(cluster)
        print(f"Kubernetes lost nothing: {load.summary()}")


if __name__ == "__main__":
    main("tests.e2e.witness.kubernetes", named(the_api_server_survives_the_loss_of_either_node), with_kubernetes.prepare)
