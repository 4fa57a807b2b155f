"""Publishes images and the chart to a real registry on loopback, as the release workflow does.

    python3 -m tests.e2e.helm.publish

Needs root, buildah, micromamba and openssl.
"""

import json
import os
import ssl
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from urllib.request import Request, urlopen

from deploy.packages import build
from tests.e2e.etcd import install
from tests.e2e.helm import tools
from tests.support.commands import ROOT, Running, isolated, raise_loopback, run
from tests.support.nodes import wait_for

REGISTRY = "127.0.0.1:5000"
ARCHITECTURES = ["amd64", "arm64"]


def check(work: Path, helm: Path, registry: Path) -> None:
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    build.OUT = work
    for architecture in ARCHITECTURES:
        # A registry does not look at the binaries.
        for program in build.PROGRAMS:
            (work / program).write_text(architecture)
        build.image(build.Release(version, "commit", 0, "author", architecture, {}), work, third_party="")
    run("openssl", "req", "-x509", "-nodes", "-subj", "/CN=registry", "-addext", "subjectAltName=IP:127.0.0.1",
        "-keyout", "key", "-out", "cert", cwd=work)
    (work / "config").write_text(json.dumps({
        "version": "0.1", "storage": {"inmemory": {}}, "log": {"level": "error", "accesslog": {"disabled": True}},
        "http": {"addr": REGISTRY, "tls": {"certificate": "cert", "key": "key"}}}))
    # It ends with the test's process namespace.
    Running(registry, "serve", "config", cwd=work)
    tls = ssl.create_default_context(cafile=work / "cert")
    wait_for(lambda: urlopen(f"https://{REGISTRY}/v2/", context=tls).read(), "the registry responds")

    env = {"PATH": f"{helm.parent}:{os.environ['PATH']}", "HOME": str(work), "SSL_CERT_FILE": str(work / "cert")}
    run("bash", ROOT / "deploy/packages/publish.sh", ".", f"{REGISTRY}/Team/KV", version, env=env, cwd=work)
    request = Request(f"https://{REGISTRY}/v2/team/kv/manifests/{version}",
                      headers={"Accept": "application/vnd.oci.image.index.v1+json"})
    with urlopen(request, context=tls) as response:
        assert [one["platform"]["architecture"] for one in json.load(response)["manifests"]] == ARCHITECTURES
    for chart in f"oci://{REGISTRY}/team/kv/charts/mmapd", work / f"mmapd-chart-{version}.tgz":
        assert f'image: "{REGISTRY}/team/kv:{version}"' in run(helm, "template", chart, env=env)


def main() -> None:
    helm = tools.helm(tools.HELM_3)
    registry = install.debian("docker-registry") / "usr/bin/docker-registry"
    if os.getpid() != 1:
        sys.exit(subprocess.run(isolated("tests.e2e.helm.publish"), cwd=ROOT, check=False).returncode)
    raise_loopback()
    with tempfile.TemporaryDirectory() as work:
        check(Path(work), helm, registry)
    print("helm: the published chart names the published image")


if __name__ == "__main__":
    main()
