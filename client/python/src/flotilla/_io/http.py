"""What both drivers know about httpx: how to build a request, and what its errors mean."""

import re
import ssl
from time import monotonic
from typing import Any

import httpx

from .._core.errors import Miss
from .._core.steps import Answer, Send
from .settings import Settings
from .source import Source, SourceError

#: Larger values need `download`.
ANSWER_BYTES_MAX = 64 << 20
#: Ordinary requests that an asyncio client sends at a time, and connections that a client keeps.
CONNECTIONS = 32
_CONNECT_SECONDS = 3.0
#: The core gives up on a silent stream earlier.
_STREAM_SECONDS = 60.0

#: With TLS 1.3, the client hears only after its request that its certificate was refused.
_REFUSAL = re.compile(r"\[SSL: \w+_ALERT_\w*(CERTIFICATE|UNKNOWN_CA)")

NETWORK_ERRORS = (httpx.HTTPError, OSError)
CLOSED = Miss("closed", "the client is closed", retryable=False)
ENDED = Miss("unreachable", "the node has ended the stream")


def transport_options(settings: Settings) -> dict[str, Any]:
    # A limit here would make the renewal of a lock wait behind other calls.
    limits = httpx.Limits(max_connections=None, max_keepalive_connections=2 * CONNECTIONS)
    return {"verify": settings.tls, "limits": limits, "trust_env": False}


def request_of(step: Send, settings: Settings, *, is_async: bool) -> httpx.Request | Miss:
    headers = {"accept": "*/*; deprecated=no", "user-agent": "flotilla-python", **step.headers}
    content: Any = step.body
    if isinstance(source := step.body, Source):
        source.rewind()
        content = source.async_pieces() if is_async else source.pieces()
        if source.size is not None:
            headers["content-length"] = str(source.size)
    try:
        token = settings.token().strip()
    except Exception as error:
        return Miss("no_token", f"the token cannot be read: {error}", retryable=False)
    if not all("!" <= each <= "~" for each in token):
        return Miss("no_token", "the token has characters that no token has", retryable=False)
    if token:
        headers["authorization"] = f"Bearer {token}"
    if step.stream:
        headers["connection"] = "close"  # The driver may shut this socket down at any time.
    silence = max(0.01, min(step.silence, step.deadline - monotonic()))
    timeout = httpx.Timeout(silence, connect=min(silence, _CONNECT_SECONDS)).as_dict()
    return httpx.Request(
        step.method, step.url, headers=headers, content=content, extensions={"timeout": timeout}
    )


def is_stream(step: Send, request: httpx.Request, response: httpx.Response) -> bool:
    """Returns whether the body is left to `Read`, and then lifts the short limit of the head."""
    if not (step.stream and response.is_success):
        return False
    request.extensions["timeout"]["read"] = _STREAM_SECONDS
    return True


def excess(step: Send, response: httpx.Response, received: int) -> Miss | None:
    """Checks the size and the duration of an answer that is collected in memory."""
    if max(received, int(response.headers.get("content-length", 0))) > ANSWER_BYTES_MAX:
        message = "the answer is larger than 64 MiB: use download"
        return Miss("value_too_large", message, unknown=True, retryable=False)
    if monotonic() > step.deadline:
        return Miss("timeout", f"{_node(step)} has not completed its answer in time", unknown=True)
    return None


def answer_of(response: httpx.Response, pieces: list[bytes]) -> Answer:
    return Answer(response.status_code, dict(response.headers), b"".join(pieces))


def miss_of(step: Send, error: Exception) -> Miss:
    node = _node(step)
    unknown = not isinstance(error, httpx.ConnectError | httpx.ConnectTimeout)
    if _REFUSAL.match(str(error)):
        return Miss("tls", f"TLS with {node} has failed: {error}")
    if isinstance(error, httpx.TimeoutException):
        return Miss("timeout", f"{node} has not answered in time", unknown)
    cause: BaseException | None = error
    while cause is not None and not unknown:
        if isinstance(cause, ssl.SSLError) and cause.errno == ssl.SSL_ERROR_SSL:
            return Miss("tls", f"TLS with {node} has failed: {cause}")
        cause = cause.__cause__ or cause.__context__
    is_reset = isinstance(error, httpx.ReadError | httpx.WriteError) and not step.stream
    is_plain = node.startswith("http:") and (is_reset or "without sending a response" in str(error))
    hint = "; if it uses TLS, give `ca` or an address with https://" if is_plain else ""
    return Miss("unreachable", f"{node} cannot be reached: {error!r}{hint}", unknown)


def source_miss(error: SourceError) -> Miss:
    cause = error.args[0]  # httpcore removes `__cause__`.
    message = f"the source of the upload has failed: {cause!r}"
    return Miss("source_failed", message, retryable=False, cause=cause)


def _node(step: Send) -> str:
    return step.url.partition("/v1/")[0]
