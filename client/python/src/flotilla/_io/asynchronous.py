"""Carries out plans with asyncio, in whichever event loop is running."""

import asyncio
import contextlib
import functools
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from .._core.calls import this_process
from .._core.errors import Failure
from .._core.runtime import monotonic
from .._core.steps import Detach, Emit, Flow, Outcome, Plan, Read, Send, Step
from .._core.values import Duration
from .blocking import detach
from .combining import PART_BYTES_MAX, Combiner
from .connections import Change, Pool
from .exchange import Exchange
from .waits import POLL_SECONDS, SLICE_SECONDS, Pull, StoppedError, Wait, Waiting

T = TypeVar("T")

#: Ordinary requests that a client sends at a time from one event loop.
_REQUESTS_MAX = 32
#: Requests that may be combined at a time.
_COMBINED_CALLS_MAX = 256
#: A call that has got its slot needs this time for its answer. Otherwise it is better not sent.
_ANSWER_SECONDS = 0.25
#: The longest time for which giving back a claim delays a cancellation.
_DELAY_SECONDS = 3.0
#: `close` lets new tasks begin their changes. Each `wait_for` or `gather` takes a turn of the loop.
_NESTED_TASKS_MAX = 10
_UNSENT = Failure("timeout", "the call has waited too long behind others of this client")


class CancelShield:
    """Holds back cancellations during its block, and raises one at the end.

    A task in the background would not do: the event loop may end with the cancelled task.
    """

    def __init__(self) -> None:
        self._cancellation: asyncio.CancelledError | None = None
        self._end = float("inf")

    def __enter__(self) -> "CancelShield":
        return self

    def __exit__(self, *_: object) -> None:
        if self._cancellation is not None:
            raise self._cancellation from None

    def is_cancelled(self) -> bool:
        return self._cancellation is not None

    async def wait(self, wait: Wait) -> None:
        try:
            await _wait(wait)
        except asyncio.CancelledError as error:
            # A scope of anyio repeats its cancellation, which has a message. Others come once.
            if self._cancellation is None or not error.args:
                self._cancellation = error
            self._end = min(self._end, monotonic() + _DELAY_SECONDS)
        if monotonic() > self._end:
            self.__exit__()


class _Bell:
    """Wakes many tasks with one byte in their loop's socket, which loses signals if it is full."""

    def __init__(self) -> None:
        self._wakes = set[Callable[[], None]]()
        self._has_rung = False

    def ring(self, loop: asyncio.AbstractEventLoop, wake: Callable[[], None]) -> None:
        self._wakes.add(wake)
        if not self._has_rung:
            self._has_rung = True
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                loop.call_soon_threadsafe(self._answer)

    def _answer(self) -> None:
        self._has_rung = False
        while self._wakes:
            self._wakes.pop()()


_bells = WeakKeyDictionary[asyncio.AbstractEventLoop, _Bell]()


async def _wait(wait: Wait) -> None:
    if wait.descriptor is None and wait.wakeup is None:
        return await asyncio.sleep(wait.seconds)
    loop = asyncio.get_running_loop()
    process = this_process()
    thread = threading.get_ident()
    woken = loop.create_future()

    def wake() -> None:
        if not woken.done():
            woken.set_result(None)

    def wake_from_any_thread() -> None:
        if threading.get_ident() == thread:
            wake()
        else:
            bell.ring(loop, wake)

    if wait.wakeup is not None:
        bell = _bells.get(loop) or _bells.setdefault(loop, _Bell())
        wait.wakeup.listener = wake_from_any_thread
        if wait.wakeup.is_awake:
            wake()
    if wait.descriptor is not None:
        try:
            (loop.add_writer if wait.is_write else loop.add_reader)(wait.descriptor, wake)
        except NotImplementedError:  # The default loop of Windows cannot watch a socket.
            return await asyncio.sleep(0.002)
    timer = loop.call_later(wait.seconds, wake)
    try:
        await woken
    finally:
        timer.cancel()
        # A child that collects this coroutine shares the selector with its parent.
        if wait.descriptor is not None and process == this_process():
            (loop.remove_writer if wait.is_write else loop.remove_reader)(wait.descriptor)


async def _pull(pull: Pull) -> bytes | None:
    """The source runs in the task of the program, because it may have scopes of that task open."""
    loop = asyncio.get_running_loop()
    limit = asyncio.timeout(None)
    timer: asyncio.TimerHandle

    def poll() -> None:
        nonlocal timer
        if pull.must_stop():
            limit.reschedule(0)
        else:
            timer = loop.call_later(SLICE_SECONDS, poll)

    timer = loop.call_later(SLICE_SECONDS, poll)
    try:
        async with limit:
            return bytes(memoryview(await anext(pull.pieces)))
    except StopAsyncIteration:
        return None
    except TimeoutError:
        if limit.expired():
            raise StoppedError from None
        raise
    finally:
        timer.cancel()


async def _drive(waits: Waiting[Outcome], delay: CancelShield | None = None) -> Outcome:
    with contextlib.closing(waits):
        try:
            wait = next(waits)
            while True:
                if isinstance(wait, Wait):
                    await (delay.wait if delay else _wait)(wait)
                    wait = next(waits)
                    continue
                try:
                    piece = await _pull(wait)
                except Exception as error:
                    wait = waits.throw(error)
                else:
                    wait = waits.send(piece)
        except StopIteration as end:
            outcome: Outcome = end.value
            return outcome


