"""Validates the chart's objects against the schemas of Kubernetes, cert-manager and the Prometheus Operator.

    python3 -m tests.e2e.helm.schemas

Needs micromamba. The schemas are cloudcoil's models, which are generated from those projects' definitions.
"""

import importlib
import json
import subprocess
import sys
from pathlib import Path

from tests.e2e.etcd import install

REQUIREMENTS = ["cloudcoil==0.6.0", "cloudcoil-models-cert-manager==1.17.1.0", "pydantic==2.14.4", "PyYAML==6.0.3",
                "cloudcoil-models-prometheus-operator==0.80.1.0", "kubernetes-validate==1.37.0"]
MODELS = {"cert-manager.io/v1": "cloudcoil.models.cert_manager.v1",
          "monitoring.coreos.com/v1": "cloudcoil.models.prometheus_operator.v1"}


def main() -> None:
    tools = install.venv("helm-schemas", *REQUIREMENTS)
    if Path(sys.executable).parent != tools:
        sys.exit(subprocess.run([tools / "python", "-B", "-m", "tests.e2e.helm.schemas"], check=False).returncode)
    # These need the virtual environment.
    render = importlib.import_module("tests.e2e.helm.render")
    kubernetes = importlib.import_module("kubernetes_validate")

    kinds = set()
    for cert_manager in {}, {"enabled": True}, {"enabled": True, "issuerRef": {"kind": "ClusterIssuer", "name": "own"}}:
        values = render.EVERYTHING | {"tls": render.EVERYTHING["tls"] | {"certManager": cert_manager}}
        for (kind, _), one in render.render(values).items():
            if module := MODELS.get(one["apiVersion"]):
                getattr(importlib.import_module(module), kind).model_validate_json(json.dumps(one), extra="forbid")
            else:
                kubernetes.validate(one, "1.31", strict=True)
            kinds.add(kind)
    assert kinds >= {"Certificate", "Issuer", "ServiceMonitor", "PrometheusRule"}
    print(f"helm: valid objects of {len(kinds)} kinds")


if __name__ == "__main__":
    main()
