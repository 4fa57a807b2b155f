"""Tokens and certificates, which are read again when their files change."""

import math
import os
import re
import ssl
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Generic, TypeAlias, TypeVar

from ._clock import now
from ._errors import ConfigError, log

T = TypeVar("T")
File: TypeAlias = str | os.PathLike[str]
Token: TypeAlias = str | Callable[[], str | Awaitable[str]]

_CHECK_INTERVAL = 1.0


class Reloaded(Generic[T]):
    """A value that is loaded from files. While they are missing or invalid, it keeps its previous contents."""

    def __init__(self, load: Callable[[], T], *paths: Path | None) -> None:
        self._load = load
        # A pipe can be read only once.
        self._paths = [path for path in paths if path and os.path.isfile(path)]
        self._contents = self._read()
        self._value = load()
        self._checked = now()

    def get(self, *, check_now: bool = False) -> T:
        if check_now or now() - self._checked >= _CHECK_INTERVAL:
            self._checked = now()
            contents = self._read()
            if contents != self._contents:
                try:
                    self._value = self._load()
                except ConfigError as error:
                    log.warning("keeping the previous credentials: %s", error)
                self._contents = contents
        return self._value

    def _read(self) -> list[bytes]:
        try:
            return [path.read_bytes() for path in self._paths]
        except OSError:
            return []


class Grace:
    """How long a watch or a lock's waiter retries, in case its rejected token is about to be replaced."""

    PAUSE = 0.25

    def __init__(self, token: Token | Reloaded[str], seconds: float) -> None:
        self._seconds = 0 if isinstance(token, str) else seconds
        self._end = math.inf

    def covers_rejection(self) -> bool:
        """Whether to retry. The time counts from the first rejection."""
        self._end = min(self._end, now() + self._seconds)
        return now() < self._end

    def reset(self) -> None:
        """A node has accepted the token."""
        self._end = math.inf


def checked_token(token: object) -> str:
    if not isinstance(token, str):
        raise ConfigError(f"a token must be str, not {type(token).__name__}")
    if not re.fullmatch(r"[!-~]*", token.strip()):
        raise ConfigError("the token contains spaces or characters that are not ASCII")
    return token.strip()


def token_from(file: File) -> Reloaded[str]:
    path = Path(file).absolute()

    def load() -> str:
        try:
            token = checked_token(path.read_text("utf-8-sig", "replace"))
        except (OSError, ConfigError) as error:
            raise ConfigError(f"cannot load the token file {path}: {error}") from error
        if not token:
            raise ConfigError(f"the token file {path} is empty")
        return token

    return Reloaded(load, path)


def tls_from(cacert: File | None, saved_ca: str, cert: File | None, key: File | None) -> Reloaded[ssl.SSLContext]:
    cacert, cert, key = paths = [Path(file).absolute() if file else None for file in (cacert, cert, key)]
    return Reloaded(lambda: _tls(cacert, saved_ca, cert, key), *paths)


def _no_passphrase() -> str:
    raise ConfigError("the private key is encrypted; decrypt it with `openssl pkey`")


def _tls(cacert: File | None, saved_ca: str, cert: File | None, key: File | None) -> ssl.SSLContext:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        pem = Path(cacert).read_text("ascii", "ignore") if cacert else saved_ca
        if cacert or pem:
            tls.load_verify_locations(cadata=pem)
        else:
            tls.load_default_certs()
    except (OSError, ValueError) as error:
        raise ConfigError(f"cannot load a PEM CA certificate from {cacert or 'the context'}: {error}") from error
    if key and not cert:
        raise ConfigError("a private key needs a client certificate; set `cert` or MMAPD_CERT")
    try:
        if cert:
            tls.load_cert_chain(cert, key, _no_passphrase)
    except OSError as error:
        raise ConfigError(f"cannot load the client certificate {cert} with the key {key}: {error}") from error
    return tls
