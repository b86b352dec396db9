"""Chooses nodes, repeats requests, and knows what is certain after a failure."""

import hashlib
import json
import os
import re
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from email.utils import mktime_tz, parsedate_tz
from urllib.parse import quote

from .errors import Failure
from .latches import Latches
from .runtime import monotonic, rng, unique_name
from .session import Session
from .steps import Answer, Plan, Send, Sleep, T, Upload
from .values import Document, Duration, duration_text, key_bytes, seconds

#: Seconds of silence after which the next node is asked. They double with each round.
SILENCE_MIN = 3.0
_SILENCE_MAX = 10.0
# A node that gives up on a change after this time has not lost its leader, but has slow disks.
_SLOW_SECONDS = 2.25
_PAUSE_MAX = 0.5
_UPGRADE_SECONDS = 2.0
_SENDINGS_MAX = 3
# A wait that is refused after this time had a valid token, which has expired.
_ACCEPTED_SECONDS = 1.0

#: All attempts of a write with one idempotency key get these answers, so they settle earlier ones.
FINAL_CODES = ("not_found", "precondition_failed", "lock_lost", "not_a_number")
# These come from the shard. Another node would not do better.
_SHARD_CODES = ("no_leader", "key_locked", "key_moving")
#: A node works, but is at its limit. Watches and waits of others may keep it there for hours.
FULL_CODES = ("client_limit", "too_many_watchers", "overloaded")
_FULL_PAUSE_MIN = 1.0
_FULL_PAUSE_MAX = 8.0

#: The fixtures set this variable to another value in each test. Its child processes inherit it.
TEST_SCOPE = "FLOTILLA_TEST_SCOPE"
#: The nodes that `start_node` has started, and the running tests that use the fixtures.
temporary_urls: set[str] = set()
isolated_tests: list[object] = []

_forks: list[None] = []
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: _forks.append(None))


def this_process() -> tuple[int, int]:
    """Differs after a fork, even if a process id is used again or the fork skips Python's hooks."""
    return os.getpid(), len(_forks)


class Cluster:
    """The addresses of the nodes, and which of them is in use. Threads may share it."""

    def __init__(self, urls: Sequence[str], timeout: Duration, has_fixed_token: bool = False):
        self.urls = tuple(urls)
        self.is_closed = False
        #: Whether tests with the fixtures may use it, although its nodes are not temporary.
        self.is_allowed = False
        self.has_fixed_token = has_fixed_token
        #: Whether a node or a proxy has ever answered, and whether a node has accepted the token.
        self.has_answered = False
        self.was_accepted = False
        #: The owners of takes whose answer was lost, with the queue and the end of the request.
        self.lost_takes: dict[str, tuple[bytes, float]] = {}
        #: The processes that are looking for the jobs of these owners.
        self.searches: dict[object, object] = {}
        self.session = Session()
        self.latches = Latches()
        self.current = rng.randrange(len(urls))
        #: Seconds that the last successful attempt of a change without a wait has taken.
        self.change_seconds = 0.0
        #: When the refusal of a watch was last logged. A client may have thousands of them.
        self.refusal_logged = -float("inf")
        self._process = this_process()
        self._timeout = timeout
        self.timeout(None)

    def first(self) -> int:
        """Returns the node to ask first. The children of one process spread over the nodes."""
        if isolated_tests and not (self.is_allowed or temporary_urls.issuperset(self.urls)):
            raise RuntimeError(
                f"this client would use {self.urls[0]} in place of the test's node: create it "
                "without arguments, in the test or under `pytest --flotilla`. If you mean that "
                "address, call flotilla.testing.allow(client)"
            )
        if self._process != this_process():
            self.current = rng.randrange(len(self.urls))
            self._process = this_process()
        return self.current

    def timeout(self, given: Duration | None) -> float:
        result = seconds(self._timeout if given is None else given)
        if not 0 < result < float("inf"):
            raise ValueError("a timeout must be finite and above 0")
        return result


