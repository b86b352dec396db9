"""Locks and queues. A job that was taken is a lock with the name of its key."""

import contextlib
import itertools
import math
import re
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Literal, cast

from . import keys
from .advice import naming_keys
from .calls import Cluster, Request, call, checked_name, combined, this_process
from .errors import (
    FlotillaError,
    LockLostError,
    NotDoneError,
    OutcomeUnknownError,
    QueueEmptyError,
    retry_seconds,
)
from .failure_text import failure_text
from .job_code import is_interruption
from .multi_key import txn
from .operations import Delete, Operation
from .outages import Outages, logger
from .queues import check_queue
from .runtime import BlockReminder, monotonic, rng, unique_name, warn
from .steps import Detach, Plan, Sleep
from .unlocking import LEAVE_SECONDS, TakeOwner, is_gone, leave, leave_later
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
    time_text,
    value_json,
    value_of,
)

#: A longer wait takes several requests, so that a frozen node is noticed.
_WAIT_MAX = 10.0
#: A take that finds no job counts against the user's limit unless it waits for more than 5 s.
_TAKE_WAIT_MIN = 6.0
_TAKE_SILENCE = 2.0
#: Keeps a job that has asked in vain to return later, or never, from running in a tight loop.
_REFUSED_PAUSE = 0.5
_LIMITED_SECONDS = 0.5
#: Limits of the random pauses while the queue of a lock is full. A full one takes seconds.
_FULL_PAUSE_MIN = 4.0
_FULL_PAUSE_MAX = 16.0
#: The part of its time to live for which a claim is trusted. The rest is for stopping the work.
_TRUSTED_SHARE = 0.9
_GRANT_MEMBERS = ("owner", "token")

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
    #: Whether a request that finishes the job was sent, and has not been refused.
    may_be_finished: bool = False
    is_over: bool = False
    #: Whether the release or the finish has run to its end. An interrupted one must be repeated.
    is_settled: bool = False
    #: Whether the function of the job has found the worker's `stop` set.
    has_seen_stop: bool = False
    #: Whether `is_held` or `check` has told the program that the claim is lost.
    was_refused: bool = False
    #: Whether the program has the event that a loss sets.
    is_watched: bool = False
    #: What the program has passed to `fail`, and the state that a node has then given the job.
    failure: BaseException | str | None = None
    state: str | None = None
    #: Whether the worker reports the job as failed, which no release may forestall.
    has_timed_out: bool = False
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
        return max(0, self.renewed + _TRUSTED_SHARE * self.ttl - monotonic())

    @property
    def is_overdue(self) -> bool:
        return monotonic() >= self.renewed + _TRUSTED_SHARE * self.ttl

    @property
    def has_seen_loss(self) -> bool:
        """Whether the program may have left its work undone because the claim is lost."""
        return self.was_refused or (self.is_watched and self.loss is not None)

    def check(self) -> None:
        self.check_process()
        if self.remaining == 0:
            self.was_refused = True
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


class LockBase:
    """What the locks and jobs of both clients have in common."""

    def __init__(self, claim: Claim):
        self._claim = claim
        self._check_process = claim.check_process
        self.name = claim.name
        self.owner = claim.owner
        #: The fencing token. It grows with each new holder.
        self.token = claim.token

    @property
    def is_held(self) -> bool:
        """Whether nobody else can have the lock now. It asks the clock, and no node."""
        is_held = self._claim.remaining > 0
        self._claim.was_refused |= not is_held
        return is_held

    def check(self) -> None:
        """Raises `LockLostError` unless the lock is held."""
        self._claim.check()


class JobBase(LockBase):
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


