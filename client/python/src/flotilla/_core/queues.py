"""The numbers and states of a queue's jobs."""

import unicodedata
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Literal

from .calls import Cluster, Request, call
from .errors import FlotillaError, NotDoneError, OutcomeUnknownError
from .steps import Emit, Flow, Plan
from .values import Document, Duration, Key, key64, key_of, key_text

#: A queue is not idle while a job that has failed returns within this time.
_RETRY_SOON_MS = 60_000


@dataclass(frozen=True)
class QueueCounts:
    """The numbers of the jobs in a queue."""

    waiting: int
    delayed: int
    taken: int


@dataclass(frozen=True)
class JobInfo:
    """A job or a dead letter, without its value."""

    key: str
    state: Literal["waiting", "delayed", "taken"]
    #: The number of attempts that have failed.
    attempts: int
    last_error: str | None
    #: The time until a delayed job is due.
    delay: timedelta | None


def check_queue(prefix: Key) -> None:
    """Raises if a prefix also covers longer names, as `mail` covers `mailbox/ada`."""
    name = key_text(prefix)
    if not name or unicodedata.category(name[-1])[0] in "LNM":
        raise ValueError(
            f"the queue {name!r} would include keys such as '{name}box/1': end it with a "
            f"separator, as in '{name}/', and move its old jobs there with requeue"
        )


def _page(
    cluster: Cluster, query: Document, before: Document, timeout: Duration | None
) -> Plan[Document]:
    query = {**query, "cursor": before.get("next_cursor")}
    request = Request("GET", "/v1/queues", query, members=("more",))
    return (yield from call(cluster, request, timeout)).json()


def queue(cluster: Cluster, prefix: Key, *, timeout: Duration | None = None) -> Plan[QueueCounts]:
    """Counts the jobs of a queue that are waiting, delayed and taken."""
    check_queue(prefix)
    counts = {"waiting": 0, "delayed": 0, "taken": 0}
    page: Document = {"more": True}
    while page["more"]:
        page = yield from _page(cluster, {"key64": key64(prefix)}, page, timeout)
        counts = {state: count + page[state] for state, count in counts.items()}
    return QueueCounts(**counts)


def jobs(cluster: Cluster, prefix: Key, *, timeout: Duration | None = None) -> Flow[JobInfo]:
    """Lists the jobs or dead letters with a prefix: their states, attempts and last errors."""
    page: Document = {"more": True}
    while page["more"]:
        page = yield from _page(cluster, {"key64": key64(prefix), "jobs": "true"}, page, timeout)
        for item in page["items"]:
            delay = timedelta(milliseconds=item["delay_ms"]) if "delay_ms" in item else None
            state = item["state"]
            attempts = item["attempts"]
            error = item.get("last_error")
            yield Emit(JobInfo(key_of(item), state, attempts, error, delay))


def requeue(
    cluster: Cluster,
    source: str,
    target: str,
    *,
    key: str | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Plan[int]:
    """Moves dead letters or other jobs to a queue, with fresh attempts. Returns their number.

    With `key`, which begins with `source`, only that job moves. If `source` has no final
    separator, only `key` moves, or the jobs that `enqueue` has added there.
    """
    check_queue(target)
    body = {"from": source, "to": target}
    if key is not None:
        body["key"] = key
    # All pages have one key, so that the whole call can be repeated with it.
    request = Request("POST", "/v1/requeue", members=("moved",)).once(idempotency_key)
    count = 0
    has_more = True
    try:
        while has_more:
            answer = (yield from call(cluster, replace(request, body=body), timeout)).json()
            count = count + answer["moved"]
            has_more = answer["more"]
            body = {**body, "cursor": answer.get("next_cursor", "")}
    except NotDoneError as error:
        if count > 0:
            message = f"{count} jobs were moved, and others remain: {error}"
            unknown = OutcomeUnknownError(message, error.code, error.problem)
            unknown.idempotency_key = request.idempotency_key
            raise unknown from error
        raise
    return count


def is_idle(cluster: Cluster, prefix: Key) -> Plan[bool]:
    """Returns whether no job is waiting, taken, or about to return after a failure."""
    page: Document = {"more": True}
    while page["more"]:
        page = yield from _page(cluster, {"key64": key64(prefix), "jobs": "true"}, page, None)
        for item in page["items"]:
            is_retry = item["attempts"] > 0 and item.get("delay_ms", 0) <= _RETRY_SOON_MS
            if item["state"] != "delayed" or is_retry:
                return False
    return True


def may_have(cluster: Cluster, name: str) -> Plan[bool]:
    """Returns whether a job exists, or no node can tell."""
    try:
        page = yield from _page(cluster, {"key64": key64(name), "jobs": "true", "limit": 1}, {}, 2)
    except FlotillaError:
        return True
    return any(key_of(item) == name for item in page["items"])