class AsyncDriver:
    def __init__(self, pool: Pool):
        self.pool = pool
        self._local = threading.local()

    async def close(self) -> None:
        try:
            for _ in range(_NESTED_TASKS_MAX):
                await asyncio.sleep(0)
        finally:
            self.pool.close()
        while self.pool.has_changes():  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)
        self.pool.close()

    async def run_change(
        self, plan: Plan[T], limit: Duration | None = None, delay: CancelShield | None = None
    ) -> T:
        """Like `run`, for a plan that changes something. `close` lets it end."""
        with self.pool.change(limit) as change:
            return await self.run(plan, delay, change)

    async def run(
        self, plan: Plan[T], delay: CancelShield | None = None, change: Change | None = None
    ) -> T:
        """With `delay`, a cancellation only stops the plan, which can still give things back."""
        exchange = Exchange(self.pool, delay.is_cancelled if delay else bool, change)
        outcome: Outcome = None
        while True:
            try:
                step = plan.send(outcome)
            except StopIteration as end:
                result: T = end.value
                return result
            outcome = await self.perform(exchange, step, delay)

    async def perform(
        self, exchange: Exchange, step: Step, delay: CancelShield | None = None
    ) -> Outcome:
        if isinstance(step, Detach):
            detach(self.pool, step.plan)
            return None
        if not isinstance(step, Send):
            return await _drive(exchange.perform(step), delay)
        lanes = self._lanes()
        if not step.combines or (isinstance(step.body, bytes) and len(step.body) > PART_BYTES_MAX):
            return await _in_slot(lanes.slots, step, exchange.perform, delay)
        with lanes.combiner.counted():
            send = functools.partial(lanes.combiner.send, exchange)
            outcome = await _in_slot(lanes.combined_calls, step, send, delay)
            if outcome is None and step.again is not None:
                step = step.again()
            return outcome or await _in_slot(lanes.slots, step, exchange.perform, delay)

    def _lanes(self) -> "_Lanes":
        """A thread runs one loop at a time, and a semaphore serves only one loop."""
        loop = asyncio.get_running_loop()
        if getattr(self._local, "loop", None) is not loop:
            self._local.loop = loop
            self._local.lanes = _Lanes(self.pool)
        lanes: _Lanes = self._local.lanes
        return lanes


class _Lanes:
    """The state that the calls of one event loop share."""

    def __init__(self, pool: Pool):
        self.slots = asyncio.Semaphore(_REQUESTS_MAX)
        self.combined_calls = asyncio.Semaphore(_COMBINED_CALLS_MAX)
        self.combiner = Combiner(pool.settings, object)


async def _in_slot(
    slots: asyncio.Semaphore,
    step: Send,
    send: Callable[[Send], Waiting[Outcome]],
    delay: CancelShield | None,
) -> Outcome:
    if not _needs_slot(step):
        return await _drive(send(step), delay)
    has_waited = slots.locked()
    try:
        async with asyncio.timeout(step.deadline - monotonic() - _ANSWER_SECONDS):
            await slots.acquire()
    except TimeoutError:
        return _UNSENT
    try:
        return await _drive(send(step.again() if has_waited and step.again else step))
    finally:
        slots.release()


def _needs_slot(step: Step) -> bool:
    return isinstance(step, Send) and not (step.urgent or step.stream or step.waits)


class Items(AsyncIterator[T]):
    """The items of a flow. Each step is a task, so a cancelled wait neither ends nor skips it.

    No block ends a list. So its request ends with the wait, and the next wait sends it again.
    """

    def __init__(self, driver: AsyncDriver, flow: Flow[T], kind: type[Exchange] = Exchange):
        self._driver = driver
        self._flow = flow
        self._exchange = kind(driver.pool)
        self._process = this_process()
        self._running: tuple[Step, float, asyncio.Task[Outcome]] | None = None
        self._reading = asyncio.Lock()
        self._rest = deque[T]()

    async def __anext__(self) -> T:
        self._exchange.check_process()
        if self._rest and not self._reading.locked():
            return self._rest.popleft()
        async with self._reading:
            while not self._rest:
                outcome = await self._outcome()
                self._running = None
                try:
                    step = self._flow.send(outcome)
                except StopIteration:
                    self._exchange.close()
                    raise StopAsyncIteration from None
                except BaseException:
                    self._exchange.close()
                    raise
                if isinstance(step, Emit):
                    self._rest.extend(step.rest)
                    return step.item
                self._start(step)
            return self._rest.popleft()

    def _start(self, step: Step) -> None:
        task = asyncio.create_task(self._driver.perform(self._exchange, step))
        self._running = step, monotonic(), task

    async def _outcome(self) -> Outcome:
        while self._running is not None:
            step, began, task = self._running
            if task.cancelled():
                if isinstance(step, Send):
                    step = replace(step, deadline=step.deadline + monotonic() - began, again=None)
                self._start(step)
            elif task.done():
                if task.result() is None and isinstance(step, Read):
                    # After a cancelled wait, the read may have given up long ago.
                    return await _drive(self._exchange.perform(Read(0)))
                return task.result()
            elif task.get_loop() is not asyncio.get_running_loop():
                raise RuntimeError("another event loop is waiting for the next item")
            else:
                try:
                    await asyncio.wait([task])
                except asyncio.CancelledError:
                    if _needs_slot(step):
                        task.cancel()
                    raise
        return None

    async def aclose(self) -> None:
        self._flow.close()
        self._rest.clear()
        running = self._running
        self._running = None
        task: asyncio.Task[Any] | None = running[2] if running else None
        if task is None or task.done() or self._process != this_process():
            self._exchange.close()
            return
        # The socket must leave the selector before it is closed, even if this wait is cancelled.
        task.add_done_callback(lambda _: self._exchange.close())
        task.cancel()
        await asyncio.wait([task], timeout=1)
