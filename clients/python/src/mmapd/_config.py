"""Finds endpoints and credentials by the same rules as mmapctl."""

import ipaddress
import json
import os
import re
import ssl
from collections.abc import Collection, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from ._capture import capturing_node
from ._credentials import File, Reloaded, Token, tls_from
from ._errors import ConfigError
from ._token_command import TokenCommand
from ._variables import check_variables


def node_urls(
    endpoints: str | Sequence[str], *, has_tls: bool = False, has_credential: bool = False, saved: Collection[str] = ()
) -> list[str]:
    """A bare HOST:PORT means https with TLS settings, or if a credential would cross the network.

    Without TLS settings, one of the `saved` URLs keeps its scheme.
    """

    def url_of(text: str) -> str:
        if not re.fullmatch(r"[^/]*:\d+", text):
            return text
        address = f"127.0.0.1{text}" if text[0] == ":" else text
        secure, plain = f"https://{address}", f"http://{address}"
        if has_tls or secure in saved:
            return secure
        return secure if has_credential and plain not in saved and not _is_loopback(address) else plain

    texts = endpoints.split(",") if isinstance(endpoints, str) else endpoints
    return [_checked_url(url_of(text.strip().rstrip("/"))) for text in texts if text.strip()]


def _is_loopback(address: str) -> bool:
    host = address.rpartition(":")[0].strip("[]")
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


def _checked_url(text: str) -> str:
    if "@" in text:
        raise ConfigError("an endpoint must not contain a user or password; use a token")
    try:
        url = httpx.URL(text)
        if url.scheme in ("http", "https") and url.host and not url.query and (url.port or 0) < 65536:
            return url.scheme + text[len(url.scheme) :]
    except httpx.InvalidURL:
        pass
    raise ConfigError(f"endpoint {text!r} is neither http(s)://HOST:PORT nor HOST:PORT")


def _saved_context(name: str | None) -> dict[str, Any]:
    home = os.environ.get("XDG_CONFIG_HOME", "")
    path = Path(home if os.path.isabs(home) else os.path.expanduser("~/.config"), "mmapd/contexts.json")
    try:
        saved = json.loads(path.read_bytes()) if os.path.exists(path) else {"contexts": {}}
        name = name or saved.get("current")
        if name and name not in saved["contexts"]:
            raise ConfigError(f"there is no context {name!r}; `mmapctl context list` shows the saved ones")
        return dict(saved["contexts"][name]) if name else {}
    except OSError as error:
        raise ConfigError(str(error)) from error
    except (ValueError, KeyError, TypeError, AttributeError):
        # The parser's exception contains the file, and thereby the tokens.
        raise ConfigError(f"{path} is invalid; fix or delete the file") from None


def resolve(
    endpoints: str | Sequence[str] | None,
    context: str | None,
    token: Token | None,
    token_file: File | None,
    cacert: File | None,
    cert: File | None,
    key: File | None,
) -> tuple[list[str], Token | None, File | None, Reloaded[ssl.SSLContext] | None]:
    """Returns the URLs, the token, its file and the TLS settings.

    Arguments override variables, which override the context.
    """
    test_node = capturing_node()
    if endpoints is None:
        endpoints = os.environ.get("MMAPD_ENDPOINTS", "")
        if context and endpoints == test_node:
            endpoints = ""
    elif not node_urls(endpoints):
        raise ConfigError("`endpoints` is empty; omit it to use MMAPD_ENDPOINTS or the saved context")
    context = context or os.environ.get("MMAPD_CONTEXT")
    if test_node and not context and not node_urls(endpoints):
        endpoints = test_node
    if not token and not token_file:
        token = os.environ.get("MMAPD_TOKEN")
        token_file = os.environ.get("MMAPD_TOKEN_FILE")
    cacert = cacert or os.environ.get("MMAPD_CACERT")
    cert = cert or os.environ.get("MMAPD_CERT")
    key = key or os.environ.get("MMAPD_KEY") or None

    saved = _saved_context(context)
    # A context's credentials go only to its own endpoints.
    own = saved.get("endpoints", [])
    if not set(node_urls(endpoints, has_tls=bool(saved.get("ca")), saved=own)) <= set(own):
        if context:
            raise ConfigError(f"`endpoints` or MMAPD_ENDPOINTS names a node outside of context {context!r}")
        saved, own = {}, []
    command = os.environ.get("MMAPD_TOKEN_COMMAND")
    has_own = bool(token or token_file or cert or (command or "").strip())
    if not cert and not key:
        cert, key = saved.get("cert"), saved.get("key")
        if command is None:
            command = saved.get("token_command")
        if not token_file and not command:
            token = token or saved.get("token")
    check_variables(
        has_cluster=bool(node_urls(endpoints) or context),
        uses_saved_credential=not has_own and bool(token or cert or (command or "").strip()),
    )
    if command and command.strip() and not token and not token_file:
        token = TokenCommand(command)
    has_credential = bool(token or token_file or cert)
    expand = partial(node_urls, has_tls=bool(cacert or saved.get("ca")), has_credential=has_credential, saved=own)
    urls = expand(endpoints) or expand(own or "127.0.0.1:3001")
    needs_tls = any(url.startswith("https:") for url in urls)
    return urls, token, token_file, tls_from(cacert, saved.get("ca", ""), cert, key) if needs_tls else None
