"""Variables that look meant to select the cluster. Each case has its own process, and sends no request."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

URL = "http://127.0.0.1:1"


def stderr_of(home: Path, variables: dict[str, str], arguments: str = "") -> list[str]:
    (home / "mmapd").mkdir()
    (home / "mmapd/contexts.json").write_text(json.dumps({"current": "a", "contexts": {"a": {"endpoints": [URL]}}}))
    env = {name: value for name, value in os.environ.items() if not name.upper().startswith("MMAP")}
    env |= {"XDG_CONFIG_HOME": str(home), **variables}
    program = f"import mmapd\nfor _ in range(2): mmapd.connect({arguments}).close()"
    command = [sys.executable, "-Werror", "-c", program]
    done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, ""), done.stderr
    return done.stderr.splitlines()


def test_each_ignored_variable_gets_one_warning_without_its_value(tmp_path: Path) -> None:
    wrong = dict.fromkeys(["MMAPD_ENDPOINT", "mmapd_endpoints", "MMAPCTL_URL", "MMAPD_CLUSTER"], "MMAPD_ENDPOINTS")
    wrong |= dict.fromkeys(["mmapd_context", "MMAPCTL_CONTEXT"], "MMAPD_CONTEXT")
    others = ["MMAPD_SERVICE_HOST", "MMAPD_PORT_3001_TCP_ADDR", "MMAPD_CLUSTER__NAME", "MMAPD_PEERS", "MY_MMAPD_URL"]
    variables = dict.fromkeys([*wrong, *others], "secret") | {"MMAPD_HOST": "", "MMAPD_ENDPOINTS": ""}
    expected = [f"{name} is ignored; set {right} to select the cluster" for name, right in wrong.items()]
    assert sorted(stderr_of(tmp_path, variables)) == sorted(expected)


@pytest.mark.parametrize(
    ("variables", "arguments"),
    [({}, repr(URL)), ({}, "context='a'"), ({"MMAPD_ENDPOINTS": URL}, ""), ({"MMAPD_CONTEXT": "a"}, "")],
)
def test_a_selected_cluster_causes_no_warning(tmp_path: Path, variables: dict[str, str], arguments: str) -> None:
    assert not stderr_of(tmp_path, {"MMAPD_URL": URL, **variables}, arguments)


def test_near_misses_get_a_warning_unless_the_variable_is_set(tmp_path: Path) -> None:
    names = [
        "MMAPD_CONTEX",
        "MMPAD_KEY",
        "MMAPD_CA_CERT",
        "MMAPD_TOKEN_FILES",
        "MMAPD_TOKEN2",
        "MMAPD_TOKEN",
        "MMAPD_PORT",
    ]
    advised = [line.split()[4] for line in stderr_of(tmp_path, dict.fromkeys(names, "secret"))]
    assert advised == ["MMAPD_CONTEXT", "MMAPD_KEY", "MMAPD_CACERT", "MMAPD_TOKEN_FILE"]
