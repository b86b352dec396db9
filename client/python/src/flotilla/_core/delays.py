"""The start of a job, and how it is kept when the job is read and written back."""

import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import TypeVar

from .calls import Cluster, Request, call
from .errors import NotDoneError
from .runtime import monotonic
from .steps import Plan
from .values import Document, Duration, Key, key64, key_bytes, key_of, write_headers

T = TypeVar("T")

#: Time after which a client asks again for a delay of "keep", which its cluster has refused.
_ASK_AGAIN_SECONDS = 60
_DELAY_MS_MAX = 366 * 86_400_000
_JOB_NAME = re.compile(rb"\d{15}-\d{6}-[\w-]+\Z")


def time_text(at: datetime | None) -> str | None:
    if at is None:
        return None
    if not isinstance(at, datetime):
        raise TypeError(f"at is a datetime, not {type(at).__name__}")
    if at.utcoffset() is None:
        raise ValueError("at needs a time zone; astimezone() adds the local one")
    return at.astimezone(UTC).isoformat()


def keeping_delays(
    cluster: Cluster,
    keys: Sequence[Key],
    send: Callable[[Sequence[Document]], Plan[T]],
    timeout: Duration | None,
    may_repeat: bool = True,
) -> Plan[T]:
    """Sends puts that hold only if their keys are unchanged. `send` gets members for each key.

    Below feature level 7, a delay is read, and written again with its remaining time. That needs a
    list, so it is only for keys that `enqueue` has named.
    """
    if not any(map(_is_enqueued, keys)):
        return (yield from send([{}] * len(keys)))
    asks = monotonic() - cluster.keep_refused >= _ASK_AGAIN_SECONDS
    if asks:
        keeping = [{"delay": "keep"}] * len(keys)
        try:
            if may_repeat:
                return (yield from send(keeping))
            yield from _try_keeping(cluster, keys[0], timeout)
        except NotDoneError as error:
            if error.code not in ("bad_request", "unknown_parameter"):
                raise
        else:
            return (yield from send(keeping))
    members = []
    for key in keys:
        members.append((yield from _copied_delay(cluster, key, timeout)))
    result = yield from send(members)
    if asks:
        cluster.keep_refused = monotonic()
    return result


def put_keeping_delay(
    cluster: Cluster, key: Key, request: Request, timeout: Duration | None
) -> Plan[Document]:
    """Sends a put, and returns its answer. If it requires a revision, a delay goes on."""

    def send(members: Sequence[Document]) -> Plan[Document]:
        query = {**request.query, **(members[0] if members else {})}
        return (yield from call(cluster, replace(request, query=query), timeout)).json()

    names_start = any(request.query.get(name) is not None for name in ("delay", "at"))
    keys = [key] if "if-match" in request.headers and not names_start else []
    may_repeat = isinstance(request.body, bytes)
    return (yield from keeping_delays(cluster, keys, send, timeout, may_repeat))


def _is_enqueued(key: Key) -> bool:
    return _JOB_NAME.search(key_bytes(key)[-64:]) is not None


def _try_keeping(cluster: Cluster, key: Key, timeout: Duration | None) -> Plan[None]:
    """Sends a put that cannot succeed. Raises if the cluster refuses its delay."""
    query = {"key64": key64(key), "delay": "keep"}
    request = Request("PUT", "/v1/kv", query, write_headers(2**53 - 1, None), b"")
    try:
        yield from call(cluster, request, timeout)
    except NotDoneError as error:
        if error.code != "precondition_failed":
            raise


def _copied_delay(cluster: Cluster, key: Key, timeout: Duration | None) -> Plan[Document]:
    if not _is_enqueued(key):
        return {}
    request = Request("GET", "/v1/kv", {"prefix": key_bytes(key), "limit": 1, "keys_only": "true"})
    try:
        items = (yield from call(cluster, request, timeout)).json()["items"]
    except NotDoneError as error:
        # A user who may not read the key does not write back what it has read.
        if error.code == "forbidden":
            return {}
        raise
    is_found = items and key_bytes(key_of(items[0])) == key_bytes(key)
    state = items[0].get("job_state", {}) if is_found else {}
    # Unlike a copy of the state, a delay is refused if the key would expire first.
    return {"delay": f"{min(state['delay_ms'], _DELAY_MS_MAX)}ms"} if "delay_ms" in state else {}
