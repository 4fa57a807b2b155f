"""Installs the wheel with the Python hosts. Their applications are in clients/python/tests/hosts."""

import shutil
import sys
from pathlib import Path

from tests.e2e.clients.hosts.harness import Host
from tests.support.commands import ROOT, run

# SQLAlchemy lets SQLite be Celery's broker.
REQUIREMENTS = ["celery==5.7.0", "gunicorn==27.0.1", "SQLAlchemy==2.1.10", "uvicorn==0.58.0"]


def install(package: Path, work: Path, *requirements: str) -> Path:
    """Returns the interpreter."""
    python = work / "venv/bin/python"
    pip = [python, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    if python.exists():
        run(*pip, "uninstall", "--yes", "mmapd")
    else:
        run(sys.executable, "-m", "venv", work / "venv")
    run(*pip, "install", "--no-compile", package, *requirements)
    shutil.copytree(ROOT / "clients/python/tests/hosts", work, dirs_exist_ok=True)
    return python


def hosts(package: Path, work: Path) -> list[Host]:
    python = install(package, work, *REQUIREMENTS)
    return [
        Host("gunicorn --preload", [python, "serve.py", "gunicorn"], work, workers=2),
        Host("uvicorn", [python, "serve.py", "uvicorn"], work),
        Host("multiprocessing", [python, "in_multiprocessing.py"], work, workers=2),
        Host("Celery", [python, "in_celery.py"], work, workers=2),
        Host("a burst in asyncio", [python, "burst.py", "asyncio"], work, burst=True),
        Host("a burst in threads", [python, "burst.py", "threads"], work, burst=True),
    ]


def plain(package: Path, work: Path) -> Host:
    return Host("plain Python", [install(package, work), "plain.py"], work, workers=2)
