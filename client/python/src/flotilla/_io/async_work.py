"""Carries out `work` with tasks."""

import asyncio
import concurrent.futures
import contextlib
import inspect
from collections.abc import Callable, Coroutine
from typing import Any, Generic, Protocol, TypeAlias, TypeVar

from .._core import job_code
from .._core.claims import Claim
from .._core.worker import Worker
from .asynchronous import AsyncDriver, CancelShield
from .waits import SLICE_SECONDS


class _Job(Protocol):
    _lost: asyncio.Event

    def release(self) -> Coroutine[Any, Any, None]: ...

    async def _catch_up(self) -> None: ...


J = TypeVar("J", bound=_Job)
#: What a function has returned, and what it has raised.
_Ending: TypeAlias = tuple[object, BaseException | None]

#: Time that a function has for its clean-up after `job_timeout`, before the next job starts.
_CLEAN_UP_SECONDS = 1.0


class AsyncWork(Generic[J]):
    """Each take and each job has a task.

    Each call of the function has another one. So a `CancelledError` that the function raises by
    itself is a failure of the job, and no cancellation of the worker.
    """

    def __init__(
        self,
        driver: AsyncDriver,
        worker: Worker,
        function: Callable[[J], object],
        job_of: Callable[[Claim], J],
    ):
        job_code.check_function(function, can_await=True)
        self._driver = driver
        self._worker = worker
        self._function = function
        self._job_of = job_of
        self._changed = asyncio.Event()
        self._tasks = set[asyncio.Task[None]]()
        #: The tasks that a stop cancels, and those that only a cancellation of the worker does.
        self._waiting = set[asyncio.Task[None]]()
        self._serving = set[asyncio.Task[None]]()

    async def run(self, stop: asyncio.Event | None) -> None:
        worker = self._worker
        if stop is not None:
            self._start(self._waiting, self._await_stop(stop))
        try:
            while not worker.is_stopped():
                if reserved := worker.reserve():
                    self._start(self._waiting, self._take(reserved))
                await self._changed.wait()
                self._changed.clear()
            for task in self._waiting:
                task.cancel()
            while self._tasks:
                await asyncio.wait(self._tasks)
        finally:
            worker.end()
            await self._give_back()
        if worker.errors:
            error = worker.errors[0]
            if isinstance(error, asyncio.CancelledError):
                # Raised as it is, it would pass for a cancellation of the worker.
                raise RuntimeError("a task of the worker or of its job was cancelled") from error
            raise error

    async def _give_back(self) -> None:
        """Ends all tasks. A further cancellation reaches them, and is raised after their end."""
        cancellation = None
        while self._tasks:
            for task in self._waiting | self._serving:
                # `asyncio.run` cancels all tasks at its end.
                if cancellation is not None or not task.cancelling():
                    task.cancel()
            try:
                await asyncio.wait(self._tasks)
            except asyncio.CancelledError as error:
                cancellation = error
        if cancellation is not None:
            raise cancellation

    def _start(
        self, kind: set[asyncio.Task[None]], work: Coroutine[Any, Any, None]
    ) -> asyncio.Task[None]:
        def on_done(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            kind.discard(task)
            self._changed.set()
            if not task.cancelled():
                if (error := task.exception()) is not None:
                    self._worker.end(error)
            elif not self._worker.is_stopped():
                self._worker.end(asyncio.CancelledError())

        task = asyncio.create_task(work)
        self._tasks.add(task)
        kind.add(task)
        task.add_done_callback(on_done)
        return task

    async def _await_stop(self, stop: asyncio.Event) -> None:
        if inspect.iscoroutinefunction(stop.wait):
            await stop.wait()
            self._worker.end()
        # The wait of a `threading.Event` would block the event loop.
        while not self._worker.is_stopped():  # noqa: ASYNC110
            await asyncio.sleep(SLICE_SECONDS)

    async def _take(self, count: int) -> None:
        with CancelShield() as delay:
            taken = await self._driver.run(self._worker.take(count), delay)
            self._worker.take_ended(count, len(taken))
            for claim in taken:
                self._start_job(self._job_of(claim), claim)

    def _start_job(self, job: J, claim: Claim) -> None:
        def release_if_unserved(_task: object) -> None:
            """A task that is cancelled before its start does not run its `finally`."""
            if not claim.is_over:
                self._start(set(), job.release())

        self._start(self._serving, self._serve(job, claim)).add_done_callback(release_if_unserved)

    async def _serve(self, job: J, claim: Claim) -> None:
        worker = self._worker
        try:
            if await self._driver.run(worker.admit(claim)):
                await self._run_job(job, claim)
        finally:
            await job.release()
            worker.job_ended()

    async def _run_job(self, job: J, claim: Claim) -> None:
        call = asyncio.create_task(self._call(job, claim))
        try:
            await asyncio.wait([call], timeout=self._worker.job_timeout)
        except asyncio.CancelledError:
            # The job stays, even if its function swallows the cancellation and returns.
            while not call.done():
                call.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.wait([call])
            # An exit in a task of the function ends the event loop before the function raises it.
            if not call.cancelled() and isinstance(call.result()[1], SystemExit):
                await self._driver.run_change(self._worker.settle(claim, *call.result()))
            raise
        if call.done():
            await self._driver.run_change(self._worker.settle(claim, *call.result()))
            return
        report = self._worker.time_out(claim)
        job._lost.set()
        call.cancel()
        await self._driver.run_change(report)
        await asyncio.wait([call], timeout=_CLEAN_UP_SECONDS)

    async def _call(self, job: J, claim: Claim) -> _Ending:
        unwatch = self._worker.watch(claim)
        try:
            result = self._function(job)
            if inspect.isawaitable(result):
                result = await result
            # The work goes on elsewhere.
            while (rest := _rest_of(result)) is not None:
                result = await rest
            await job._catch_up()
            return result, None
        except BaseException as error:
            return None, error
        finally:
            unwatch()


def _rest_of(result: object) -> Coroutine[Any, Any, object] | asyncio.Future[object] | None:
    if isinstance(result, concurrent.futures.Future):
        return asyncio.wrap_future(result)
    return result if inspect.iscoroutine(result) or asyncio.isfuture(result) else None
