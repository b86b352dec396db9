"""Locks and queues. A job that was taken is a lock with the name of its key."""

import contextlib
import itertools
import re
import time
import traceback
import unicodedata
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import Literal, cast

from . import keys
from .calls import Cluster, Request, call, this_process
from .errors import FlotillaError, LockLostError, NotDoneError, OutcomeUnknownError, QueueEmptyError
from .operations import Delete, Operation
from .several import txn
from .steps import Plan, Sleep
from .surroundings import monotonic, unique_name, warn
from .values import (
    Document,
    Duration,
    Entry,
    Holder,
    Key,
    Value,
    duration_text,
    entry_of,
    key64,
    key_bytes,
    key_of,
    key_text,
    seconds,
    value_json,
    value_of,
)

#: A longer wait takes several requests, so that a frozen node is noticed.
_WAIT_MAX = 10.0
_LEAVE_SECONDS = 2.0
_LIMITED_SECONDS = 0.5
#: The part of its time to live for which a claim is trusted. The rest is for stopping the work.
_TRUSTED = 0.9

_job_numbers = itertools.count()


@dataclass
class Claim:
    """The state of a lock that this program has acquired."""

    name: str
    owner: str
    token: int
    ttl: float
    #: When the last request that has started the time to live was sent.
    renewed: float
    entry: Entry | None = None
    attempt: int = 1
    last_error: str | None = None
    #: Whether an exception in the block of this job is reported as a failure.
    retries: bool = False
    loss: str | None = None
    is_finishing: bool = False
    is_over: bool = False
    #: Whether the release or the finish has run to its end. An interrupted one must be repeated.
    is_settled: bool = False
    process: object = field(default_factory=this_process)

    @property
    def is_inherited(self) -> bool:
        return self.process != this_process()

    def check_process(self) -> None:
        if self.is_inherited:
            message = f"the lock {self.name!r} was taken before a fork, and belongs to the parent"
            raise LockLostError(message, "forked")

    @property
    def remaining(self) -> float:
        if self.is_over or self.loss is not None or self.is_inherited:
            return 0
        return max(0, self.renewed + _TRUSTED * self.ttl - monotonic())

    def check(self) -> None:
        self.check_process()
        if self.remaining == 0:
            reason = self.loss or ("it has ended" if self.is_over else "it was not renewed in time")
            raise LockLostError(f"the lock {self.name!r} is lost: {reason}", "lock_lost")


@dataclass(frozen=True)
class Policy:
    """The options of a take that say what becomes of a job that fails."""

    attempts: int | None
    backoff: Duration | None
    failed: str | None

    @property
    def retries(self) -> bool:
        return self != Policy(None, None, None)

    def query(self) -> Document:
        backoff = None if self.backoff is None else duration_text(self.backoff)
        return {"attempts": self.attempts, "backoff": backoff, "failed": self.failed}


def lacks_separator(prefix: Key) -> bool:
    """Returns whether a prefix also covers longer names, as `mail` covers `mailbox/ada`."""
    return any(unicodedata.category(last)[0] in "LNM" for last in key_text(prefix)[-1:])


class Held:
    """What the locks and jobs of both clients have in common."""

    def __init__(self, claim: Claim):
        self._claim, self._check_process = claim, claim.check_process
        self.name = claim.name
        self.owner = claim.owner
        #: The fencing token. It grows with each new holder.
        self.token = claim.token

    @property
    def is_held(self) -> bool:
        """Whether nobody else can have the lock now. It asks the clock, and no node."""
        return self._claim.remaining > 0

    def check(self) -> None:
        """Raises `LockLostError` unless the lock is held."""
        self._claim.check()


class Taken(Held):
    """What the jobs of both clients have in common."""

    @property
    def entry(self) -> Entry:
        return cast(Entry, self._claim.entry)

    @property
    def attempt(self) -> int:
        """The number of this attempt, beginning with 1."""
        return self._claim.attempt

    @property
    def last_error(self) -> str | None:
        """The error of the previous attempt, if one has failed."""
        return self._claim.last_error


class Block:
    """The result of `lock` and `take` in both clients. It serves one `with` block."""

    def __init__(self, plan: Callable[[], Plan[Claim]]):
        self._plan = plan
        self._unused = [plan]

    def _use(self) -> Plan[Claim]:
        try:
            plan = self._unused.pop()
        except IndexError:
            message = "this lock object was entered before: call lock() or take() for each block"
            raise RuntimeError(message) from None
        return plan()