class ClaimContext:
    """The result of `lock` and `take` in both clients. It serves one `with` block."""

    def __init__(self, plan: Callable[[], Plan[Claim]]):
        self._plan = plan
        self._unused = [plan]
        self._reminder = BlockReminder("lock() or take()")

    def _use(self) -> Plan[Claim]:
        self._reminder.dismiss()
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
        return Request("POST", "/v1/locks", query, body=body, members=_GRANT_MEMBERS).once(None)

    unconfirmed = _UnconfirmedGrant()
    try:
        outages = Outages(cluster, f"the wait for the lock {key_text(name)!r}")
        return (yield from _obtain(cluster, ask, seconds(ttl), seconds(wait), unconfirmed, outages))
    except FlotillaError as error:
        # A place in the queue may remain, or a lock whose answer was lost.
        has_place = error.code == "locked" or (error.code == "closed" and unconfirmed.requests > 1)
        if error.retryable or has_place or unconfirmed.may_hold:
            failure = yield from leave(cluster, key_text(name), owner, None, LEAVE_SECONDS)
            unconfirmed.may_hold &= not is_gone(failure)
        unconfirmed.check(error)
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
    query = take_query(prefix, ttl, policy)
    # A repetition must be the same request, so it needs the same owner.
    once = checked_name(idempotency_key)
    owner = f"python-{once[:200]}" if once else None
    taker = TakeOwner(cluster, key_bytes(prefix), owner)

    def ask(_is_last: bool) -> Request:
        request = _take_request(taker, query)
        if idempotency_key:
            return replace(request, idempotency_key=idempotency_key, after_loss=None)
        return request

    unconfirmed = _UnconfirmedGrant()
    outages = Outages(cluster, f"the wait for a job of {key_text(prefix)!r}")
    try:
        claim = yield from _obtain(cluster, ask, seconds(ttl), seconds(wait), unconfirmed, outages)
        claim.retries = policy.retries
        return claim
    except FlotillaError as error:
        # A node may have granted a job whose answer has not arrived.
        if unconfirmed.may_hold or (error.code == "closed" and unconfirmed.requests > 1):
            is_confirmed = yield from taker.leave()
            unconfirmed.may_hold &= not is_confirmed
        is_empty = error.code == "queue_empty" and not unconfirmed.may_hold
        if is_empty and isinstance(error, OutcomeUnknownError):
            raise QueueEmptyError("the queue has no free job", error.code, error.problem) from error
        unconfirmed.check(error)
        raise


def take_query(prefix: Key, ttl: Duration, policy: Policy) -> Document:
    """Returns the parameters that all takes with these options share."""
    check_queue(prefix)
    return {"key64": key64(prefix), "ttl": duration_text(ttl), **policy.query()}


def take_wait(ttl: float) -> float:
    """Returns the longest wait of one request. A silent loss must show before the claim expires."""
    return min(_WAIT_MAX, max(_TAKE_WAIT_MIN, ttl - 2 * _TAKE_SILENCE))


def _take_request(taker: TakeOwner, query: Document) -> Request:
    return Request(
        "POST",
        "/v1/queues",
        {**query, "owner": taker.owner},
        changes=True,
        silence=_TAKE_SILENCE,
        urgent=True,
        members=_GRANT_MEMBERS,
        after_loss=taker.after_loss,
    )


def take_several(
    cluster: Cluster, taker: TakeOwner, query: Document, count: int, ttl: float, wait: float
) -> Plan[list[Claim]]:
    """Asks once for up to `count` jobs. Each of them needs `refresh` before its work."""
    request = replace(_take_request(taker, query), wait=wait)
    if count > 1:
        request = replace(request, query={**request.query, "count": count}, members=("items",))
    sent = monotonic()
    try:
        document = (yield from call(cluster, request)).json()
    except FlotillaError as error:
        if error.code == "closed" and isinstance(error, OutcomeUnknownError):
            yield from taker.leave()
        if error.code == "queue_empty":
            return []
        raise
    try:
        taken = [_claim_of(each, ttl, sent) for each in document.get("items", [document])]
    except (LookupError, TypeError, ValueError):
        taken = []
    if not taken:
        yield from taker.after_loss(sent)
        raise OutcomeUnknownError("the answer does not come from a node of Flotilla", "bad_answer")
    return taken


def refresh(cluster: Cluster, claim: Claim) -> Plan[None]:
    """Renews a claim after a wait, because the client does not know when its time has begun."""
    if monotonic() - claim.renewed > claim.ttl / 3:
        yield from _renew(cluster, claim, cluster.timeout(None))


@dataclass
class _UnconfirmedGrant:
    """What the requests for one claim may have left behind."""

    requests: int = 0
    may_hold: bool = False

    def check(self, error: FlotillaError) -> None:
        """Raises if the error says that nothing was done, although the claim may be ours."""
        if self.may_hold and isinstance(error, NotDoneError):
            message = f"a claim may be left until it expires: {error}"
            raise OutcomeUnknownError(message, error.code, error.problem) from error


