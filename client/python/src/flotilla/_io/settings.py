"""Finds addresses, the token and TLS files where the command `flotilla` finds them."""

import contextlib
import json
import os
import re
import socket
import ssl
import warnings
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeAlias, TypedDict

import httpx

from .._core.runtime import monotonic
from .._core.values import Duration
from .variables import refuse_misspelled, value_of

_MEMBERS = ("endpoints", "token", "ca", "cert", "key")
#: The command also takes a byte order mark for a blank.
_BLANKS = " \t\n\v\f\r\xa0\ufeff"
#: The TypeScript client has the same pattern. The group is the port.
_URL = re.compile(r"""https?://(?:\[[^\]]+\]|[^\s"'/:@\[\]]+)(?::([0-9]+))?(?:/.*)?""", re.I)
#: The TypeScript client has this pattern, too.
_LOOPBACK = re.compile(r"(localhost|127(\.[0-9]+){3}|\[::1\])(:[0-9]+)?(/|$)", re.I)
_PORT_MAX = 65_535
#: Seconds for which a token file may be missing or empty while a program replaces it.
_GAP_MAX = 10.0
_UNITS_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
Endpoints: TypeAlias = str | Iterable[str] | None


class Options(TypedDict, total=False):
    """The keyword arguments of both clients."""

    #: A token, `@file`, or a function. The file and the function are asked for each request.
    token: str | Callable[[], str] | None
    #: PEM files: the authority, and the client's own certificate with its private key.
    ca: str | os.PathLike[str] | None
    cert: str | os.PathLike[str] | None
    key: str | os.PathLike[str] | None
    #: The name of a cluster that `flotilla context` has saved.
    context: str | None
    #: The time limit of a call, including its retries. The default is `FLOTILLA_TIMEOUT` or 10 s.
    timeout: Duration


@dataclass(frozen=True)
class Settings:
    urls: list[str]
    token: Callable[[], str] = field(repr=False)
    tls: ssl.SSLContext
    timeout: Duration

    @property
    def has_fixed_token(self) -> bool:
        return isinstance(self.token, _FixedToken)


def resolve(endpoints: Endpoints, options: Options) -> Settings:
    """Arguments take precedence over the environment, and that over the saved context."""
    if unknown := options.keys() - Options.__annotations__.keys():
        raise TypeError(f"unknown arguments: {', '.join(sorted(unknown))}")
    arguments = {"endpoints": endpoints, **options}
    refuse_misspelled([name for name, value in arguments.items() if value is not None])
    given = {
        name: text for name in _MEMBERS if (text := os.environ.get(f"FLOTILLA_{name.upper()}"))
    }
    if endpoints is not None:
        given["endpoints"] = endpoints if isinstance(endpoints, str) else ",".join(endpoints)
    files = {"ca": options.get("ca"), "cert": options.get("cert"), "key": options.get("key")}
    given |= {name: os.fspath(path) for name, path in files.items() if path}
    chosen = options.get("context") or os.environ.get("FLOTILLA_CONTEXT")
    found = _saved(chosen, given.get("endpoints")) | given
    source = options.get("token") or found.get("token", "")
    listed = found["endpoints"] if "endpoints" in found else _local()
    addresses = _addresses(listed, "ca" in found, bool(source))
    urls = list(dict.fromkeys(map(_url, addresses)))
    if not urls:
        raise ValueError("a client needs the address of at least one node")
    has_tls = any(url.startswith("https:") for url in urls)
    if any(files.values()) and any(url.startswith("http:") for url in urls):
        raise ValueError("ca, cert and key need addresses with https://")
    if any(files.values()) and ("cert" in found) != ("key" in found):
        raise ValueError("cert and key work only together")
    # Loading the authorities of the system is slow, and useless without TLS.
    tls = _tls(found) if has_tls else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    timeout = options["timeout"] if "timeout" in options else _timeout()
    return Settings(urls, _token(source), tls, timeout)


def _saved(chosen: str | None, endpoints: str | None) -> dict[str, str]:
    current, contexts = _contexts()
    name = chosen or current
    if name is None:
        return {}
    if chosen or endpoints is None:
        if name not in contexts:
            raise ValueError(f"there is no context {name} in {_contexts_path()}")
        return contexts[name]
    # The token of the context in use belongs to its cluster. Other addresses must not get it.
    saved = contexts.get(name, {})
    own, asked = (
        set(map(_plain_url, _addresses(each, "ca" in saved, "token" in saved)))
        for each in (saved.get("endpoints", ""), endpoints)
    )
    return saved if asked <= own else {}


def _contexts_path() -> str:
    folder = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return os.environ.get("FLOTILLA_CONTEXTS") or os.path.join(folder, "flotilla", "contexts.json")


def _contexts() -> tuple[str | None, dict[str, dict[str, str]]]:
    """Returns the name of the context in use, and all contexts. Refuses a mistake in any."""
    path = _contexts_path()
    text = _read(path) if os.path.exists(path) else ""
    try:
        # An object becomes a tuple of pairs, which keeps a member that is given twice.
        parsed = json.loads(text, object_pairs_hook=tuple) if text.strip(_BLANKS) else ()
        file = _object(parsed, ("current", "contexts"))
        saved = _object(file.pop("contexts", ()), None)
        contexts = {name: _texts(_object(each, _MEMBERS)) for name, each in saved.items()}
        return _texts(file).get("current"), contexts
    except ValueError as error:
        raise ValueError(f"{path} is not a file of contexts: {error}") from None


def _object(pairs: object, names: tuple[str, ...] | None) -> dict[str, object]:
    if not isinstance(pairs, tuple):
        raise ValueError("expected a JSON object")
    members: dict[str, object] = {}
    for name, value in pairs:
        if name in members:
            raise ValueError(f'"{name}" is given twice')
        if names is not None and name not in names:
            raise ValueError(f'unknown member "{name}"; use {", ".join(names)}')
        members[name] = value
    return members


