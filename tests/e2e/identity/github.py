"""Runs the manual's GitHub workflow, with a stand-in for the runner's token service.

    python3 -m tests.e2e.identity.github target/release/mmapd

Needs openssl, curl and jq, and mmapctl beside mmapd.
"""

import re
import sys
import time
from pathlib import Path

from tests.e2e.identity.cluster import LOGS
from tests.e2e.identity.issuer import Issuer
from tests.support.commands import ROOT, run
from tests.support.nodes import ManagedCluster


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    mmapd = Path(sys.argv[1]).resolve()
    section = (ROOT / "docs/security.md").read_text().partition("### GitHub Actions")[2]
    setup, workflow = re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)[:2]
    [command] = re.findall(r"MMAPD_TOKEN_COMMAND: >-(.*)steps:", workflow, re.DOTALL)
    [step] = re.findall(r"- run: (.*)", workflow)
    with ManagedCluster(mmapd, logs=LOGS / "github") as nodes, Issuer(nodes.folder) as issuer:
        env = nodes.env | nodes.login() | {"PATH": f"{mmapd.parent}:{nodes.env['PATH']}"}
        nodes.ctl("role", "set", "payments", "--prefix=payments/")
        run("sh", "-ec", re.sub(r"https://\S+", issuer.url, setup), env=env)
        del env["MMAPD_TOKEN"]
        env |= {"MMAPD_TOKEN_COMMAND": " ".join(command.split()), "GITHUB_SHA": "abc",
                "ACTIONS_ID_TOKEN_REQUEST_URL": f"{issuer.url}/token?job=1", "ACTIONS_ID_TOKEN_REQUEST_TOKEN": "job"}
        for repository, event, expected in [("42", "push", "created"), ("7", "push", "no binding"),
                                            ("42", "pull_request_target", "no binding")]:
            token = issuer.issue(time.time() + 600, repository_id=repository, event_name=event, ref="refs/heads/main",
                                 actor="ann")
            issuer.documents["/token?job=1&audience=mmapd"] = {"value": token}
            output = run("sh", "-c", f"{step} 2>&1 || true", env=env)
            assert expected in output, (repository, event, output)
        assert "deploy (ann)" in nodes.ctl("history", "payments/release", "--output=json")
    print("the workflow can write only after a push to its own repository")


if __name__ == "__main__":
    main()
