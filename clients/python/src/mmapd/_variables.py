"""Finds environment variables that look like ours, but are not read. mmapctl has the same rules."""

import os
import re

from ._errors import ConfigError, log

_SELECTORS = ("MMAPD_ENDPOINTS", "MMAPD_CONTEXT")
_CREDENTIALS = ("MMAPD_TOKEN", "MMAPD_TOKEN_FILE", "MMAPD_TOKEN_COMMAND", "MMAPD_CACERT", "MMAPD_CERT", "MMAPD_KEY")
# No variable of the server, and none that Kubernetes injects for a Service, has one of these names.
_ADDRESS = re.compile(r"MMAPD_(UR[LI]S?|ADDRS?|ADDRESS|HTTP_ADDR|HOSTS?|SERVERS?|CLUSTER)")
_warned: dict[str, object] = {}


def check_variables(*, has_cluster: bool, uses_saved_credential: bool) -> None:
    """Raises if the saved context or the default endpoint would be used in place of a misspelt variable.

    Any other misspelt credential is logged, because `warnings.warn` would raise under `-W error`.
    Messages omit the values, which may contain a password.
    """
    call = object()
    for name, value in os.environ.copy().items():
        intended = _intended(name)
        if not value or not intended or intended == name:
            continue
        if intended in _SELECTORS:
            if not has_cluster:
                raise ConfigError(f"{name} does not select the cluster; set {intended}, or unset {name}")
        elif uses_saved_credential and intended != "MMAPD_CACERT":
            raise ConfigError(f"{name} does not replace the context's credential; set {intended}, or unset {name}")
        # Atomic without a lock, which a fork could leave held.
        elif intended not in os.environ and _warned.setdefault(name, call) is call:
            log.warning("%s is ignored; set %s instead", name, intended)


def _intended(name: str) -> str | None:
    name = name.upper().replace("MMAPCTL_", "MMAPD_", 1).replace("CMD", "COMMAND")
    if _ADDRESS.fullmatch(name):
        return _SELECTORS[0]
    return next((known for known in _SELECTORS + _CREDENTIALS if _is_near(known, name)), None)


def _is_near(one: str, other: str) -> bool:
    """Whether at most one letter was added, dropped, replaced or swapped with the next. Ignores underscores."""
    one, other = one.replace("_", ""), other.replace("_", "")
    while one and one[0] == other[:1]:
        one, other = one[1:], other[1:]
    return one[1:] in (other, other[1:]) or one in (other[1:], other[1::-1] + other[2:])
