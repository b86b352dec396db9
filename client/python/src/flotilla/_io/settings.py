"""Finds addresses, the token and TLS files where the command `flotilla` finds them."""

import json
import os
import socket
import ssl
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeAlias, TypedDict

import httpx

from .._core.values import Duration

_MEMBERS = ("endpoints", "token", "ca", "cert", "key")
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
    #: The time limit of a call, including its retries. The default is 10 seconds.
    timeout: Duration


@dataclass(frozen=True)
class Settings:
    urls: list[str]
    token: Callable[[], str] = field(repr=False)
    tls: ssl.SSLContext


def resolve(endpoints: Endpoints, options: Options) -> Settings:
    """Arguments take precedence over the environment, and that over the saved context."""
    if unknown := options.keys() - Options.__annotations__.keys():
        raise TypeError(f"unknown arguments: {', '.join(sorted(unknown))}")
    given = {
        name: text for name in _MEMBERS if (text := os.environ.get(f"FLOTILLA_{name.upper()}"))
    }
    if endpoints is not None:
        given["endpoints"] = endpoints if isinstance(endpoints, str) else ",".join(endpoints)
    files = {"ca": options.get("ca"), "cert": options.get("cert"), "key": options.get("key")}
    given |= {name: os.fspath(path) for name, path in files.items() if path}
    chosen = options.get("context") or os.environ.get("FLOTILLA_CONTEXT")
    found = _saved(chosen, given.get("endpoints")) | given
    urls = _urls(found["endpoints"] if "endpoints" in found else _local(), "ca" in found)
    if not urls:
        raise ValueError("a client needs the address of at least one node")
    has_tls = any(url.startswith("https:") for url in urls)
    if any(files.values()) and not has_tls:
        raise ValueError("ca, cert and key need addresses with https://")
    if has_tls and ("cert" in found) != ("key" in found):
        raise ValueError("cert and key work only together")
    # Loading the authorities of the system is slow, and useless without TLS.
    tls = _tls(found) if has_tls else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    return Settings(urls, _token(options.get("token") or found.get("token", "")), tls)


def _saved(chosen: str | None, endpoints: str | None) -> dict[str, str]:
    folder = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    path = Path(os.environ.get("FLOTILLA_CONTEXTS") or Path(folder, "flotilla", "contexts.json"))
    try:
        text = path.read_text("utf-8-sig").strip() if os.path.exists(path) else ""
        file = json.loads(text or "{}")
        name = chosen or file.get("current")
        context = file.get("contexts", {}).get(name)
        saved = {each: context[each] for each in _MEMBERS if context and context.get(each)}
    except (ValueError, AttributeError) as error:
        raise ValueError(f"{path} is not a file of contexts: {error}") from None
    if context is None and name and (chosen or endpoints is None):
        raise ValueError(f"there is no context {name} in {path}")
    if chosen or endpoints is None:
        return saved
    # The token of the context in use belongs to its cluster. Other addresses must not get it.
    own, asked = (
        {url.replace("//localhost:", "//127.0.0.1:") for url in _urls(each, "ca" in saved)}
        for each in (saved.get("endpoints", ""), endpoints)
    )
    return saved if asked <= own else {}


def _urls(endpoints: str, has_ca: bool) -> list[str]:
    urls = []
    for address in filter(None, map(str.strip, endpoints.split(","))):
        text = address if "://" in address else f"{'https' if has_ca else 'http'}://{address}"
        try:
            url = httpx.URL(text)
        except httpx.InvalidURL as error:
            raise ValueError(f"{address!r} is not the address of a node: {error}") from None
        if url.scheme not in ("http", "https") or not url.host or set(text) & set("?#@"):
            raise ValueError("the address of a node has the form [https://]host:port[/path]")
        urls.append(str(url).rstrip("/"))
    return list(dict.fromkeys(urls))


def _local() -> str:
    """Returns the default port of this machine if it is open, or else one of `flotilla dev`."""
    usual = int(os.environ.get("FLOTILLA_HTTP_PORT") or 8080)
    for port in (usual, 8081, 8082, 8083):
        try:
            socket.create_connection(("localhost", port), 0.3).close()
        except OSError:
            continue
        return f"localhost:{port}"
    return f"localhost:{usual}"


def _tls(found: dict[str, str]) -> ssl.SSLContext:
    try:
        tls = ssl.create_default_context(cafile=found.get("ca"))
        if "cert" in found:
            # Without a password, OpenSSL would ask for one on the terminal.
            tls.load_cert_chain(found["cert"], found["key"], password="")
    except OSError as error:
        names = ", ".join(found[name] for name in ("ca", "cert", "key") if name in found)
        raise ValueError(f"the TLS files {names} cannot be used: {error}") from error
    return tls


def _token(token: str | Callable[[], str]) -> Callable[[], str]:
    if callable(token):
        return token
    if not token.startswith("@"):
        return lambda: token
    path = Path(token[1:]).absolute()
    first = path.read_text("utf-8-sig")
    # A pipe can be read only once.
    return (lambda: path.read_text("utf-8-sig")) if path.is_file() else (lambda: first)
