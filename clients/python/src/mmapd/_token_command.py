"""Gets tokens from a shell command, by the same rules as mmapctl.

After its first run the command runs on a thread of its own, and requests use the previous token meanwhile.
"""

import base64
import json
import math
import os
import re
import selectors
import signal
import subprocess
import threading
import time
from contextlib import suppress

from ._clock import now
from ._errors import TokenUnavailable, log
from ._process import mutex

_TIMEOUT = 30
_TIMEOUT_ON_TERMINAL = 180
# The shortest time between two runs, except for the first run after a rejection.
_PAUSE = 1.0
_OUTPUT_MAX = 64 << 10
_POLL = 0.1


class TokenCommand:
    """The constructor waits for the first run, so that a sign-in counts against no deadline. It never raises."""

    def __init__(self, command: str) -> None:
        self._command = command
        self._token = ""
        self._failure = ""
        self._was_rejected = False
        # A forked child does not inherit the thread.
        self._running_in: int | None = None
        self._run()

    def __call__(self) -> str:
        with mutex():
            if now() >= self._refresh_at:
                self._start(was_rejected=False)
            if not self._token:
                raise TokenUnavailable(self._failure)
            return self._token

    def reject(self, token: str) -> None:
        """Runs the command again, unless it has already replaced this token."""
        with mutex():
            if token == self._token and not (self._was_rejected and now() - self._finished_at < _PAUSE):
                self._start(was_rejected=True)

    @property
    def is_replacing(self) -> bool:
        """Whether requests should wait for the current run, because a node has rejected the token."""
        return self._was_rejected and self._running_in == os.getpid()

    def _start(self, *, was_rejected: bool) -> None:
        if self._running_in == os.getpid():
            self._was_rejected |= was_rejected
            return
        threading.Thread(target=self._run, name="mmapd token command", daemon=True).start()
        self._running_in, self._was_rejected = os.getpid(), was_rejected

    def _run(self) -> None:
        try:
            token, failure = _execute(self._command), ""
        except (OSError, ValueError) as error:
            token, failure = self._token, f"the token command failed: {error}"
            if token and not self._failure:
                log.warning("keeping the previous token: %s", failure)
        with mutex():
            self._token, self._failure, self._running_in = token, failure, None
            self._finished_at = now()
            # Halving also paces a command that fails, or prints a cached token until shortly before its expiry.
            self._refresh_at = now() + max(_PAUSE, _time_left(token) / 2 if token else 0)


def _time_left(token: str) -> float:
    try:
        return float(json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))["exp"]) - time.time()
    except (LookupError, TypeError, ValueError, OverflowError):
        return math.inf


def _execute(command: str) -> str:
    """Errors never quote the command or its output."""
    has_terminal = os.isatty(2)
    with subprocess.Popen(
        ["/bin/sh", "-c", command],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        # The empty variable keeps a client in the command from running the command again.
        env=os.environ | {"MMAPD_TOKEN_COMMAND": ""},
        # Outside the foreground process group, the command could neither prompt nor receive Ctrl-C.
        start_new_session=not has_terminal,
    ) as process:
        try:
            output = _read_output(process, _TIMEOUT_ON_TERMINAL if has_terminal else _TIMEOUT)
        finally:
            if process.poll() is None:
                (os.kill if has_terminal else os.killpg)(process.pid, signal.SIGKILL)
    if process.returncode:
        raise OSError(f"exit status: {process.returncode}")
    token = output.decode("utf-8-sig", "replace").strip().strip("\"'")
    if not re.fullmatch(r"[!-~]+", token) or token.startswith("{"):
        raise OSError("it must print one token and nothing else")
    return token


def _read_output(process: subprocess.Popen[bytes], limit: int) -> bytes:
    """Reads until the process has exited. It may leave a daemon that holds the pipe."""
    assert process.stdout
    end, output = now() + limit, b""
    with selectors.DefaultSelector() as selector:
        selector.register(process.stdout, selectors.EVENT_READ)
        while now() < end:
            has_exited = process.poll() is not None
            if selector.select(_POLL) and (chunk := os.read(process.stdout.fileno(), _OUTPUT_MAX)):
                output += chunk
                if len(output) >= _OUTPUT_MAX:
                    raise OSError("it printed more than 64 KiB")
            elif has_exited:
                return output
            else:
                with suppress(subprocess.TimeoutExpired):
                    process.wait(_POLL)
    raise OSError(f"it did not finish within {limit}s")
