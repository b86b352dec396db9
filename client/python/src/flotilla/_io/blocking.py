"""Carries out plans with blocking calls."""

import contextlib
import queue
import select
import sys
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from typing import TypeVar

from .._core import claims
from .._core.calls import Cluster, this_process
from .._core.errors import FlotillaError, NotDoneError
from .._core.steps import Detach, Emit, Flow, Outcome, Plan, Send, Step
from .._core.values import Duration
from .combining import Combiner
from .connections import Pool
from .exchange import Exchange
from .waits import POLL_SECONDS, SLICE_SECONDS, Wait, Waiting, Wakeup, pass_signal, start_thread

T = TypeVar("T")


def run(pool: Pool, plan: Plan[T], is_stopped: Callable[[], bool] = bool) -> T:
    return _run(Exchange(pool, is_stopped), plan, _sleep)


def run_change(pool: Pool, plan: Plan[T], timeout: Duration | None = None) -> T:
    """Like `run`, for a plan that changes something. `close` lets it end."""
    with pool.change(timeout) as change:
        return _run(Exchange(pool, change=change), plan, _sleep)


def close_pool(pool: Pool) -> None:
    """A signal handler cannot wait for the change that it has interrupted, which goes on later."""
    pool.close()
    while pool.has_changes(except_of_thread=threading.get_ident()):
        _sleep(POLL_SECONDS)
    pool.close()


def detach(pool: Pool, plan: Plan[None]) -> None:
    try:
        start_thread(lambda: run(pool, plan))
    except RuntimeError as error:  # Python 3.12 starts no thread in `atexit`.
        pass_signal(error)


def _sleep(seconds: float) -> None:
    """The tests of a program may have replaced `time.sleep`. gevent may leave threads unpatched."""
    if sys.platform == "win32":  # Its `select` needs a socket.
        threading.Event().wait(seconds)
    else:
        select.select([], [], [], seconds)


def _run(exchange: Exchange, plan: Plan[T], pause: Callable[[float], None]) -> T:
    outcome: Outcome = None
    while True:
        try:
            step = plan.send(outcome)
        except StopIteration as end:
            result: T = end.value
            return result
        outcome = _perform(exchange, step, pause)


def _perform(exchange: Exchange, step: Step, pause: Callable[[float], None]) -> Outcome:
    if isinstance(step, Detach):
        detach(exchange.pool, step.plan)
        return None
    if isinstance(step, Send) and step.combines:
        combiner = _combiner_of(exchange.pool)
        with combiner.counted():
            outcome = _drive(combiner.send(exchange, step), pause)
            return outcome or _drive(exchange.perform(step), pause)
    return _drive(exchange.perform(step), pause)


def _combiner_of(pool: Pool) -> Combiner:
    """A child gets its own, because it lacks the threads that were using that of its parent."""
    found = pool.combiners.get(this_process())
    # Greenlets cannot wait for each other if gevent has left threads unpatched.
    fresh = found or Combiner(pool.settings, threading.get_ident)
    combiner: Combiner = pool.combiners.setdefault(this_process(), fresh)
    return combiner


def _drive(waits: Waiting[Outcome], pause: Callable[[float], None]) -> Outcome:
    with contextlib.closing(waits):
        while True:
            try:
                wait = next(waits)
            except StopIteration as end:
                outcome: Outcome = end.value
                return outcome
            assert isinstance(wait, Wait)
            if wait.descriptor is not None:
                wait.block()
            elif wait.wakeup is not None:
                _listen(wait.wakeup, wait.seconds)
            elif wait.seconds > 0:
                pause(wait.seconds)


def _listen(wakeup: Wakeup, seconds: float) -> None:
    wakeups = queue.SimpleQueue[None]()
    wakeup.listener = lambda: wakeups.put(None)
    if not wakeup.is_awake:
        with contextlib.suppress(queue.Empty):
            wakeups.get(timeout=seconds)


