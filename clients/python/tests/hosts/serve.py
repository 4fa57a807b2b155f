"""Starts `gunicorn` or `uvicorn`, and requests rounds from it."""

import socket
import subprocess
import sys

import httpx
from workload import repeat

with socket.create_server(("127.0.0.1", 0)) as listener:
    fd = listener.fileno()
    url = f"http://127.0.0.1:{listener.getsockname()[1]}"
    arguments = {
        "gunicorn": f"-m gunicorn --preload -w2 -b fd://{fd} --log-level=warning --no-control-socket in_gunicorn",
        "uvicorn": f"in_uvicorn.py {fd}",
    }
    server = subprocess.Popen([sys.executable, *arguments[sys.argv[1]].split()], pass_fds=[fd])

with server, httpx.Client(trust_env=False, timeout=120, headers={"connection": "close"}) as http:
    try:
        repeat(lambda: http.get(url).raise_for_status().text, threads=3)
    finally:
        server.terminate()
