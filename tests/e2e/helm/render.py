"""Checks the chart without a cluster: lint, the values' schema, and the settings that its pods would get.

    python3 -m tests.e2e.helm.render target/release/mmapd

Needs PyYAML, micromamba and promtool.
"""

import argparse
import base64
import json
import re
import tempfile
import tomllib
from collections.abc import Collection
from functools import partial
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]

from tests.e2e.helm import tools
from tests.e2e.helm.kubelet import expand
from tests.e2e.helm.lookup import serving
from tests.support.checks import absolute, named, parse, run_checks, select
from tests.support.commands import ROOT, run
from tests.support.nodes import Mmapd, environment

# Helm cannot read files outside of a chart.
COPIES = {"files/alerts.yml": "deploy/prometheus/alerts.yml", "files/mmapd.json": "deploy/grafana/mmapd.json"}
MONITORING = {"serviceMonitor": True, "alerts": True, "dashboard": True, "labels": {"release": "prometheus"}}
ZONE = {"topologyKey": "topology.kubernetes.io/zone"}
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
WEB = {"name": "web", "namespace": "front", "prefixes": ["web/"]}
ACCESS = {"enabled": True, "serviceAccounts": [WEB]}
EVERYTHING = {
    "replicas": 5, "listenAddress": "::", "antiAffinity": "required", "monitoring": MONITORING,
    "image": {"repository": "registry.example/mmapd", "tag": "1", "pullSecrets": ["registry"]},
    "storage": {"size": "1.5Ti", "className": "fast"}, "tls": {"extraNames": ["kv.example", "10.1.2.3", "fd00::1"]},
    "backup": {"url": "s3://bucket/mmapd", "region": "eu-west-1", "restore": True, "credentialsSecret": "s3"},
    "settings": {"storage": {"history": 2000000, "auto_compaction": False}, "log": {"format": "text"},
                 "cluster": {"name": 'a "b" <c> \\ {{ d }} $(MMAPD_NODE__ID)'}},
    "etcd": {"service": "password"}, "service": {"type": "LoadBalancer", "annotations": {"a": "b"}},
    "nodeSelector": {"disk": "ssd"}, "tolerations": [{"key": "store", "operator": "Exists"}],
    "podLabels": {"team": "a"}, "podAnnotations": {"a": "b"}, "extraEnv": [{"name": "MMAPD_CACERT", "value": "/own"}],
    "commonLabels": {"cost": "1", "release": "common", "app.kubernetes.io/name": "other"},
    "jobs": {"podLabels": {"team": "jobs"}, "resources": {"limits": {"cpu": "1"}}},
    "initContainers": [{"name": "first", "image": "first"}],
    "serviceAccountName": "kv", "serviceAccount": {"create": True, "annotations": {"eks.amazonaws.com/role-arn": "a"}},
    "affinity": {"podAntiAffinity": {REQUIRED: [ZONE]}, "nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [{}]}}},
    "topologySpreadConstraints": [ZONE | {"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}],
    "networkPolicy": {"extraIngress": [{"ports": [{"port": 15008}]}]}, "access": ACCESS,
    "extraVolumes": [{"name": "audit", "emptyDir": {}}], "extraVolumeMounts": [{"name": "audit", "mountPath": "/audit"}],
}
# Values, and a part of the message that rejects them.
INVALID: list[tuple[object, str]] = [
    ({"replica": 3}, "replica"),
    ({"replicas": 0}, "replicas"),
    ({"etcd": {"service": True}}, "service"),
    ({"tls": {"extraNames": ["kv.example:3001"]}}, "extraNames"),
    ({"settings": {"storage.quota": "4GiB"}}, "storage.quota"),
    ({"settings": {"cluster": {"automatic": False}}}, "remove settings.cluster.automatic"),
    ({"backup": {"restore": True}}, "needs backup.url"),
    ({"tls": {"existingSecret": "own", "certManager": {"enabled": True}}}, "only one of"),
    ({"auth": {"existingSecret": "own"}, "etcd": {"rootPassword": "secret"}}, "replaces etcd.rootPassword"),
    ({"etcd": {"rootPassword": "secret"}}, "needs etcd.service=password"),
    ({"fullnameOverride": "shop-etcd", "etcd": {"service": "open"}}, "change etcd.serviceName"),
    ({"serviceAccount": {"annotations": {"a": "b"}}}, "needs serviceAccount.create"),
    ({"recovery": {"cluster": "yes"}}, "cluster"),
    ({"recovery": {"file": "db", "volume": {"emptyDir": {}}}}, "needs replicas=1"),
    ({"recovery": {"file": "db"}, "replicas": 1}, "needs recovery.volume"),
    ({"recovery": {"archive": "s3://a/b/"}, "backup": {"url": "s3://a/b"}}, "must not back up"),
    ({"access": ACCESS | {"enabled": False}}, "needs access.enabled"),
    ({"access": ACCESS | {"serviceAccounts": [WEB, WEB]}}, "front:web twice"),
    ({"access": ACCESS | {"serviceAccounts": [WEB | {"prefixes": ["web/*"]}]}}, "prefixes"),
    ({"access": ACCESS | {"serviceAccounts": [WEB | {"owner": "my team"}]}}, "owner"),
    ({"access": ACCESS, "etcd": {"service": "open"}}, "needs authentication"),
    ({"tls": {"caCertificate": "ca.crt"}}, "caCertificate"),
]
# Values without `access`, which need no permission for Jobs.
PLAIN_VALUES: list[dict[str, Any]] = [
    {}, {"etcd": {"service": "open"}, "replicas": 1, "tls": {"certManager": {"enabled": True}}},
    {"etcd": {"service": "password"}, "monitoring": MONITORING, "listenAddress": "::", "tls": {"existingSecret": "own"},
     "backup": {"url": "s3://a/b", "endpoint": "https://s3.example", "region": "eu-west-1", "restore": True,
                "credentialsSecret": "s3", "encryptTo": ["age1"], "identitySecret": "age"}},
]
# The previous release's values, and the settings that its chart made of them. A node rejects unknown settings, so add
# only those that the release's image has.
RELEASED_VALUES: list[dict[str, Any]] = [
    *PLAIN_VALUES,
    {"access": ACCESS, "recovery": {"cluster": "ab@1", "archive": "s3://a/b"}, "serviceAccount": {"create": True}},
    {"replicas": 1, "recovery": {"file": "db", "volume": {"emptyDir": {}}}},
    {"access": ACCESS, "jobs": {"resources": {"limits": {"cpu": "100m"}}}},
]
RELEASED_SETTINGS = """
    auth.admin_token auth.kubernetes_credentials auth.kubernetes_url auth.open auth.optional auth.required
    auth.root_password auth.tokens backup.encrypt_to backup.endpoint backup.identity backup.region backup.restore
    backup.restore_from backup.url clients.advertise clients.cert clients.key clients.listen cluster.automatic cluster.name
    cluster.peers cluster.recover http.probe_listen log.format node.id node.listen storage.db storage.log tls.ca tls.cert
    tls.key tls.names tls.require_client_cert
"""
Objects = dict[tuple[str, str], Any]


def render(values: object, *flags: str, helm: str = tools.HELM_4) -> Objects:
    with tempfile.TemporaryDirectory() as home:
        text = run(tools.helm(helm), "template", "shop", tools.CHART, "--namespace=apps", "--values=-", *flags,
                   env={"HOME": home, "KUBECONFIG": "/dev/null"}, typed=json.dumps(values))
    return {(one["kind"], one["metadata"]["name"]): one for one in yaml.load_all(text, yaml.CSafeLoader) if one}


def render_upgrade(values: object, *existing: object, readable: Collection[str] | None = None) -> Objects:
    with serving(list(existing), readable) as url:
        return render(values, "--dry-run=server", f"--kube-apiserver={url}", "--is-upgrade", "--no-hooks", helm=tools.HELM_3)


def setting_names(objects: Objects) -> set[str]:
    pairs = re.findall(r'"MMAPD_(\w+?)__(\w+)"', json.dumps(objects["StatefulSet", "shop-mmapd"]))
    file = tomllib.loads(objects["ConfigMap", "shop-mmapd"]["data"]["members.toml"])
    pairs += [(section, key) for section in file for key in file[section]]
    return {".".join(pair).lower() for pair in pairs}


def settings(mmapd: Path, objects: Objects, node: int) -> Any:
    """Validates the configuration of a pod with its files, and returns it."""
    pod = objects["StatefulSet", "shop-mmapd"]["spec"]["template"]["spec"]
    [container] = pod["containers"]
    with tempfile.TemporaryDirectory() as folder:
        for volume in pod["volumes"]:
            files = {}
            if "configMap" in volume:
                files = objects["ConfigMap", volume["configMap"]["name"]]["data"]
            elif "secret" in volume:
                data = objects["Secret", volume["secret"]["secretName"]]["data"]
                files = {name: base64.b64decode(content).decode() for name, content in data.items()}
            elif "projected" in volume:
                files = {"token": "token"} | objects["ConfigMap", "shop-mmapd-ca.crt"]["data"]
            Path(folder, volume["name"]).mkdir()
            for name, content in files.items():
                Path(folder, volume["name"], name).write_text(content)
        env = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key"} if "envFrom" in container else {}
        for variable in container["env"]:
            value = expand(variable.get("value", str(node)), env)
            env[variable["name"]] = value.replace("/etc/mmapd", folder).replace("/var/lib/mmapd", folder)
        command = [mmapd, *(word.replace("/etc/mmapd", folder) for word in container["args"])]
        run(*command, "--check-config", env=env, cwd=Path(folder))
        return tomllib.loads(run(*command, "--print-config", env=env, cwd=Path(folder)))


def check_files() -> None:
    for copy, original in COPIES.items():
        is_equal = (tools.CHART / copy).read_bytes() == (ROOT / original).read_bytes()
        assert is_equal, f"the chart's copy is outdated: cp {original} deploy/helm/mmapd/{copy}"
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    chart = yaml.safe_load((tools.CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == version, f"Chart.yaml must have the version {version}"
    run(tools.helm(tools.HELM_4), "lint", "--strict", tools.CHART)


def check_defaults(mmapd: Path) -> None:
    objects = render({})
    config = settings(mmapd, objects, 3)
    assert config["node"]["advertise"] == "https://shop-mmapd-3.shop-mmapd.apps.svc:3003"
    assert config["auth"]["required"] and config["tls"]["require_client_cert"] and config["tls"]["names"]
    assert not config["auth"]["optional"]

    # The chart keeps the safeguards of the plain manifest.
    plain = {one["kind"]: one["spec"] for one in yaml.safe_load_all((ROOT / "deploy/kubernetes/mmapd.yaml").read_text())}
    template = objects["StatefulSet", "shop-mmapd"]["spec"]["template"]
    expected = plain["StatefulSet"]["template"]["spec"]
    for field in "securityContext", "automountServiceAccountToken", "terminationGracePeriodSeconds":
        assert template["spec"][field] == expected[field], field
    for field in "securityContext", "livenessProbe", "readinessProbe", "lifecycle", "resources":
        assert template["spec"]["containers"][0][field] == expected["containers"][0][field], field
    members = {"matchLabels": template["metadata"]["labels"]}
    assert objects["PodDisruptionBudget", "shop-mmapd"]["spec"] == plain["PodDisruptionBudget"] | {"selector": members}

    # No test enforces the network policy, so this compares its selectors with the pods' labels.
    policy = objects["NetworkPolicy", "shop-mmapd"]["spec"]
    allowed = {rule["ports"][0]["port"]: rule["from"] for rule in policy["ingress"]}
    assert policy["podSelector"] == members and allowed["peers"] == [{"podSelector": members}]
    for hook in objects["Job", "shop-mmapd-rollback"]["spec"]["template"], objects["Pod", "shop-mmapd-health"]:
        labels = hook["metadata"]["labels"].items()
        assert allowed["https"][0]["podSelector"]["matchLabels"].items() <= labels
        assert not members["matchLabels"].items() <= labels


def check_other_values(mmapd: Path) -> None:
    objects = render(EVERYTHING)
    config = settings(mmapd, objects, 5)
    assert len(config["cluster"]["peers"]) == 5 and config["backup"]["restore"]
    assert config["storage"]["history"] == 2000000 and not config["storage"]["auto_compaction"]
    assert config["cluster"]["name"] == 'a "b" <c> \\ {{ d }} $(MMAPD_NODE__ID)'
    assert config["log"]["format"] == "text"
    dashboard = objects["ConfigMap", "shop-mmapd-dashboard"]["data"]["mmapd.json"]
    assert dashboard == (ROOT / "deploy/grafana/mmapd.json").read_text()
    rules = objects["PrometheusRule", "shop-mmapd"]["spec"]
    assert all('cluster="apps/shop-mmapd"' in rule["expr"] for group in rules["groups"] for rule in group["rules"])
    assert all(rule["labels"]["namespace"] == "apps" for group in rules["groups"] for rule in group["rules"])
    run("promtool", "check", "rules", "/dev/stdin", typed=json.dumps(rules))

    assert not config["auth"]["optional"]
    auth = settings(mmapd, render({"replicas": 1, "etcd": {"service": "open"}}), 1)["auth"]
    assert auth["open"] and auth["optional"] and not auth["required"]

    # `helm template` cannot keep generated secrets, so with the user's own it must generate nothing.
    own = {"auth": {"existingSecret": "own"}, "tls": {"certManager": {"enabled": True}},
           "monitoring": MONITORING | {"existingSecret": "own"}, "etcd": {"service": "password"}}
    assert render(own) == render(own)


def check_platform_values() -> None:
    objects = render(EVERYTHING | {"tls": {"certManager": {"enabled": True}}})
    members = objects["StatefulSet", "shop-mmapd"]["spec"]
    pod = members["template"]["spec"]
    jobs = [one["spec"]["template"] for (kind, _), one in objects.items() if kind == "Job"]
    for one in *objects.values(), *jobs, members["template"]:
        assert one["metadata"]["labels"].items() >= {"cost": "1", "app.kubernetes.io/name": "mmapd"}.items(), one
    assert "cost" not in json.dumps([members["selector"], members["volumeClaimTemplates"]])
    assert pod["serviceAccountName"] == "kv" and objects["ServiceAccount", "kv"]["metadata"]["annotations"]
    assert len(pod["affinity"]["podAntiAffinity"][REQUIRED]) == 2 and pod["affinity"]["nodeAffinity"]
    assert pod["topologySpreadConstraints"][0]["labelSelector"] == members["selector"]
    assert [one["value"] for one in pod["containers"][0]["env"] if one["name"] == "MMAPD_CACERT"] == ["/own"]
    for job in jobs:
        assert job["spec"]["affinity"].keys() == {"nodeAffinity"} and "serviceAccountName" not in job["spec"]
        assert job["metadata"]["labels"]["team"] == "jobs"
    for one in *jobs, objects["Pod", "shop-mmapd-health"]:
        assert one["spec"]["containers"][0]["resources"]["limits"] == {"cpu": "1", "memory": "256Mi"}
    assert {"ports": [{"port": 15008}]} in objects["NetworkPolicy", "shop-mmapd"]["spec"]["ingress"]
    certificate = objects["Certificate", "shop-mmapd"]["spec"]
    assert certificate["commonName"] in certificate["dnsNames"]

    monitor = objects["ServiceMonitor", "shop-mmapd"]
    assert monitor["metadata"]["labels"]["release"] == "prometheus"
    selector = monitor["spec"]["selector"]["matchLabels"].items()
    by_argo = {"app.kubernetes.io/instance": "application"}
    assert [name for (kind, name), one in objects.items()
            if kind == "Service" and selector <= (one["metadata"]["labels"] | by_argo).items()] == ["shop-mmapd"]


def check_session_affinity() -> None:
    """Installed releases have it for every type, and `helm template` cannot tell an upgrade from an installation."""
    for service, affinity in ({}, "ClientIP"), ({"sessionAffinity": None}, "ClientIP"), ({"sessionAffinity": "None"}, "None"):
        objects = render({"service": {"type": "LoadBalancer", **service}})
        assert objects["Service", "shop-mmapd-client"]["spec"]["sessionAffinity"] == affinity, service


def check_released_images() -> None:
    """Values that the previous release's chart had give only settings that its image has."""
    known = set(RELEASED_SETTINGS.split())
    given = {name for values in RELEASED_VALUES for name in setting_names(render(values))}
    assert given == known, f"the previous image gets {given - known}, and no longer gets {known - given}"


def check_permissions() -> None:
    """Without `access`, the chart lists nothing, and gets only resources that Helm needs anyway."""
    readable = {"configmaps", "pods", "secrets", "statefulsets"}
    for values in PLAIN_VALUES:
        installed = render_upgrade(values, readable=readable)
        render_upgrade(values, *installed.values(), readable=readable)


def check_image_registry() -> None:
    for repository, path in ("mmapd", "mmapd"), ("team/mmapd", "team/mmapd"), ("registry.example:5000/a/b", "a/b"):
        objects = render({"global": {"imageRegistry": "mirror.example"}, "image": {"repository": repository, "tag": "1"}})
        pods = [objects["StatefulSet", "shop-mmapd"]["spec"]["template"], objects["Pod", "shop-mmapd-health"],
                objects["Job", "shop-mmapd-rollback"]["spec"]["template"]]
        assert {pod["spec"]["containers"][0]["image"] for pod in pods} == {f"mirror.example/{path}:1"}


def check_loopback_names() -> None:
    def loopback_names(issuer: object, *extra: str) -> set[str]:
        values = {"tls": {"extraNames": extra, "certManager": {"enabled": True, "issuerRef": issuer}}}
        spec = render(values)["Certificate", "shop-mmapd"]["spec"]
        return {*spec["dnsNames"], *spec.get("ipAddresses", [])} & {"localhost", "127.0.0.1"}

    assert loopback_names({}) == {"localhost", "127.0.0.1"}
    assert not loopback_names({"name": "shared"})
    assert loopback_names({"name": "shared"}, "localhost") == {"localhost"}


def check_quorum_guard() -> None:
    own = {"tls": {"existingSecret": "own"}}
    installed = render(own)["StatefulSet", "shop-mmapd"]
    restart: dict[str, object] = {"image": {"tag": "next"}}
    # Each pod is ready (+), not ready (-), terminating (t) or missing (?). Then the values, and the pod that is refused.
    cases: list[tuple[str, dict[str, object], int | None]] = [
        ("+++", restart, None), ("-++", restart, 2), ("+t+", restart, 3), ("+?+", restart, 3),
        ("++-", restart, None), ("---", restart, None), ("-++", {"service": {"type": "NodePort"}}, None),
        ("-++++", restart, None), ("-+-++", restart, 4), ("-++++", restart | {"replicas": 3}, 2),
        ("-++", restart | {"allowQuorumLossInRevision": 1}, None), ("-++", restart | {"allowQuorumLossInRevision": 2}, 2),
    ]
    for states, values, refused in cases:
        pods = [{"apiVersion": "v1", "kind": "Pod",
                 "metadata": {"name": f"shop-mmapd-{node}"} | ({"deletionTimestamp": "now"} if state == "t" else {}),
                 "status": {"conditions": [{"type": "Ready", "status": str(state != "-")}]}}
                for node, state in enumerate(states, 1) if state != "?"]
        with serving([installed | {"spec": {"replicas": len(states)}}, *pods]) as url:
            try:
                # Helm 4 would need the server's whole discovery API.
                render(own | {"replicas": len(states)} | values, "--dry-run=server", f"--kube-apiserver={url}",
                       helm=tools.HELM_3)
            except RuntimeError as error:
                assert f"would restart shop-mmapd-{refused} and lose quorum" in str(error), (states, values, error)
            else:
                assert not refused, f"the chart accepts {values} with the pods {states}"


def check_access() -> None:
    own = {"tls": {"existingSecret": "own"}}

    def upgraded(*existing: object) -> Objects:
        return render_upgrade(own, *existing)

    def jobs(objects: Objects) -> list[Any]:
        return [one for (kind, _), one in objects.items() if kind == "Job"]

    def document(objects: Objects) -> Any:
        [text] = [one["data"]["access.json"] for one in objects.values() if "access.json" in one.get("data", {})]
        return json.loads(text)

    objects = render(own | {"access": ACCESS}, "--no-hooks")
    assert '"kubernetes.io/metadata.name": "front"' in json.dumps(objects["NetworkPolicy", "shop-mmapd"])
    assert document(objects)["bindings"].keys() == {"k8s:front:web"}
    explicit = render(own | {"access": ACCESS | {"issuer": "https://issuer.example"}}, "--no-hooks")
    assert document(explicit)["issuers"]["pods"]["iss"] == "https://issuer.example"
    assert "serviceAccountToken" not in json.dumps(jobs(explicit))
    # Without `lookup`, removing the last entry must still run a new Job, and restart no member.
    emptied = render(own | {"access": {"enabled": True}}, "--no-hooks")
    assert jobs(emptied)[0]["metadata"]["name"] != jobs(objects)[0]["metadata"]["name"]
    assert not document(emptied)["bindings"]
    assert emptied["StatefulSet", "shop-mmapd"] == objects["StatefulSet", "shop-mmapd"]
    # Disabling it revokes everything, until a Job has succeeded in that.
    done = {"status": {"succeeded": 1}}
    disabled = upgraded(objects["ConfigMap", "shop-mmapd"])
    assert document(disabled) == {"roles": {}, "bindings": {}}
    [revoking] = jobs(disabled)
    assert jobs(upgraded(*disabled.values())) == [revoking]
    assert not jobs(upgraded(*(one | done for one in disabled.values())))
    assert ("ConfigMap", "shop-mmapd-access-d8b28843") in disabled

    certificate, key = (f"-----BEGIN {kind}-----\nAAAA\n-----END {kind}-----\n" for kind in ("CERTIFICATE", "PRIVATE KEY"))
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "own"},
              "data": {"ca.crt": base64.b64encode((key + certificate).encode()).decode()}}
    for objects in upgraded(secret), render({"tls": {"existingSecret": "own", "caCertificate": certificate}}):
        assert objects["ConfigMap", "shop-mmapd-ca.crt"]["data"] == {"ca.crt": certificate}


def check_superseded_jobs() -> None:
    own = {"tls": {"existingSecret": "own"}}

    def job(objects: Objects) -> Any:
        [found] = [one for (kind, _), one in objects.items() if kind == "Job"]
        return found

    def finds_its_list(objects: Objects, current: Objects) -> bool:
        pod = job(objects)["spec"]["template"]["spec"]
        [container] = pod["containers"]
        env = {one["name"]: current["ConfigMap", source["name"]]["data"][source["key"]]
               for one in container["env"] if (source := one.get("valueFrom", {}).get("configMapKeyRef"))}
        [item] = pod["volumes"][-1]["projected"]["sources"][0]["configMap"]["items"]
        return f"/etc/mmapd/input/{item['path']}" in [expand(word, env) for word in container["args"]]

    values = own | {"access": ACCESS}
    first = render(values, "--no-hooks")
    assert finds_its_list(first, first)
    for is_enabled in True, False:
        assert not finds_its_list(first, render(own | {"access": {"enabled": is_enabled}}))

    # A new installation does not adopt a leftover Job.
    leftover = job(render_upgrade(values))
    leftover["metadata"]["uid"] = "1"
    assert job(render_upgrade(values, leftover))["metadata"]["name"] != leftover["metadata"]["name"]

    # Helm's stored values may have no defaults for `jobs`.
    upgraded = render_upgrade(values | {"jobs": None}, first["ConfigMap", "shop-mmapd"],
                              readable={"configmaps", "jobs", "pods", "secrets", "statefulsets"})
    assert job(upgraded)["spec"] == job(first)["spec"]


def check_recovery() -> None:
    def init_containers(file: str, replicas: int) -> list[str]:
        download = {"name": "download", "image": "curl", "volumeMounts": [{"name": "recovery", "mountPath": "/recovery"}]}
        values = {"replicas": replicas, "recovery": {"file": file, "volume": {"emptyDir": {}}},
                  "initContainers": [download, {"name": "other", "image": "other"}]}
        pod = render(values)["StatefulSet", "shop-mmapd"]["spec"]["template"]["spec"]
        return [container["name"] for container in pod["initContainers"]]

    assert init_containers("db", 1) == ["download", "other", "restore"]
    assert init_containers("", 3) == ["other"]

    own = {"tls": {"existingSecret": "own"}}
    with serving([{"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data-shop-mmapd-2"}}]) as url:
        try:
            render(own | {"replicas": 1, "recovery": {"file": "db", "volume": {"emptyDir": {}}}},
                   "--dry-run=server", f"--kube-apiserver={url}", helm=tools.HELM_3)
        except RuntimeError as error:
            assert "needs a new release" in str(error), error
        else:
            raise AssertionError("recovery.file was accepted beside an earlier cluster's volumes")


def check_invalid_values() -> None:
    for values, message in INVALID:
        try:
            render(values)
        except RuntimeError as error:
            assert message in str(error), error
        else:
            raise AssertionError(f"the chart accepts {values}")


def check_exported_values(mmapd: Path) -> None:
    def stable(objects: Objects) -> Objects:
        """Secrets and the CA are generated anew each time."""
        return {name: one for name, one in objects.items() if one["kind"] != "Secret" and "BEGIN CERTIFICATE" not in str(one.get("data"))}

    with Mmapd(mmapd) as store:
        ctl = [mmapd.with_name("mmapctl"), f"--endpoint={store.urls[0]}"]
        for values, file in ({}, (tools.CHART / "values.yaml").read_text()), (EVERYTHING, yaml.safe_dump(EVERYTHING)):
            run(*ctl, "import", "-", "--format=yaml", "--prefix=chart/", "--prune", env=environment(), typed=file)
            exported = store.folder / "values.yaml"
            exported.write_text(run(*ctl, "export", "chart/", "--format=yaml", env=environment()))
            assert stable(render({}, f"--values={exported}")) == stable(render(values))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mmapd", type=absolute)
    arguments = parse(parser)
    checks = named(check_files, check_platform_values, check_session_affinity, check_released_images, check_permissions,
                   check_image_registry, check_loopback_names, check_quorum_guard, check_access, check_superseded_jobs,
                   check_recovery, check_invalid_values)
    for check in check_defaults, check_other_values, check_exported_values:
        checks[check.__name__] = partial(check, arguments.mmapd)
    run_checks(select(checks, arguments))


if __name__ == "__main__":
    main()
