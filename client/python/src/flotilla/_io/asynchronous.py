"""Carries out plans with asyncio."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from time import monotonic
from typing import Any, TypeVar

import httpx

from .._core.errors import Miss
from .._core.steps import Answer, Emit, Flow, Outcome, Plan, Read, Send, Sleep, Step
from . import http
from .settings import Settings
from .source import SourceError

T = TypeVar("T")

#: A call that has got its turn needs this time for its answer. Otherwise it is better not sent.
_ANSWER_SECONDS = 0.25
_UNSENT = Miss("timeout", "the call has waited too long behind others of this client")


class _Stream:
    """Reads a body in a task, because a timeout of httpx would end the connection."""

    def __init__(self, step: Send, response: httpx.Response):
        self._response = response
        self._pieces: asyncio.Queue[bytes | Miss] = asyncio.Queue(4)
        self._task = asyncio.create_task(self._pump(step))

    async def _pump(self, step: Send) -> None:
        end = http.ENDED
        try:
            async for piece in self._response.aiter_raw():
                await self._pieces.put(piece)
        except http.NETWORK_ERRORS as error:
            end = http.miss_of(step, error)
        await self._pieces.put(end)

    async def read(self, seconds: float) -> bytes | Miss | None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                return await self._pieces.get()
        return None

    def poll(self) -> bytes | Miss | None:
        return None if self._pieces.empty() else self._pieces.get_nowait()

    async def close(self) -> None:
        self._task.cancel()
        await asyncio.wait([self._task], timeout=1)
        await self._response.aclose()


class Items(AsyncIterator[T]):
    """The items of a flow. Each step is a task, so a cancelled wait neither ends nor skips it."""

    def __init__(
        self, flow: Flow[T], perform: Callable[[Step, list[_Stream]], Coroutine[Any, Any, Outcome]]
    ):
        self._flow, self._perform = flow, perform
        self._streams: list[_Stream] = []
        self._running: tuple[Step, asyncio.Task[Outcome]] | None = None
        self._turn = asyncio.Lock()

    async def __anext__(self) -> T:
        async with self._turn:
            while True:
                outcome = await self._outcome(*self._running) if self._running else None
                self._running = None
                try:
                    step = self._flow.send(outcome)
                except StopIteration:
                    raise StopAsyncIteration from None
                if isinstance(step, Emit):
                    return step.item
                self._running = step, asyncio.create_task(self._perform(step, self._streams))

    async def _outcome(self, step: Step, task: asyncio.Task[Outcome]) -> Outcome:
        await asyncio.wait([task])
        if self._running is None:
            return None  # Another task has closed the flow.
        # After a cancelled wait, the read may have given up long ago.
        return task.result() or (self._streams[0].poll() if isinstance(step, Read) else None)

    async def aclose(self) -> None:
        self._flow.close()
        if self._running is not None:
            (_, task), self._running = self._running, None
            task.cancel()
            await asyncio.wait([task], timeout=1)
        while self._streams:
            await self._streams.pop().close()


def _closer() -> Callable[[str, dict[str, Any]], Awaitable[None]]:
    """Returns a `trace` that closes the socket of a cancelled handshake, as httpcore does not."""
    opened = []

    async def trace(event: str, details: dict[str, Any]) -> None:
        if event == "connection.connect_tcp.complete":
            opened.append(details["return_value"])
        elif event == "connection.start_tls.failed":
            await opened.pop().aclose()

    return trace


class AsyncDriver:
    def __init__(self, settings: Settings):
        self._settings = settings
        self._transport = httpx.AsyncHTTPTransport(**http.transport_options(settings))
        self._turns = asyncio.Semaphore(http.CONNECTIONS)
        self._is_closed = False

    async def close(self) -> None:
        self._is_closed = True
        await self._transport.aclose()

    async def run(self, plan: Plan[T]) -> T:
        outcome: Outcome = None
        while True:
            try:
                step = plan.send(outcome)
            except StopIteration as end:
                result: T = end.value
                return result
            outcome = await self._perform(step, [])

    def iterate(self, flow: Flow[T]) -> Items[T]:
        return Items(flow, self._perform)

    async def _perform(self, step: Step, streams: list[_Stream]) -> Outcome:
        if isinstance(step, Sleep):
            await asyncio.sleep(step.seconds)
            return None
        if isinstance(step, Read):
            return http.CLOSED if self._is_closed else await streams[0].read(step.seconds)
        if step.stream and streams:
            await streams.pop().close()
        needs_turn = not (step.urgent or step.stream)
        if needs_turn and not await self._get_turn(step):
            return _UNSENT
        try:
            return http.CLOSED if self._is_closed else await self._send(step, streams)
        except http.NETWORK_ERRORS as error:
            return http.miss_of(step, error)
        except SourceError as error:
            return http.source_miss(error)
        finally:
            if needs_turn:
                self._turns.release()

    async def _get_turn(self, step: Send) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(step.deadline - monotonic() - _ANSWER_SECONDS):
                return await self._turns.acquire()
        return False

    async def _send(self, step: Send, streams: list[_Stream]) -> Answer | Miss:
        request = http.request_of(step, self._settings, is_async=True)
        if isinstance(request, Miss):
            return request
        if request.url.scheme == "https":
            request.extensions["trace"] = _closer()
        response = await self._transport.handle_async_request(request)
        if http.is_stream(step, request, response):
            streams.append(_Stream(step, response))
            return http.answer_of(response, [])
        pieces, received = [], 0
        async with contextlib.aclosing(response):
            async for piece in response.aiter_raw():
                pieces.append(piece)
                received += len(piece)
                if miss := http.excess(step, response, received):
                    return miss
        return http.answer_of(response, pieces)
