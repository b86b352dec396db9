"""The rules of `work`: what a worker takes, what becomes of each job, and when it ends."""

import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from . import claims, job_code, queues
from .calls import Cluster
from .claims import Claim, Policy
from .errors import FlotillaError, LockLostError, NotDoneError, OutcomeUnknownError
from .failure_text import failure_text
from .outages import Outages, logger
from .runtime import monotonic
from .steps import Plan, Sleep
from .unlocking import TakeOwner
from .values import Duration, Key, key_bytes, key_text, seconds

_CONCURRENCY_MAX = 1000
#: The most jobs that a node hands out in one answer.
_COUNT_MAX = 100
_POLL_SECONDS_MIN = 0.05
_POLL_SECONDS_MAX = 1.0
_FINISH_SECONDS = 60.0
_PAUSE_SECONDS = 0.1
_STATE_TEXTS = {
    "waiting": "it returns to the queue",
    "delayed": "it returns after a delay",
    "failed": "it is now a dead letter",
    "expiring": "its time to live ends before the next attempt",
}


class Stop(Protocol):
    def is_set(self) -> bool: ...


@dataclass(frozen=True)
class Options:
    """The arguments of `work` that both clients share."""

    ttl: Duration
    policy: Policy
    concurrency: int | None
    job_timeout: Duration | None
    until_empty: bool
    stop: Stop | None