@dataclass(frozen=True)
class Request:
    """A request without the address of a node."""

    method: str
    path: str
    query: Mapping[str, str | bytes | int | None] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | Upload | Document | None = None
    idempotency_key: str | None = None
    #: Whether a lost answer leaves the outcome unknown.
    changes: bool = False
    #: Codes that also settle the earlier attempts.
    final: Collection[str] = ()
    #: Seconds for which the node may hold the request. They are added to the time limits.
    wait: float = 0
    silence: float = SILENCE_MIN
    urgent: bool = False
    cleanup: bool = False
    #: Members of a node's answer. A success without them comes from somebody else.
    members: Collection[str] = ()
    #: Whether a success is a value. Only its revision shows that it comes from a node.
    is_value: bool = False
    #: Runs after an attempt whose outcome is unknown, with the time at which `wait` ends.
    #: Returns new parameters for the next attempt.
    after_loss: Callable[[float], Plan[Document]] | None = None

    def once(self, idempotency_key: str | None) -> "Request":
        """Returns this request as a write that is applied once, however often it is sent."""
        name = checked_name(idempotency_key) or unique_name()
        return replace(self, idempotency_key=name, changes=True, final=FINAL_CODES)


def checked_name(idempotency_key: str | None) -> str | None:
    if idempotency_key == "":
        raise ValueError("the idempotency_key must not be empty: omit it, or name the change")
    return idempotency_key


class Attempts:
    """The attempts of one call: the node for the next one, the pause before it, and the end."""

    def __init__(self, cluster: Cluster, timeout: float, wait: float = 0, cleanup: bool = False):
        self._cluster = cluster
        self._parting = cleanup
        self._at = cluster.first()
        #: Until this time, the request would count toward the limits of a node.
        self.lasting_end = monotonic() + wait
        self.restart(timeout, wait)

    def restart(self, timeout: float, wait: float = 0) -> None:
        """Begins the time limit again, after progress."""
        self.deadline = monotonic() + wait + timeout
        # An attempt without time for its answer would turn "not done" into "unknown".
        self._last_start = self.deadline - min(0.5, timeout / 4)
        self._failures = self._tls_failures = self._unanswered = self._limited = 0
        self._full_rounds = 0
        self._was_full = self._is_slow = False
        self._renewal_start = float("-inf")
        self._renewal_gap = _ACCEPTED_SECONDS if wait > 0 else float("inf")
        self._upgrade_end: float | None = None
        self._best: Failure | None = None

    @property
    def url(self) -> str:
        return self._cluster.urls[self._at]

    def follow(self) -> None:
        """Turns to the node in use. Other calls may have left a silent one in the meantime."""
        if self._failures == 0:
            self._at = self._cluster.current

    def move_on(self) -> None:
        """Lets later calls begin at the next address, although this one has answered."""
        if self._cluster.current == self._at:
            self._cluster.current = (self._at + 1) % len(self._cluster.urls)

    def silence(self, first: float, wait: float = 0) -> float:
        """Returns the seconds for which the next node may be silent, beyond `wait`."""
        # A short limit grows with each attempt, because the cluster may only be slow.
        steps = self._unanswered // (1 if first < SILENCE_MIN else len(self._cluster.urls))
        left = self.deadline - monotonic() - wait
        if self._is_slow and first >= SILENCE_MIN:
            first = _SILENCE_MAX
        return max(0.01, min(first * (1 << min(steps, 8)), _SILENCE_MAX, left))

    def failed(self, failure: Failure, was_slow: bool = False) -> Plan[Failure | None]:
        """Turns to the next node. Returns the failure to report if the call must end instead.

        `was_slow` says that the node has answered, but has needed more time for a change.
        """
        count = len(self._cluster.urls)
        now = monotonic()
        if failure.has_new_token and self._renewal_start <= now < self._last_start:
            self._renewal_start = now + self._renewal_gap
            return None
        if not failure.retryable:
            if failure.code == "bad_answer":
                self.move_on()
            return failure
        # The explanation of a node tells more than a refused connection.
        if self._best is None or failure.problem or not self._best.problem:
            self._best = failure
        if failure.code == "rate_limited":
            # The node works, so the call stays there.
            self._limited += 1
            return (yield from self._pause(_pause_after(failure, self._limited - 1)))
        self._is_slow = was_slow and not self._is_slow
        if self._is_slow:
            # Another node would wait for the same disks, so this one gets a longer attempt.
            return (yield from self._pause(0))
        following = (self._at + 1) % count
        if self._cluster.current == self._at and failure.code not in _SHARD_CODES:
            self._cluster.current = following
        self._at = following
        self._failures += 1
        self._unanswered += failure.unknown or failure.code in ("timeout", *_SHARD_CODES)
        self._tls_failures = self._tls_failures + 1 if failure.code == "tls" else 0
        if failure.code == "upgrade_pending":
            self._upgrade_end = self._upgrade_end or now + _UPGRADE_SECONDS
        if self._tls_failures >= count or now >= (self._upgrade_end or float("inf")):
            return replace(failure, retryable=False)
        self._was_full |= failure.code in FULL_CODES
        rounds, rest = divmod(self._failures, count)
        pause = 0 if rest else max(_pause_after(failure, rounds), self._pause_while_full())
        return (yield from self._pause(pause))

    def _pause_while_full(self) -> float:
        """Ends a round. Returns the pause of a watch or a wait if a node was at its limit."""
        if not self._was_full:
            return 0
        self._was_full = False
        growing = min(_FULL_PAUSE_MIN * (1 << min(self._full_rounds, 8)), _FULL_PAUSE_MAX)
        self._full_rounds += 1
        # The last attempt must still fit into the time limit.
        left = min(self.lasting_end, self._last_start - _PAUSE_MAX) - monotonic()
        return min(growing * rng.uniform(0.5, 1), left)

    def _pause(self, pause: float) -> Plan[Failure | None]:
        if monotonic() + pause >= self._last_start:
            return self._best
        if pause > 0:
            yield Sleep(pause, self._parting)
        # In a busy program, the pause can last much longer.
        return self.overdue()

    def overdue(self) -> Failure | None:
        """Returns the failure to report if it is too late for another attempt."""
        return self._best if monotonic() >= self._last_start else None