def acquire(
    cluster: Cluster,
    name: Key,
    *,
    ttl: Duration = 10,
    wait: Duration = 60,
    owner: str | None = None,
    value: Value | None = None,
) -> Plan[Claim]:
    """Holds a lock during a `with` block, and renews it. Raises `LockedError` after `wait`.

    The end of the block raises `LockLostError` if the lock was lost. `owner` must be unique.
    """
    if owner == "":
        warn("an empty owner is ignored: the lock gets a random one")
    owner = owner or f"python-{unique_name()}"
    body = {"owner": owner, "ttl": duration_text(ttl), **value_json(value or "")}

    def ask(is_last: bool) -> Request:
        # `stay` keeps the place in the queue until the next request.
        query = {"key64": key64(name), "stay": None if is_last else "true"}
        return Request("POST", "/v1/locks", query, body=body)

    doubt = _Doubt()
    try:
        return (yield from _obtain(cluster, ask, seconds(ttl), seconds(wait), doubt))
    except FlotillaError as error:
        # A place in the queue may remain, or a lock whose answer was lost.
        has_place = error.code == "locked" or (error.code == "closed" and doubt.requests > 1)
        if error.retryable or has_place or doubt.may_hold:
            failure = yield from _leave(cluster, key_text(name), owner, None, _LEAVE_SECONDS)
            doubt.may_hold &= not _is_gone(failure)
        doubt.check(error)
        raise


def take(
    cluster: Cluster,
    prefix: Key,
    *,
    ttl: Duration = 10,
    wait: Duration = 60,
    attempts: int | None = None,
    backoff: Duration | None = None,
    failed: str | None = None,
    idempotency_key: str | None = None,
) -> Plan[Claim]:
    """Holds the first free job during a `with` block. Raises `QueueEmptyError` after `wait`.

    The end of the block finishes the job. An exception gives it back to the queue. With `attempts`
    or `backoff`, an `Exception` counts as a failure: the job returns after the backoff, or moves to
    the prefix `failed` after its last attempt. Another take with the same `idempotency_key` gets
    the same job, or raises `LockLostError` if its claim has ended.
    """
    policy = Policy(attempts, backoff, failed)
    if lacks_separator(prefix) and not policy.retries:
        name = key_text(prefix)
        warn(f"the queue {name!r} includes keys such as '{name}box/1': end it with a separator")
    # A repetition must be the same request, so it needs the same owner.
    owner = f"python-{(idempotency_key or unique_name())[:200]}"
    query = {"key64": key64(prefix), "ttl": duration_text(ttl), "owner": owner, **policy.query()}
    doubt = _Doubt()
    try:
        request = Request("POST", "/v1/queues", query, idempotency_key=idempotency_key or None)
        claim = yield from _obtain(cluster, lambda _: request, seconds(ttl), seconds(wait), doubt)
        claim.retries = policy.retries
        return claim
    except FlotillaError as error:
        # A node may have granted a job whose answer has not arrived.
        if doubt.may_hold or (error.code == "closed" and doubt.requests > 1):
            is_confirmed = yield from _leave_all(cluster, prefix, owner)
            doubt.may_hold &= not is_confirmed
        is_empty = error.code == "queue_empty" and not doubt.may_hold
        if is_empty and isinstance(error, OutcomeUnknownError):
            raise QueueEmptyError("the queue has no free job", error.code, error.problem) from error
        doubt.check(error)
        raise


@dataclass
class _Doubt:
    """What the requests for one claim may have left behind."""

    requests: int = 0
    may_hold: bool = False

    def check(self, error: FlotillaError) -> None:
        """Raises if the error says that nothing was done, although the claim may be ours."""
        if self.may_hold and isinstance(error, NotDoneError):
            message = f"a claim may be left until it expires: {error}"
            raise OutcomeUnknownError(message, error.code, error.problem) from error


def _obtain(
    cluster: Cluster, ask: Callable[[bool], Request], ttl: float, wait: float, doubt: _Doubt
) -> Plan[Claim]:
    end = monotonic() + wait
    # The first request does not wait, so that a wrong address fails within the usual time.
    has_answered = False
    while True:
        sent = monotonic()
        left = max(0.0, end - sent)
        step = min(left, _WAIT_MAX) if has_answered else 0
        is_last = step == left
        request = replace(ask(is_last), wait=step, changes=True, final=("locked",), urgent=True)
        doubt.requests += 1
        is_replayed = False
        try:
            answer = yield from call(cluster, request)
            claim = _claim_of(answer.json(), ttl, sent)
            is_replayed = "flotilla-replayed" in answer.headers
            doubt.may_hold = True
            # After a wait, the client does not know when the time to live has begun.
            if is_replayed or monotonic() - sent > ttl / 3:
                yield from _confirm(cluster, claim)
            return claim
        except FlotillaError as error:
            # `locked` also answers the earlier requests of this owner.
            doubt.may_hold |= isinstance(error, OutcomeUnknownError)
            doubt.may_hold &= error.code != "locked"
            is_busy = error.code in ("locked", "queue_empty", "lock_lost") and not is_replayed
            is_limited = error.code == "rate_limited"
            if is_last or not (is_busy or is_limited or (has_answered and error.retryable)):
                raise
            if is_limited:
                yield Sleep(min(error.problem.get("retry_after_ms", 0) / 1000, end - monotonic()))
            has_answered = True
        if monotonic() - sent < step / 2:
            yield Sleep(0.1)  # A node at its limit of waiting requests answers at once.