def _texts(members: dict[str, object]) -> dict[str, str]:
    for name, value in members.items():
        if not isinstance(value, str | None):
            raise ValueError(f'expected text in double quotes for "{name}"')
    # If these two counted as not set, the client would write to a node on this machine.
    kept = ("endpoints", "current")
    texts = {name: value for name, value in members.items() if isinstance(value, str)}
    return {name: text for name, text in texts.items() if text or name in kept}


def _addresses(endpoints: str, has_ca: bool, has_token: bool) -> list[str]:
    """Adds missing schemes. A token leaves this machine without TLS only after `http://`."""

    def scheme_of(address: str) -> str:
        return "https" if has_ca or (has_token and not _LOOPBACK.match(address)) else "http"

    addresses = filter(None, (each.strip(_BLANKS) for each in endpoints.split(",")))
    return [each if "://" in each else f"{scheme_of(each)}://{each}" for each in addresses]


def _url(address: str) -> str:
    if "@" in address:
        raise ValueError("the address of a node cannot contain a user or a password: give `token`")
    if set(address) & set("?#"):
        raise ValueError("the address of a node cannot contain ? or #")
    match = _URL.fullmatch(address)
    if match and int(match[1] or 0) <= _PORT_MAX:
        with contextlib.suppress(httpx.InvalidURL):
            return str(httpx.URL(address)).rstrip("/")
    form = "[https://]host:port[/path]"
    raise ValueError(f"{address!r} is not the address of a node, which has the form {form}")


def _plain_url(address: str) -> str:
    with contextlib.suppress(ValueError):
        address = _url(address)
    return re.sub(r"//localhost(?=[:/]|$)", "//127.0.0.1", address.lower())


def _local() -> str:
    """Returns the default port of this machine if it is open, or else one of `flotilla dev`."""
    if _contexts_path().startswith("~") and os.path.expanduser("~") != "~":
        raise ValueError(f"{_contexts_path()} begins with ~, which only a shell replaces")
    usual = value_of("FLOTILLA_HTTP_PORT").strip(_BLANKS) or "8080"
    if not re.fullmatch("[0-9]+", usual) or int(usual) > _PORT_MAX:
        raise ValueError(f"FLOTILLA_HTTP_PORT must be the number of a port, not {usual}")
    for port in (int(usual), 8081, 8082, 8083):
        try:
            socket.create_connection(("localhost", port), 0.3).close()
        except OSError:
            continue
        return f"localhost:{port}"
    return f"localhost:{usual}"


def _timeout() -> float:
    text = os.environ.get("FLOTILLA_TIMEOUT") or "10s"
    part = r"([0-9]+(?:\.[0-9]+)?)(ms|s|m|h|d)"
    ms = sum(float(count) * _UNITS_MS[unit] for count, unit in re.findall(part, text))
    if re.fullmatch(f"({part}){{1,5}}", text) and ms > 0:
        return ms / 1000
    message = f"FLOTILLA_TIMEOUT is ignored: {text!r} is not a duration above 0, such as 30s"
    warnings.warn(message, stacklevel=4)
    return 10.0


def _tls(found: dict[str, str]) -> ssl.SSLContext:
    try:
        tls = ssl.create_default_context(cafile=found.get("ca"))
        if "ca" in found:
            # Its certificates are trusted even if they are not roots.
            tls.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        # Python 3.13 would refuse a root without `keyUsage`, which openssl creates by default.
        tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if "cert" in found and "key" in found:
            # Without this function, OpenSSL would ask for a password on the terminal.
            tls.load_cert_chain(found["cert"], found["key"], password=_refuse_password)
        else:
            # One of the two has no effect, but the command does not ignore a wrong name either.
            for name in found.keys() & {"cert", "key"}:
                os.stat(found[name])
    except (OSError, ValueError) as error:
        names = ", ".join(found[name] for name in ("ca", "cert", "key") if name in found)
        raise ValueError(f"the TLS files {names} cannot be used: {error}") from error
    return tls


def _refuse_password() -> str:
    raise ValueError("the key has a password; write a copy without one: openssl pkey -in FILE")


def _token(token: str | Callable[[], str]) -> Callable[[], str]:
    if callable(token):
        return token
    if not token.startswith("@"):
        return _FixedToken(token.strip(_BLANKS))
    path = str(Path(token[1:]).absolute())
    first = _read(path).strip(_BLANKS)
    # A pipe can be read only once.
    return _TokenFile(path, first).read if os.path.isfile(path) else _FixedToken(first)


class _FixedToken:
    def __init__(self, token: str):
        self._token = token

    def __call__(self) -> str:
        return self._token


class _TokenFile:
    """Keeps the last token while the file is missing or empty for a moment."""

    def __init__(self, path: str, token: str):
        self._path = path
        self._token = token
        self._gap_end: float | None = None

    def read(self) -> str:
        try:
            found = _read(self._path).strip(_BLANKS)
        except FileNotFoundError:
            if not self._is_short_gap():
                raise
            return self._token
        if found or not self._is_short_gap():
            self._token = found
            self._gap_end = None
        return self._token

    def _is_short_gap(self) -> bool:
        end = self._gap_end = self._gap_end or monotonic() + _GAP_MAX
        return bool(self._token) and monotonic() < end


def _read(path: str) -> str:
    """Reads UTF-8, or UTF-16 with a byte order mark."""
    data = Path(path).read_bytes()
    try:
        return data.decode("utf-16" if data[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig")
    except UnicodeDecodeError as error:
        raise ValueError(f"{path}: {error.reason}. Save it as text in UTF-8") from None