def _pause_after(failure: Failure, rounds: int) -> float:
    growing = min(0.02 * (1 << min(rounds, 8)), _PAUSE_MAX)
    return max(growing * rng.uniform(0.5, 1), failure.retry_after * rng.uniform(1, 1.2))


def call(cluster: Cluster, request: Request, timeout: Duration | None = None) -> Plan[Answer]:
    """Asks one node after another. Returns a successful answer, or raises a `FlotillaError`."""
    limit = cluster.timeout(timeout)
    attempts = Attempts(cluster, limit, request.wait, request.cleanup)
    wait_end = monotonic() + request.wait
    headers, body = _encode(request)
    if request.query.get("consistency") == "session":
        headers = {**headers, **cluster.session.headers()}
    upload = None if body is None or isinstance(body, bytes) else body
    is_short_change = request.method not in ("GET", "HEAD") and upload is None and not request.wait

    def again() -> Send:
        attempts.follow()
        return attempt()

    def attempt() -> Send:
        query = dict(request.query)
        wait = max(0.0, wait_end - monotonic())
        # On slow disks, each new attempt would have to wait as long as the last change.
        learned = 2 * cluster.change_seconds if is_short_change else 0
        silence = attempts.silence(max(request.silence, learned), wait)
        deadline = attempts.deadline
        if upload is None:
            # The node gives up first, so that it can still say that nothing was done.
            query["timeout"] = duration_text(silence - min(0.5, silence / 4))
        else:
            silence = limit
            deadline = float("inf")
        if wait > 0:
            query["wait"] = duration_text(wait)
        url = attempts.url + target(request.path, query.items())
        urgent = request.urgent or upload is not None
        step = Send(request.method, url, headers, body, wait + silence, deadline, waits=wait > 0)
        return replace(step, urgent=urgent, cleanup=request.cleanup, again=again)

    unknown = False
    sendings = 0
    while True:
        started = monotonic()
        outcome = yield attempt()
        url = attempts.url
        if isinstance(outcome, Answer):
            cluster.has_answered = True
            cluster.session.add(outcome.headers)
            if outcome.is_of_closed_cluster and outcome.status < 500:
                attempts.move_on()
        failure = failure_of(outcome, url) or _unless_from_node(outcome, request, url)
        if failure is None or failure.code in ("queue_empty", "locked"):
            cluster.was_accepted = True
        if failure is None:
            if is_short_change:
                cluster.change_seconds = monotonic() - started
            answer: Answer = outcome
            answer.follows_loss = unknown
            return answer
        # A node stores nothing before it has the last byte.
        unknown |= request.changes and failure.unknown and (upload is None or upload.is_complete)
        if upload is not None and upload.has_begun and failure.code != "rate_limited":
            sendings += 1
            attempts.restart(limit)
        has_run_out = failure.code == "outcome_unknown" and monotonic() - started >= _SLOW_SECONDS
        last = yield from attempts.failed(failure, is_short_change and has_run_out)
        if upload is not None and (not upload.can_repeat or sendings >= _SENDINGS_MAX):
            last = last or failure
        if request.after_loss is not None and failure.unknown and failure.code != "closed":
            changed = yield from request.after_loss(wait_end)
            request = replace(request, query={**request.query, **changed})
            last = last or attempts.overdue()
        if last is not None:
            is_settled = last.code in request.final and not last.unknown
            raise last.error(unknown and not is_settled, request.idempotency_key)


