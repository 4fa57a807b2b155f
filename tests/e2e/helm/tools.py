"""The chart's location, and Helm from conda-forge."""

from pathlib import Path

from tests.e2e.etcd import install
from tests.support.commands import ROOT

CHART = ROOT / "deploy/helm/mmapd"
HELM_3 = "3.19.0"
HELM_4 = "4.2.0"


def helm(version: str) -> Path:
    return install.conda("helm", version, "kubernetes-helm")