def _confirm(cluster: Cluster, claim: Claim) -> Plan[None]:
    try:
        yield from _renew(cluster, claim, cluster.timeout(None))
    except FlotillaError as error:
        if error.code == "closed":
            yield from _leave(cluster, claim.name, claim.owner, claim.token, _LEAVE_SECONDS)
        raise


def _claim_of(document: Document, ttl: float, sent: float) -> Claim:
    name = key_of(document)
    entry = entry_of(name, document["record"]) if "record" in document else None
    job = document.get("attempt", 1), document.get("last_error")
    return Claim(name, document["owner"], int(document["token"]), ttl, sent, entry, *job)


def _renew(cluster: Cluster, claim: Claim, timeout: float) -> Plan[None]:
    sent = monotonic()
    body = {"owner": claim.owner, "ttl": duration_text(claim.ttl), "token": str(claim.token)}
    request = Request("PUT", "/v1/locks", {"key64": key64(claim.name)}, body=body, urgent=True)
    # A silent node must not use up the time that the claim has left.
    yield from call(cluster, replace(request, silence=max(0.25, claim.ttl / 10)), timeout)
    claim.renewed = sent


def keep(cluster: Cluster, claim: Claim) -> Plan[bool]:
    """Renews a claim after each third of its time, until it ends. Returns whether it is lost."""
    reason = "it was not renewed in time"
    while claim.remaining > 0:
        yield Sleep(min(claim.remaining, max(0.02, claim.renewed + claim.ttl / 3 - monotonic())))
        if (remaining := claim.remaining) == 0:
            break
        try:
            yield from _renew(cluster, claim, remaining)
        except FlotillaError as error:
            reason = str(error)
            # A renewal also fails if it arrives just after the job was finished.
            if error.code in ("lock_lost", "closed") and not claim.is_finishing:
                break
    if not claim.is_over:
        claim.loss = reason
    return not claim.is_over


def release(cluster: Cluster, claim: Claim, *, check: bool) -> Plan[None]:
    """Ends a claim. With `check`, raises if it was lost before."""
    claim.check_process()
    if claim.is_settled:
        return
    if claim.remaining == 0 and not claim.is_over:
        claim.loss = claim.loss or "it was not renewed in time"
    # After its remaining time, the lock is free without a release.
    timeout = min(cluster.timeout(None), max(claim.remaining, _LEAVE_SECONDS))
    claim.is_over = True
    failure = yield from _leave(cluster, claim.name, claim.owner, claim.token, timeout)
    claim.is_settled = True
    claim.loss = claim.loss or (str(failure) if isinstance(failure, LockLostError) else None)
    if check and claim.loss is not None:
        claim.check()


def _leave(
    cluster: Cluster, name: str, owner: str, token: int | None, timeout: float
) -> Plan[FlotillaError | None]:
    """Returns the failure, if there is one. The lock then expires by itself."""
    query: Document = {"key64": key64(name), "owner": owner, "token": token}
    request = Request("DELETE", "/v1/locks", query, changes=True, silence=1, urgent=True)
    try:
        yield from call(cluster, replace(request, parting=True), timeout)
    except FlotillaError as error:
        return error
    return None


def _is_gone(failure: FlotillaError | None) -> bool:
    return failure is None or failure.code == "lock_lost"


def _leave_all(cluster: Cluster, prefix: Key, owner: str) -> Plan[bool]:
    """Ends the claims of an owner below a prefix. Returns whether a node has confirmed that."""
    end, cursor, is_confirmed = monotonic() + _LEAVE_SECONDS, None, True
    while (left := end - monotonic()) > 0:
        query = {"prefix": key_bytes(prefix), "cursor": cursor}
        request = Request("GET", "/v1/locks", query, silence=1, urgent=True, parting=True)
        try:
            page = (yield from call(cluster, request, left)).json()
        except FlotillaError:
            return False
        for item in page["items"]:
            if item["holder"] and item["holder"]["owner"] == owner:
                failure = yield from _leave(cluster, key_of(item), owner, None, _LEAVE_SECONDS)
                is_confirmed &= _is_gone(failure)
        if (cursor := page.get("next_cursor")) is None:
            return is_confirmed
    return False


