"""Carries out `work` with threads."""

import contextlib
import contextvars
import functools
import queue
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Generic, TypeAlias, TypeVar

from .._core import job_code
from .._core.calls import Cluster, this_process
from .._core.claims import Claim
from .._core.outages import logger
from .._core.worker import Worker
from .blocking import ClaimThread, run, run_change
from .connections import Pool
from .waits import SLICE_SECONDS, start_thread

J = TypeVar("J")
#: What a function has returned, and what it has raised.
_Ending: TypeAlias = tuple[object, BaseException | None]

#: Nothing can end a thread. Beyond this number, a function that hangs keeps its slot.
_ABANDONED_MAX = 100


class Work(Generic[J]):
    """The caller's thread counts the slots, and runs the jobs itself if there is only one.

    Each take has a thread, so that no signal handler can interrupt it between a grant and the
    `ClaimThread` of the job. Other threads change the counts by putting a function into `_events`.
    """

    def __init__(
        self,
        pool: Pool,
        cluster: Cluster,
        worker: Worker,
        function: Callable[[J], object],
        job_of: Callable[[ClaimThread, Claim], J],
    ):
        job_code.check_function(function, can_await=False)
        self._pool = pool
        self._cluster = cluster
        self._worker = worker
        self._function = function
        self._job_of = job_of
        self._process = this_process()
        self._events = queue.SimpleQueue[Callable[[], None]]()
        # gevent may patch queues and leave threads unpatched, which cannot wait for them then.
        self._ready = deque[Claim | None]()
        self._ready_count = threading.Semaphore(0)
        self._takes = set[object]()
        self._keepers: dict[int, ClaimThread] = {}
        self._abandoned: set[threading.Thread] = set()

    def run(self) -> None:
        worker = self._worker
        count = worker.slots if worker.slots > 1 else 0
        threads = ThreadPoolExecutor(worker.slots)
        try:
            for _ in range(count):
                threads.submit(self._serve_all)
            while not worker.is_stopped() or worker.is_taking:
                if reserved := worker.reserve():
                    start_thread(functools.partial(self._take, reserved))
                self._handle_events()
        finally:
            if self._process == this_process():
                worker.end()
                for _ in range(count):
                    self._pass_on(None)
                threads.shutdown()
                self._give_back()
        if worker.errors:
            raise worker.errors[0]

    def _handle_events(self) -> None:
        """Handles all that have arrived, so that one take serves the slots that they free."""
        try:
            event = self._events.get(timeout=SLICE_SECONDS)
        except queue.Empty:
            return
        event()
        while not self._events.empty():
            self._events.get()()

    def _give_back(self) -> None:
        """After an interruption, takes may be running, and jobs may not have reached a thread."""
        while self._takes:
            with contextlib.suppress(queue.Empty):
                self._events.get(timeout=SLICE_SECONDS)
        for keeper in list(self._keepers.values()):
            keeper.end()

    def _take(self, count: int) -> None:
        worker = self._worker
        own = object()
        self._takes.add(own)
        taken = []
        try:
            for claim in run(self._pool, worker.take(count), worker.is_stopped):
                keeper = self._keepers[id(claim)] = ClaimThread(self._pool, self._cluster, self)
                keeper.adopt(claim)
                taken.append(claim)
        except BaseException as error:
            worker.end(error)
        self._takes.discard(own)
        self._events.put(functools.partial(self._hand_out, count, taken))

    def _hand_out(self, reserved: int, taken: list[Claim]) -> None:
        self._worker.take_ended(reserved, len(taken))
        for claim in taken:
            if self._worker.slots == 1:
                self._serve(claim)
            else:
                self._pass_on(claim)

    def _pass_on(self, claim: Claim | None) -> None:
        """Gives a job to one of the threads, or ends one."""
        self._ready.append(claim)
        self._ready_count.release()

    def _serve_all(self) -> None:
        while self._ready_count.acquire() and (claim := self._ready.popleft()) is not None:
            try:
                self._serve(claim)
            except BaseException as error:
                if claim.is_inherited:
                    raise
                self._worker.end(error)

    def _serve(self, claim: Claim) -> None:
        worker = self._worker
        keeper = self._keepers[id(claim)]
        try:
            if not run(self._pool, worker.admit(claim)):
                return
            job = self._job_of(keeper, claim)
            if worker.job_timeout is None:
                self._settle(claim, self._call(job, claim))
            else:
                self._serve_in_time(job, claim, keeper)
        finally:
            keeper.end()
            del self._keepers[id(claim)]
            self._events.put(worker.job_ended)

    def _serve_in_time(self, job: J, claim: Claim, keeper: ClaimThread) -> None:
        endings: list[_Ending] = []
        context = contextvars.copy_context()
        thread = threading.Thread(
            target=lambda: endings.append(context.run(self._call, job, claim)), daemon=True
        )
        try:
            thread.start()
            thread.join(min(self._worker.job_timeout or 0, threading.TIMEOUT_MAX))
        except BaseException:
            keeper.lost.set()
            raise
        if endings:
            self._settle(claim, endings[0])
            return
        report = self._worker.time_out(claim)
        keeper.lost.set()
        run_change(self._pool, report)
        self._abandoned.add(thread)
        if self._count_abandoned() > _ABANDONED_MAX:
            logger.error("more than %d functions of jobs hang; a slot waits", _ABANDONED_MAX)
            while self._count_abandoned() > _ABANDONED_MAX and not self._worker.is_stopped():
                threading.Event().wait(SLICE_SECONDS)

    def _count_abandoned(self) -> int:
        self._abandoned -= {each for each in self._abandoned.copy() if not each.is_alive()}
        return len(self._abandoned)

    def _call(self, job: J, claim: Claim) -> _Ending:
        unwatch = self._worker.watch(claim)
        try:
            result = self._function(job)
            # The work goes on elsewhere.
            while isinstance(result, Future):
                result = result.result()
            return result, None
        except BaseException as error:
            return None, error
        finally:
            unwatch()

    def _settle(self, claim: Claim, ending: _Ending) -> None:
        result, error = ending
        if claim.is_inherited and error is not None:
            raise error
        claim.check_process()
        run_change(self._pool, self._worker.settle(claim, result, error))