class Worker:
    """The state of one call of `work`.

    A driver starts a `take` for the slots that it can `reserve`. For each job it runs `admit`, the
    program's function and `settle`, and then releases the claim if that has not ended. One thread
    makes all calls that count slots.
    """

    def __init__(self, cluster: Cluster, prefix: Key, options: Options):
        self.slots = 1 if options.concurrency is None else options.concurrency
        if not 1 <= self.slots <= _CONCURRENCY_MAX:
            raise ValueError(f"the concurrency must be from 1 to {_CONCURRENCY_MAX}")
        self.job_timeout = None if options.job_timeout is None else seconds(options.job_timeout)
        if self.job_timeout is not None and not 0 < self.job_timeout < float("inf"):
            raise ValueError("job_timeout must be finite and above 0")
        self._cluster = cluster
        self._prefix = key_bytes(prefix)
        self._options = options
        self._retries = options.policy.retries
        self._query = claims.take_query(prefix, options.ttl, options.policy)
        self._outages = Outages(cluster, f"the worker of {key_text(prefix)!r}")
        self._can_observe_stop = options.stop is None or job_code.observe(options.stop)
        self._bystanders = {threading.main_thread().ident, threading.get_ident()}
        self.is_taking = False
        self._reserved = 0
        self._running = 0
        self._look = _POLL_SECONDS_MIN
        self._was_empty = False
        self._is_ending = False
        #: The first of them is the exception of `work`.
        self.errors: list[BaseException] = []

    def is_stopped(self) -> bool:
        stop = self._options.stop
        if stop is not None and job_code.is_set(stop):
            self._is_ending = True
        return self._is_ending

    def end(self, error: BaseException | None = None) -> None:
        """Lets the worker take no more jobs."""
        if error is not None:
            self.errors.append(error)
        self._is_ending = True

    def reserve(self) -> int:
        """Returns the number of jobs for a take that must start now, or 0. It serves all slots."""
        count = min(self.slots - self._reserved - self._running, _COUNT_MAX)
        if count == 0 or self.is_taking or self.is_stopped():
            return 0
        self.is_taking = True
        self._reserved += count
        return count

    def take_ended(self, reserved: int, taken: int) -> None:
        self.is_taking = False
        self._reserved -= reserved
        self._running += taken

    def job_ended(self) -> None:
        self._running -= 1

    def take(self, count: int) -> Plan[list[Claim]]:
        """Returns up to `count` jobs, or none after some seconds. Raises if the worker must end."""
        try:
            taken = yield from self._take(count)
            if not taken and self._options.until_empty:
                yield from self._end_if_empty()
        except FlotillaError as error:
            if not self.is_stopped():
                yield from self._outages.wait_out(error)
            return []
        self._outages.end()
        if taken:
            self._look = _POLL_SECONDS_MIN
            self._was_empty = False
        return taken

    def _take(self, count: int) -> Plan[list[Claim]]:
        ttl = seconds(self._options.ttl)
        wait = self._look if self._options.until_empty else claims.take_wait(ttl)
        # The first take does not wait, so that a wrong address fails within the usual time.
        wait = wait if self._cluster.was_accepted else 0
        taker = TakeOwner(self._cluster, self._prefix)
        sent = monotonic()
        taken = yield from claims.take_several(self._cluster, taker, self._query, count, ttl, wait)
        if not taken and monotonic() - sent < wait / 2:
            yield Sleep(_PAUSE_SECONDS)  # A node at its limit of waiting requests answers at once.
        return taken

    def _end_if_empty(self) -> Plan[None]:
        """Needs two empty lists in a row, because a job can add another behind a list's back."""
        is_empty = self._running == 0 and (yield from queues.is_idle(self._cluster, self._prefix))
        if is_empty and self._was_empty:
            self.end()
        self._was_empty = is_empty
        self._look = _POLL_SECONDS_MIN if is_empty else min(2 * self._look, _POLL_SECONDS_MAX)

    def admit(self, claim: Claim) -> Plan[bool]:
        """Returns whether the function may start."""
        if not self.is_stopped():
            try:
                yield from claims.refresh(self._cluster, claim)
                return True
            except FlotillaError as error:
                logger.warning("the job %r returns before its start: %s", claim.name, error)
        return False

    def watch(self, claim: Claim) -> Callable[[], None]:
        """Notes on the claim if its function may have seen `stop`. Returns what ends that."""

        def note() -> None:
            claim.has_seen_stop = True

        return job_code.Run(self._options.stop, self._bystanders, note).end

    def settle(self, claim: Claim, result: object, error: BaseException | None) -> Plan[None]:
        """Finishes a job only if its function has certainly done the work, or reports `error`."""
        stop = self._options.stop
        if not self._can_observe_stop and stop is not None and stop.is_set():
            claim.has_seen_stop = True
        if error is not None:
            yield from self._after_error(claim, error)
        elif (mistake := job_code.mistake_in(result)) is not None:
            self.end(mistake)
        elif claim.failure is not None:
            yield from self._fail(claim, claim.failure, None)
        elif claim.is_over:
            return
        elif claim.has_seen_stop or claim.has_seen_loss:
            why = "stop is set" if claim.has_seen_stop else f"its claim is lost ({_loss(claim)})"
            text = "the job %r stays in the queue, because its function may have left early: %s. %s"
            logger.warning(text, claim.name, why, "Call job.finish() if the work is done.")
        else:
            yield from self._finish(claim)

    def time_out(self, claim: Claim) -> Plan[None]:
        """Decides at once that a running job has failed, and returns the plan that reports it."""
        message = f"the job has not ended within {self.job_timeout:g} s"
        error = _error_about(claim, NotDoneError(message, "job_timeout"))
        claim.loss = claim.loss or message
        claim.has_timed_out = True
        if not self._retries:
            self.end(error)
        return self._fail(claim, message, None)

    def _after_error(self, claim: Claim, error: BaseException) -> Plan[None]:
        is_exit = isinstance(error, SystemExit) and claim.is_over
        if is_exit or job_code.is_interruption(error):
            self.end(error)
        elif not (self._retries or isinstance(error, LockLostError)):
            if self.errors:  # `work` raises only the first one.
                logger.error("the job %r has failed", claim.name, exc_info=error)
            self.end(error)
        elif self._retries and not (claim.has_seen_stop or claim.has_seen_loss):
            yield from self._fail(claim, error, error)
        else:
            logger.warning("the job %r was broken off, and stays", claim.name, exc_info=error)
            if not self.is_stopped():
                yield Sleep(_PAUSE_SECONDS)  # The job returns at once, and may fail again.

    def _fail(
        self, claim: Claim, error: BaseException | str, trace: BaseException | None
    ) -> Plan[None]:
        fate = _STATE_TEXTS.get(claim.state or "", "its function had ended the claim before")
        if not claim.is_over:
            try:
                state = yield from claims.fail(self._cluster, claim, error)
                fate = _STATE_TEXTS.get(state, f"its state is {state}")
            except FlotillaError as failure:
                fate = f"it returns when its claim has expired: {failure}"
        text = "attempt %d of the job %r has failed%s; %s"
        reason = f" ({failure_text(error)})" if trace is None else ""
        logger.error(text, claim.attempt, claim.name, reason, fate, exc_info=trace)

    def _finish(self, claim: Claim) -> Plan[None]:
        """Goes on after the claim counts as lost, because none expires while nodes are down."""
        was_late = claim.is_overdue
        end = monotonic() + max(claim.ttl, _FINISH_SECONDS)
        while True:
            try:
                yield from claims.finish(self._cluster, claim)
                return
            except LockLostError:
                claim.is_over = claim.is_settled = True
                # The function, or a request whose answer was lost, may have deleted the job.
                if was_late or (yield from queues.may_have(self._cluster, claim.name)):
                    text = "the job %r has lost its claim, and may run again: %s"
                    logger.warning(text, claim.name, _loss(claim))
                return
            except FlotillaError as error:
                if self.is_stopped() or self._cluster.is_closed or monotonic() > end:
                    text = "the job %r is done, but may run again: no node has confirmed it: %s"
                    logger.warning(text, claim.name, error)
                    return
                yield from self._outages.wait_out(_error_about(claim, error))


def _error_about(claim: Claim, error: FlotillaError) -> FlotillaError:
    """Returns an error that says "not done" only if no request may have finished the job."""
    if claim.may_be_finished and isinstance(error, NotDoneError):
        return OutcomeUnknownError(str(error), error.code, error.problem)
    return error


def _loss(claim: Claim) -> str:
    if claim.is_overdue:
        return (
            "it was not renewed in time; a job that blocks the event loop or the interpreter for "
            f"{claim.ttl:g} s needs a longer ttl"
        )
    return claim.loss or "a node has refused its token"