class Items(Iterator[T]):
    """The items of a flow. After an interruption it raises, because an item may have been lost."""

    def __init__(self, pool: Pool, flow: Flow[T], kind: type[Exchange] = Exchange):
        self._flow = flow
        self._closed = closed = list[None]()
        self._exchange = kind(pool, lambda: bool(closed))
        self._is_busy = False
        self._rest = deque[T]()

    def __next__(self) -> T:
        self._exchange.check_process()
        if self._closed:
            raise StopIteration
        if self._is_busy:
            message = "the wait for an earlier item was interrupted, or runs in another thread"
            raise NotDoneError(message, "interrupted")
        self._is_busy = True
        if self._rest:
            item = self._rest.popleft()
            self._is_busy = False
            return item
        try:
            outcome: Outcome = None
            while not isinstance(step := self._flow.send(outcome), Emit):
                outcome = _perform(self._exchange, step, _sleep)
                if self._closed:
                    raise StopIteration
        except BaseException as error:
            self._is_busy = not isinstance(error, StopIteration | FlotillaError)
            self._exchange.close()
            raise
        self._rest.extend(step.rest)
        self._is_busy = False
        return step.item

    def close(self) -> None:
        """A thread that waits for an item closes the connection itself."""
        self._closed.append(None)
        if not self._is_busy:
            self._exchange.close()


class ClaimThread:
    """Obtains, renews and gives back a claim in a thread, where no signal handler can interrupt.

    The program only puts something into a queue to end the claim, which is one step of Python. If
    an interruption prevents even that, the claim ends when `block` is collected.
    """

    def __init__(self, pool: Pool, cluster: Cluster, block: object):
        self.pool = pool
        self.cluster = cluster
        self.lost = threading.Event()
        self._process = this_process()
        self._ends = queue.SimpleQueue[object]()
        self._results = queue.SimpleQueue[claims.Claim | BaseException | None]()
        self._block = weakref.ref(block, self._ends.put)
        self._claim: claims.Claim | None = None
        self._is_running = self._has_ended = False

    def adopt(self, claim: claims.Claim) -> None:
        """Begins to renew a claim that a worker has taken."""
        self._claim = claim
        self._is_running = True
        try:
            start_thread(lambda: self._work(None))
        except RuntimeError:
            self._is_running = False
            raise

    def obtain(self, plan: Plan[claims.Claim]) -> claims.Claim:
        start_thread(lambda: self._work(plan))
        while (result := self._next_result()) is None:
            if self._process != this_process():
                raise NotDoneError("the wait has begun before a fork", "forked")
        if isinstance(result, BaseException):
            raise result
        return result

    def end(self) -> None:
        """Returns when nothing is held any more, or when no node has taken the release."""
        if self._process == this_process():
            self._ends.put(None)
            while self._is_running and not (self._claim and self._claim.is_settled):
                self._next_result()

    def _next_result(self) -> claims.Claim | BaseException | None:
        try:
            return self._results.get(timeout=SLICE_SECONDS)
        except queue.Empty:
            return None

    def _work(self, plan: Plan[claims.Claim] | None) -> None:
        self._is_running = True
        try:
            exchange = Exchange(self.pool, self._is_ending)
            if plan is not None and not self._is_ending():
                self._claim = _run(exchange, plan, self._pause)
                self._results.put(self._claim)
            if self._claim is not None:
                self._hold(exchange, self._claim)
        except BaseException as error:
            self._results.put(error)
        finally:
            self._is_running = False
            self._results.put(None)

    def _hold(self, exchange: Exchange, claim: claims.Claim) -> None:
        is_lost = _run(exchange, claims.keep(self.cluster, claim), self._pause)
        if is_lost and not self._is_ending():
            self.lost.set()
        while not (self._is_ending() or claim.is_settled):
            self._pause(claim.ttl)
        run(self.pool, claims.release(self.cluster, claim, check=False))

    def _is_ending(self) -> bool:
        return self._has_ended or not self._ends.empty()

    def _pause(self, seconds: float) -> None:
        with contextlib.suppress(queue.Empty):
            self._ends.get(timeout=seconds)
            self._has_ended = True
