"""Variables that look meant to select the cluster. Each case has its own process, and sends no request."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

URL = "http://127.0.0.1:1"


def stderr_of(home: Path, variables: dict[str, str], arguments: str = "") -> list[str]:
    """Connects twice, and returns the warnings or the error."""
    (home / "mmapd").mkdir(exist_ok=True)
    contexts = {"a": {"endpoints": [URL]}, "admin": {"endpoints": [URL], "token": "secret"}}
    (home / "mmapd/contexts.json").write_text(json.dumps({"current": "a", "contexts": contexts}))
    env = {name: value for name, value in os.environ.items() if not name.upper().startswith("MMAP")}
    env |= {"XDG_CONFIG_HOME": str(home), **variables}
    program = f"import mmapd\nfor _ in range(2): mmapd.connect({arguments}).close()"
    command = [sys.executable, "-Werror", "-c", program]
    done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert not done.stdout and "secret" not in done.stderr
    if done.returncode:
        return [done.stderr.splitlines()[-1].removeprefix("mmapd._errors.")]
    return done.stderr.splitlines()


@pytest.mark.parametrize(
    ("name", "intended"),
    [
        *((name, "MMAPD_ENDPOINTS") for name in ["MMAPD_ENDPOINT", "mmapd_endpoints", "MMAPCTL_URL", "MMAPD_CLUSTER"]),
        *((name, "MMAPD_CONTEXT") for name in ["MMAPD_CONTEX", "MMAPCTL_CONTEXT"]),
    ],
)
def test_a_misspelt_selector_fails(tmp_path: Path, name: str, intended: str) -> None:
    error = f"ConfigError: {name} does not select the cluster; set {intended}, or unset {name}"
    assert stderr_of(tmp_path, {name: "secret", "MMAPD_ENDPOINTS": ""}) == [error]
    assert stderr_of(tmp_path, {name: "secret", "XDG_CONFIG_HOME": str(tmp_path / "no-contexts")}) == [error]


def test_unrelated_and_empty_variables_are_harmless(tmp_path: Path) -> None:
    others = ["MMAPD_SERVICE_HOST", "MMAPD_PORT_3001_TCP_ADDR", "MMAPD_CLUSTER__NAME", "MMAPD_PEERS", "MY_MMAPD_URL"]
    assert not stderr_of(tmp_path, dict.fromkeys(others, "secret") | {"MMAPD_HOST": ""})


@pytest.mark.parametrize(
    ("variables", "arguments"),
    [({}, repr(URL)), ({}, "context='a'"), ({"MMAPD_ENDPOINTS": URL}, ""), ({"MMAPD_CONTEXT": "a"}, "")],
)
def test_a_selected_cluster_is_used(tmp_path: Path, variables: dict[str, str], arguments: str) -> None:
    assert not stderr_of(tmp_path, {"MMAPD_URL": URL, **variables}, arguments)


def test_misspelt_credentials_get_a_warning_unless_the_variable_is_set(tmp_path: Path) -> None:
    names = [
        "MMPAD_KEY",
        "MMAPD_CA_CERT",
        "MMAPD_TOKEN_FILES",
        "MMAPD_TOKEN2",
        "MMAPD_TOKEN",
        "MMAPD_PORT",
    ]
    advised = [line.split()[4] for line in stderr_of(tmp_path, dict.fromkeys(names, "secret"))]
    assert advised == ["MMAPD_KEY", "MMAPD_CACERT", "MMAPD_TOKEN_FILE"]


def test_a_misspelt_credential_does_not_act_as_the_contexts(tmp_path: Path) -> None:
    slip = {"MMAPD_TOKENFILE": "secret"}
    error = "MMAPD_TOKENFILE does not replace the context's credential; set MMAPD_TOKEN_FILE, or unset MMAPD_TOKENFILE"
    assert stderr_of(tmp_path, slip, "context='admin'") == [f"ConfigError: {error}"]
    assert "is ignored" in stderr_of(tmp_path, slip, "context='admin', token='own'")[0]
    assert "is ignored" in stderr_of(tmp_path, {"MMAPD_CA_CERT": "secret"}, "context='admin'")[0]


def test_an_empty_endpoint_argument_fails_and_an_empty_variable_is_unset(tmp_path: Path) -> None:
    for endpoints in ["", " ,", [], [""]]:
        [error] = stderr_of(tmp_path, {"MMAPD_ENDPOINTS": URL}, repr(endpoints))
        assert error.startswith("ConfigError: `endpoints` is empty")
    assert not stderr_of(tmp_path, {"MMAPD_ENDPOINTS": ""})
