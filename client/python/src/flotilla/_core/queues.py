"""The numbers and states of a queue's jobs, and the rules of a worker."""

import logging
import math
from dataclasses import dataclass
from datetime import timedelta
from typing import Literal

from .calls import Cluster, Request, call
from .claims import Claim, Policy, lacks_separator
from .errors import FlotillaError, LockLostError, NotDoneError, OutcomeUnknownError
from .steps import Emit, Flow, Plan
from .values import Document, Duration, Key, key64, key_of, key_text

_CONCURRENCY_MAX = 1000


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


def _page(
    cluster: Cluster, query: Document, before: Document, timeout: Duration | None
) -> Plan[Document]:
    request = Request("GET", "/v1/queues", {**query, "cursor": before.get("next_cursor")})
    return (yield from call(cluster, request, timeout)).json()


def queue(cluster: Cluster, prefix: Key, *, timeout: Duration | None = None) -> Plan[QueueCounts]:
    """Counts the jobs of a queue that are waiting, delayed and taken."""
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
            state, attempts, error = item["state"], item["attempts"], item.get("last_error")
            yield Emit(JobInfo(key_of(item), state, attempts, error, delay))


def requeue(
    cluster: Cluster,
    source: str,
    target: str,
    *,
    key: str | None = None,
    timeout: Duration | None = None,
) -> Plan[int]:
    """Moves dead letters or other jobs to a queue, with fresh attempts. Returns their number.

    With `key`, which begins with `source`, only that job moves.
    """
    body = {"from": source, "to": target}
    if key is not None:
        body["key"] = key
    count, has_more = 0, True
    try:
        while has_more:
            request = Request("POST", "/v1/requeue", body=body, changes=True)
            answer = (yield from call(cluster, request, timeout)).json()
            count, has_more = count + answer["moved"], answer["more"]
            body = {**body, "cursor": answer.get("next_cursor", "")}
    except NotDoneError as error:
        if count > 0:
            message = f"{count} jobs were moved, and others remain: {error}"
            raise OutcomeUnknownError(message, error.code, error.problem) from error
        raise
    return count


class Worker:
    """Decides which exceptions end `work`."""

    def __init__(self, prefix: Key, policy: Policy, concurrency: int | None):
        self.loops = 1 if concurrency is None else concurrency
        if not 1 <= self.loops <= _CONCURRENCY_MAX:
            raise ValueError(f"the concurrency must be from 1 to {_CONCURRENCY_MAX}")
        if concurrency is not None and lacks_separator(prefix):
            raise ValueError(f"end the prefix with a separator, as in '{key_text(prefix)}/'")
        self._retries = policy.retries
        #: Before a node has answered, a failed request may mean a wrong address.
        self.has_contact = False

    @property
    def wait(self) -> float:
        """The first take does not wait, so that even an empty queue proves the address."""
        return math.inf if self.has_contact else 0

    def survives(self, error: Exception, failed: Claim | None) -> bool:
        """`failed` is the job whose function has raised the error, if one has."""
        if failed is None:
            if not isinstance(error, FlotillaError):
                return False
            self.has_contact |= error.code in ("queue_empty", "rate_limited")
            is_outage = error.retryable and self.has_contact
            return is_outage or error.code in ("queue_empty", "lock_lost", "interrupted")
        if self._retries:
            text = "attempt %d of the job %r has failed"
            logging.getLogger("flotilla").error(text, failed.attempt, failed.name, exc_info=error)
        return self._retries or isinstance(error, LockLostError)