def finish(cluster: Cluster, claim: Claim, writes: Iterable[Operation] = ()) -> Plan[None]:
    """Deletes a job, and applies `writes` in the same step, unless the job is no longer ours."""
    claim.check_process()
    claim.is_finishing = True
    try:
        if operations := list(writes):
            yield from _commit(cluster, claim, [Delete(claim.name), *operations])
        else:
            query: Document = {"key64": key64(claim.name), "token": claim.token}
            yield from call(cluster, Request("DELETE", "/v1/queues", query, urgent=True).once(None))
        claim.is_over = claim.is_settled = True
    finally:
        claim.is_finishing = False


def _commit(cluster: Cluster, claim: Claim, operations: list[Operation]) -> Plan[None]:
    """Waits for the user's rate limit as long as the job is held, so that it does not run again."""
    while True:
        try:
            yield from txn(cluster, operations, fence=claim)
            return
        except NotDoneError as error:
            if error.code != "rate_limited" or claim.remaining == 0:
                raise
        yield Sleep(_LIMITED_SECONDS)


JobState = Literal["waiting", "delayed", "failed"]


def fail(cluster: Cluster, claim: Claim, error: BaseException | str) -> Plan[JobState]:
    """Reports that an attempt has failed, and ends the claim."""
    claim.check_process()
    if isinstance(error, BaseException):
        error = "".join(traceback.format_exception_only(error)).strip()
    body = {"error": error[:1000].encode(errors="replace").decode()}
    query: Document = {"key64": key64(claim.name), "token": claim.token}
    request = Request("PATCH", "/v1/queues", query, body=body, urgent=True)
    claim.is_finishing = True
    try:
        return cast(JobState, (yield from call(cluster, request.once(None))).json()["state"])
    finally:
        # If the report is lost, the claim must expire. A release would not count as an attempt.
        claim.is_over = claim.is_settled = True


def fail_block(cluster: Cluster, claim: Claim, error: object) -> Plan[None]:
    """Reports the exception of a block. `KeyboardInterrupt` and the like are no failures."""
    if claim.retries and isinstance(error, Exception) and not claim.is_over:
        with contextlib.suppress(FlotillaError):
            yield from fail(cluster, claim, error)


def holder(cluster: Cluster, name: Key, *, timeout: Duration | None = None) -> Plan[Holder | None]:
    """Returns who holds a lock, or None if it is free."""
    answer = yield from call(cluster, Request("GET", "/v1/locks", {"key64": key64(name)}), timeout)
    found = answer.json()["holder"]
    return Holder(found["owner"], int(found["token"]), value_of(found) or b"") if found else None


def enqueue(
    cluster: Cluster,
    prefix: Key,
    value: Value,
    *,
    delay: Duration | None = None,
    content_type: str | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Plan[str]:
    """Adds a job, and returns its key. The key begins with the time, so it sorts after others.

    Calls with the same `idempotency_key` add only one job.
    """
    number = next(_job_numbers) % 1_000_000
    name = f"{time.time_ns() // 1_000_000:015d}-{number:06d}-{unique_name()[:8]}"
    # A generated idempotency key has the name of the job, so a repetition needs no further request.
    once = idempotency_key or f"job:{name}"
    if generated := re.fullmatch(r"job:(\d{15}-.*)", once):
        key = key_text(prefix) + generated[1]
    else:
        key = yield from _first_key(cluster, prefix, name, once, timeout)
    try:
        yield from keys.put(
            cluster,
            key,
            value,
            delay=delay,
            content_type=content_type,
            idempotency_key=once,
            timeout=timeout,
        )
    except FlotillaError as error:
        error.add_note(f"The key of the job is {key!r}.")
        raise
    return key


def _first_key(
    cluster: Cluster, prefix: Key, name: str, idempotency_key: str, timeout: Duration | None
) -> Plan[str]:
    """Proposes a name, and returns the key that the first call with this idempotency key got."""
    query = {"key64": key64(prefix), "name_only": "true"}
    request = Request("PUT", "/v1/queues", query, body=name.encode()).once(idempotency_key)
    try:
        return key_of((yield from call(cluster, request, timeout)).json())
    except FlotillaError as error:
        if error.code != "method_not_allowed":
            raise
    warn("this cluster adds a job for each enqueue with the same idempotency key: upgrade it")
    return key_text(prefix) + name