def combined(plan: Plan[T]) -> Plan[T]:
    """Lets the requests of a plan for one key travel together with those of concurrent calls."""
    outcome = None
    while True:
        try:
            step = plan.send(outcome)
        except StopIteration as end:
            result: T = end.value
            return result
        outcome = yield replace(step, combines=True) if isinstance(step, Send) else step


def target(path: str, query: Collection[tuple[str, str | bytes | int | None]]) -> str:
    """Returns a path with those parameters that are not None."""
    pairs = [
        f"{name}={value if isinstance(value, int) else quote(key_bytes(value), safe='')}"
        for name, value in query
        if value is not None
    ]
    return f"{path}?{'&'.join(pairs)}"


def failure_of(outcome: Answer | Failure, url: str) -> Failure | None:
    """Returns None for a successful answer. `url` is the address that was asked."""
    if isinstance(outcome, Failure):
        return outcome
    status = outcome.status
    if status < 300:
        return None
    problem = _document(outcome) or {}
    if isinstance(problem.get("code"), str) and "applied" in problem:
        return replace(Failure.of_problem(problem), has_new_token=outcome.has_new_token)
    # A proxy has answered. Its 502 or 503 does not show whether a node has got the request.
    unknown = status >= 500 and status not in (501, 505)
    return Failure(
        "bad_answer",
        f"the answer from {url} has the status {status}, and does not come from a Flotilla node",
        unknown,
        retryable=(unknown and status != 507) or status == 429,
        retry_after=_seconds_until(outcome.headers.get("retry-after", "")),
    )


def _seconds_until(retry_after: str) -> float:
    """Reads `Retry-After`, which has seconds or a date. Returns 0 for anything else."""
    if retry_after.isdecimal():
        return float(retry_after)
    try:
        date = parsedate_tz(retry_after)
        return 0 if date is None else max(0, mktime_tz(date) - time.time())
    except (ValueError, OverflowError):
        return 0


def _unless_from_node(answer: Answer, request: Request, url: str) -> Failure | None:
    is_value = request.method == "GET" and "flotilla-revision" in answer.headers
    is_json = answer.headers.get("content-type", "").startswith("application/json")
    if is_json and request.members:
        document = _document(answer) or {}
        is_json = all(name in document for name in request.members)
    if is_value or (is_json and not request.is_value):
        return None
    message = f"the answer from {url} does not come from a Flotilla node"
    if request.is_value:
        message += ", or a proxy has removed its header Flotilla-Revision"
    return Failure("bad_answer", message, unknown=True)


def _document(answer: Answer) -> Document | None:
    try:
        return answer.json()
    except ValueError:
        return None


def _in_scope(name: str) -> str:
    """A node remembers idempotency keys, so the fixtures give those of each test other names."""
    scope = os.environ.get(TEST_SCOPE)
    if scope and re.fullmatch("[!-~]{1,255}", name):
        return hashlib.sha256(f"{scope} {name}".encode()).hexdigest()
    return name


def _encode(request: Request) -> tuple[Mapping[str, str], bytes | Upload | None]:
    headers = dict(request.headers)
    body = request.body
    if request.idempotency_key is not None:
        headers["idempotency-key"] = _in_scope(request.idempotency_key)
    for name, text in headers.items():
        if not (text.isascii() and text.isprintable() and text == text.strip()):
            raise ValueError(f"{text!r} cannot be sent as {name}")
    if isinstance(body, Mapping):
        headers["content-type"] = "application/json"
        return headers, json.dumps(body, ensure_ascii=False, separators=(",", ":")).encode()
    return headers, body