def _obtain(
    cluster: Cluster,
    ask: Callable[[bool], Request],
    ttl: float,
    wait: float,
    unconfirmed: _UnconfirmedGrant,
    outages: Outages,
) -> Plan[Claim]:
    end = monotonic() + wait
    # The first request does not wait, so that a wrong address fails within the usual time.
    has_answered = False
    first = ask(False)
    wait_max = _WAIT_MAX if first.after_loss is None else take_wait(ttl)
    # The answer to an idempotency key stays the same, however long the client waits.
    is_lock = may_ask_anew = first.path == "/v1/locks"
    is_named = first.idempotency_key is not None and not is_lock
    is_endless = math.isinf(wait) and not is_named
    full_pause = _FULL_PAUSE_MIN
    while True:
        sent = monotonic()
        left = max(0.0, end - sent)
        step = min(left, wait_max) if has_answered else 0
        is_last = step == left
        request = replace(ask(is_last), wait=step, changes=True, final=("locked",), urgent=True)
        unconfirmed.requests += 1
        is_replayed = has_no_place = False
        try:
            answer = yield from call(cluster, request)
            claim = _claim_of(answer.json(), ttl, sent)
            is_replayed = is_named and "flotilla-replayed" in answer.headers
            unconfirmed.may_hold = True
            # After a wait, the client does not know when the time to live has begun.
            if is_replayed or monotonic() - sent > ttl / 3:
                yield from _confirm(cluster, claim, request)
            return claim
        except FlotillaError as error:
            # `locked` also answers the earlier requests of this owner.
            unconfirmed.may_hold |= isinstance(error, OutcomeUnknownError)
            unconfirmed.may_hold &= error.code != "locked"
            is_busy = error.code in ("locked", "queue_empty", "lock_lost") and not is_replayed
            is_limited = error.code == "rate_limited"
            has_no_place = error.code == "locked" and "position" not in error.problem
            if may_ask_anew and error.code == "lock_lost":
                # An attempt whose answer was lost has got the lock, which has expired since.
                may_ask_anew = False
            elif is_endless and not (is_busy or is_limited):
                yield from outages.wait_out(error)
            elif is_last or not (is_busy or is_limited or (has_answered and error.retryable)):
                raise
            else:
                outages.end()
            if is_limited:
                yield Sleep(min(retry_seconds(error.problem), end - monotonic()))
            has_answered = True
        if step > 0 and has_no_place:
            yield Sleep(min(rng.uniform(0, full_pause), end - monotonic()))
            full_pause = min(2 * full_pause, _FULL_PAUSE_MAX)
        elif monotonic() - sent < step / 2:
            yield Sleep(0.1)  # A node at its limit of waiting requests answers at once.


def _confirm(cluster: Cluster, claim: Claim, request: Request) -> Plan[None]:
    try:
        yield from _renew(cluster, claim, cluster.timeout(None))
    except FlotillaError as error:
        if error.code == "closed":
            yield from leave(cluster, claim.name, claim.owner, claim.token, LEAVE_SECONDS)
        elif error.code != "lock_lost" and request.after_loss is not None:
            yield from request.after_loss(claim.renewed)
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
    request = replace(request, silence=max(0.25, claim.ttl / 10), members=("token",))
    yield from call(cluster, request, timeout)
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
            if error.code == "closed" or (error.code == "lock_lost" and not claim.is_finishing):
                break
    if not claim.is_over:
        claim.loss = reason
    return not claim.is_over


def release(cluster: Cluster, claim: Claim, *, check: bool) -> Plan[None]:
    """Ends a claim. With `check`, raises if it was lost before."""
    claim.check_process()
    if claim.is_settled or claim.has_timed_out:
        return
    if claim.remaining == 0 and not claim.is_over:
        claim.loss = claim.loss or "it was not renewed in time"
    # After its remaining time, the lock is free without a release.
    timeout = min(cluster.timeout(None), max(claim.remaining, LEAVE_SECONDS))
    claim.is_over = True
    failure = yield from leave(cluster, claim.name, claim.owner, claim.token, timeout)
    claim.is_settled = True
    if not is_gone(failure):
        end = claim.renewed + claim.ttl
        yield Detach(leave_later(cluster, claim.name, claim.owner, claim.token, end))
    claim.loss = claim.loss or (str(failure) if isinstance(failure, LockLostError) else None)
    if check and claim.loss is not None:
        claim.check()


def finish(cluster: Cluster, claim: Claim, writes: Iterable[Operation] = ()) -> Plan[None]:
    """Deletes a job, and applies `writes` in the same step, unless the job is no longer ours."""
    claim.check_process()
    was_unsure = claim.may_be_finished
    claim.is_finishing = True
    claim.may_be_finished = True
    try:
        if operations := list(writes):
            yield from _commit(cluster, claim, [Delete(claim.name), *operations])
        else:
            query: Document = {"key64": key64(claim.name), "token": claim.token}
            request = Request("DELETE", "/v1/queues", query, urgent=True, members=("deleted",))
            yield from combined(call(cluster, request.once(None)))
        claim.is_over = claim.is_settled = True
    except NotDoneError:
        claim.may_be_finished = was_unsure
        raise
    finally:
        claim.is_finishing = False


def _commit(cluster: Cluster, claim: Claim, operations: list[Operation]) -> Plan[None]:
    """Waits for the user's rate limit as long as the job is held, so that it does not run again."""
    while True:
        try:
            with naming_keys(operations):
                yield from txn(cluster, operations, fence=claim)
            return
        except NotDoneError as error:
            if error.code != "rate_limited" or claim.remaining == 0:
                raise
        yield Sleep(_LIMITED_SECONDS)


