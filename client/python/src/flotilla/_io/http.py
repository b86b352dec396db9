"""The head of a request and of an answer, and the meaning of errors of the network."""

import re
import ssl
from urllib.parse import SplitResult

import h11
import httpx

from .._core.errors import Failure
from .._core.steps import Answer, Send
from .settings import Settings
from .source import Source, SourceError
from .waits import pass_signal

#: Larger values need `download`.
ANSWER_BYTES_MAX = 64 << 20

#: With TLS 1.3, the client hears only after its request that its certificate was refused.
_REFUSAL = re.compile(r"\[SSL: \w+_ALERT_\w*(CERTIFICATE|UNKNOWN_CA)")

CLOSED = Failure("closed", "the client is closed", retryable=False)
ABANDONED = Failure("closed", "the client is closed", unknown=True, retryable=False)
ENDED = Failure("unreachable", "the node has ended the stream")


def head_of(step: Send, url: SplitResult, settings: Settings) -> h11.Request | Failure:
    headers = {"host": url.netloc, "accept": "*/*; deprecated=no", "user-agent": "flotilla-python"}
    headers |= step.headers
    if isinstance(source := step.body, Source):
        source.rewind()
        if source.size is None:
            headers["transfer-encoding"] = "chunked"
        else:
            headers["content-length"] = str(source.size)
    elif step.body or step.method in ("POST", "PUT"):
        headers["content-length"] = str(len(step.body) if isinstance(step.body, bytes) else 0)
    token = token_of(settings) if step.token is None else step.token
    if isinstance(token, Failure):
        return token
    if token:
        headers["authorization"] = f"Bearer {token}"
    if step.stream:
        headers["connection"] = "close"
    target = f"{url.path}?{url.query}" if url.query else url.path
    return h11.Request(method=step.method, target=target, headers=list(headers.items()))


def token_of(settings: Settings) -> str | Failure:
    try:
        token = settings.token().strip()
    except Exception as error:
        pass_signal(error)
        return Failure("no_token", f"the token cannot be read: {error}", retryable=False)
    if not all("!" <= each <= "~" for each in token):
        return Failure("no_token", "the token has characters that no token has", retryable=False)
    return token


def is_stale(head: h11.Request, settings: Settings) -> bool:
    """Returns whether the client has another token than the one of this request."""
    sent = dict(head.headers).get(b"authorization", b"").decode().removeprefix("Bearer ")
    try:
        return settings.token().strip() != sent
    except Exception as error:
        pass_signal(error)
        return False


def answer_of(response: h11.Response) -> Answer:
    """Returns the answer without its body."""
    headers = {name.decode(): value.decode("latin-1") for name, value in response.headers}
    return Answer(response.status_code, headers, b"")


def excess(answer: Answer, received: int) -> Failure | None:
    """Checks the size of an answer that is collected in memory."""
    if max(received, int(answer.headers.get("content-length", 0))) > ANSWER_BYTES_MAX:
        message = "the answer is larger than 64 MiB: use download"
        return Failure("value_too_large", message, unknown=True, retryable=False)
    return None


def failure_of(step: Send, error: Exception) -> Failure:
    node = _node(step)
    unknown = not isinstance(error, httpx.ConnectError | httpx.ConnectTimeout)
    if _REFUSAL.match(str(error)):
        return Failure("tls", f"TLS with {node} has failed: {error}")
    if isinstance(error, httpx.TimeoutException):
        return Failure("timeout", f"{node} has not answered in time", unknown)
    cause: BaseException | None = error
    while cause is not None and not unknown:
        if isinstance(cause, ssl.SSLError) and cause.errno == ssl.SSL_ERROR_SSL:
            is_plain = re.search("WRONG_VERSION|RECORD_LAYER|LENGTH_TOO_LONG", str(cause))
            hint = "; if it has no TLS, write its address with http://" if is_plain else ""
            return Failure("tls", f"TLS with {node} has failed: {cause}{hint}")
        cause = cause.__cause__ or cause.__context__
    is_reset = isinstance(error, httpx.ReadError | httpx.WriteError) and not step.stream
    needs_tls = node.startswith("http:") and (
        is_reset or "without sending a response" in str(error)
    )
    hint = "; if it uses TLS, give `ca` or an address with https://" if needs_tls else ""
    return Failure("unreachable", f"{node} cannot be reached: {error!r}{hint}", unknown)


def source_failure(error: SourceError) -> Failure:
    cause = error.args[0]
    message = f"the source of the upload has failed: {cause!r}"
    return Failure("source_failed", message, retryable=False, cause=cause)


def _node(step: Send) -> str:
    return step.url.partition("/v1/")[0]
