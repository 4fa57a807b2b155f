"""Which cluster a client talks to. Revisions, lease IDs and fencing tokens are valid only in their own cluster."""

import re
from collections.abc import Mapping

from ._errors import log

OTHER_CLUSTER = "other-cluster"
SUPERSEDED_CLUSTER = "superseded-cluster"

_ID = re.compile(r"[0-9a-f]{32}")
_MAX_SUPERSEDED = 16


def cluster_of(headers: Mapping[str, str]) -> str | None:
    """None for a proxy's response."""
    cluster = headers.get("mmapd-cluster", "")
    return cluster if _ID.fullmatch(cluster) else None


class Clusters:
    def __init__(self) -> None:
        self.current: str | None = None
        # The predecessors of restored clusters, newest first. The client never returns to them.
        self.superseded: list[str] = []

    def headers(self, origin: str | None) -> dict[str, str]:
        headers = {"mmapd-if-cluster": origin, "mmapd-unless-cluster": ",".join(self.superseded)}
        return {name: value for name, value in headers.items() if value}

    def observe(self, headers: Mapping[str, str], code: str | None) -> None:
        """Learns from a response with this error code."""
        predecessors = filter(_ID.fullmatch, headers.get("mmapd-restored-from", "").split(","))
        if new := [cluster for cluster in predecessors if cluster not in self.superseded]:
            self.superseded = (new + self.superseded)[:_MAX_SUPERSEDED]
        if code not in (OTHER_CLUSTER, SUPERSEDED_CLUSTER):
            self.adopt(cluster_of(headers))

    def adopt(self, cluster: str | None) -> None:
        if cluster and cluster != self.current and cluster not in self.superseded:
            if self.current:
                log.warning("the endpoints now lead to cluster %s instead of %s", cluster, self.current)
            self.current = cluster