def complete(cluster: Cluster, claim: Claim) -> Plan[None]:
    """Finishes the job of a block that has ended, unless it has failed or its claim is lost."""
    if claim.is_over:
        return
    if claim.failure is not None:  # Its options were refused.
        yield from fail(cluster, claim, claim.failure)
        return
    if claim.has_seen_loss:
        reason = claim.loss or "it was not renewed in time"
        fate = "may stay" if claim.may_be_finished else "stays"
        raise LockLostError(f"the job {claim.name!r} {fate} in the queue: {reason}", "lock_lost")
    yield from finish(cluster, claim)


JobState = Literal["waiting", "delayed", "failed", "expiring"]


def fail(
    cluster: Cluster,
    claim: Claim,
    error: BaseException | str,
    *,
    final: bool = False,
    delay: Duration | None = None,
    at: datetime | None = None,
) -> Plan[JobState]:
    """Reports that an attempt has failed, and ends the claim."""
    claim.check_process()
    claim.failure = error
    wish: dict[str, object] = {"final": True} if final else {}
    if delay is not None:
        wish["delay"] = duration_text(delay)
    if at is not None:
        wish["at"] = time_text(at)
    if len(wish) > 1:
        raise ValueError("give only one of final, delay and at")
    body = {"error": failure_text(error)}
    claim.is_finishing = True
    try:
        try:
            return (yield from _report(cluster, claim, {**body, **wish}))
        except NotDoneError as refusal:
            if not wish or refusal.code != "bad_request":
                raise
            text = "the job %r fails in the usual way, because a node refuses `%s`: %s"
            logger.warning(text, claim.name, *wish, refusal)
        state = yield from _report(cluster, claim, body)
    finally:
        # If the report is lost, the claim must expire. A release would not count as an attempt.
        claim.is_over = claim.is_settled = True
    if state == "waiting":
        yield Sleep(_REFUSED_PAUSE)
    return state


def _report(cluster: Cluster, claim: Claim, body: Document) -> Plan[JobState]:
    query: Document = {"key64": key64(claim.name), "token": claim.token}
    request = Request("PATCH", "/v1/queues", query, body=body, urgent=True, members=("state",))
    claim.state = (yield from call(cluster, request.once(None))).json()["state"]
    return cast(JobState, claim.state)


def fail_block(cluster: Cluster, claim: Claim, error: object) -> Plan[None]:
    """Reports the exception of a block. `KeyboardInterrupt` and the like are no failures."""
    is_crash = isinstance(error, SystemExit) and bool(error.code) and not is_interruption(error)
    if claim.retries and (isinstance(error, Exception) or is_crash) and not claim.is_over:
        with contextlib.suppress(FlotillaError):
            yield from fail(cluster, claim, cast(BaseException, error))


def holder(cluster: Cluster, name: Key, *, timeout: Duration | None = None) -> Plan[Holder | None]:
    """Returns who holds a lock, or None if it is free."""
    request = Request("GET", "/v1/locks", {"key64": key64(name)}, members=("holder",))
    answer = yield from call(cluster, request, timeout)
    found = answer.json()["holder"]
    return Holder(found["owner"], int(found["token"]), value_of(found) or b"") if found else None


def enqueue(
    cluster: Cluster,
    prefix: Key,
    value: Value,
    *,
    delay: Duration | None = None,
    at: datetime | None = None,
    content_type: str | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Plan[str]:
    """Adds a job, and returns its key. The key begins with the time, so it sorts after others.

    Calls with the same `idempotency_key` add only one job.
    """
    check_queue(prefix)
    number = next(_job_numbers) % 1_000_000
    name = f"{time.time_ns() // 1_000_000:015d}-{number:06d}-{unique_name()[:8]}"
    # A generated idempotency key has the name of the job, so a repetition needs no further request.
    once = checked_name(idempotency_key) or f"job:{name}"
    if generated := re.fullmatch(r"job:(\d{15}-.*)", once):
        key = key_text(prefix) + generated[1]
    else:
        key = yield from _first_key(cluster, prefix, name, once, timeout)
    try:
        yield from combined(
            keys.put(
                cluster,
                key,
                value,
                delay=delay,
                at=at,
                content_type=content_type,
                idempotency_key=once,
                timeout=timeout,
            )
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
    document = (yield from call(cluster, request, timeout)).json()
    if not document.keys() & {"key", "key64"}:
        raise OutcomeUnknownError("the answer does not come from a Flotilla node", "bad_answer")
    return key_of(document)
