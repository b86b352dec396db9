"""Carries out plans with blocking calls."""

import contextlib
import queue
import socket
import threading
from collections.abc import Generator
from typing import Any, TypeVar

import httpx

from .._core.errors import Miss
from .._core.steps import Answer, Emit, Flow, Outcome, Plan, Read, Send, Sleep, Step
from . import http
from .settings import Settings
from .source import SourceError

T = TypeVar("T")


class _Stream:
    """Reads a body in a thread, because a timeout of httpx would end the connection."""

    def __init__(self, step: Send, response: httpx.Response):
        self._socket: socket.socket = response.extensions["network_stream"].get_extra_info("socket")
        self._pieces: queue.Queue[bytes | Miss] = queue.Queue(4)
        self._is_closed = False
        self._thread = threading.Thread(target=self._pump, args=(step, response), daemon=True)
        self._thread.start()

    def _pump(self, step: Send, response: httpx.Response) -> None:
        end = http.ENDED
        try:
            for piece in response.iter_raw():
                if self._is_closed:
                    return
                self._pieces.put(piece)
        except http.NETWORK_ERRORS as error:
            end = http.miss_of(step, error)
        finally:
            response.close()
            if not self._is_closed:
                self._pieces.put(end)

    def read(self, seconds: float) -> bytes | Miss | None:
        try:
            return self._pieces.get(timeout=seconds)
        except queue.Empty:
            return None

    def close(self) -> None:
        """Wakes the thread, whether it waits for the node or for room in the queue."""
        self._is_closed = True
        with contextlib.suppress(OSError):
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)
        self.read(0)
        self._thread.join(1)


class Driver:
    def __init__(self, settings: Settings):
        self._settings = settings
        self._transport = httpx.HTTPTransport(**http.transport_options(settings))
        self._closed = threading.Event()

    def close(self) -> None:
        self._closed.set()
        self._transport.close()

    def run(self, plan: Plan[T], wake: threading.Event | None = None) -> T:
        """Returns the result of a plan. `wake` ends its pauses."""
        outcome: Outcome = None
        while True:
            try:
                step = plan.send(outcome)
            except StopIteration as end:
                result: T = end.value
                return result
            outcome = self._perform(step, [], wake)

    def iterate(self, flow: Flow[T]) -> Generator[T, Any, None]:
        outcome: Outcome = None
        streams: list[_Stream] = []
        try:
            while True:
                try:
                    step = flow.send(outcome)
                except StopIteration:
                    return
                if isinstance(step, Emit):
                    outcome = None
                    yield step.item
                else:
                    outcome = self._perform(step, streams, None)
        finally:
            for stream in streams:
                stream.close()

    def _perform(self, step: Step, streams: list[_Stream], wake: threading.Event | None) -> Outcome:
        if isinstance(step, Sleep):
            (wake or self._closed).wait(step.seconds)
            return None
        if self._closed.is_set():
            return http.CLOSED
        if isinstance(step, Read):
            return streams[0].read(step.seconds)
        if step.stream and streams:
            streams.pop().close()
        try:
            return self._send(step, streams)
        except http.NETWORK_ERRORS as error:
            return http.miss_of(step, error)
        except SourceError as error:
            return http.source_miss(error)

    def _send(self, step: Send, streams: list[_Stream]) -> Answer | Miss:
        request = http.request_of(step, self._settings, is_async=False)
        if isinstance(request, Miss):
            return request
        response = self._transport.handle_request(request)
        if http.is_stream(step, request, response):
            streams.append(_Stream(step, response))
            return http.answer_of(response, [])
        pieces, received = [], 0
        with contextlib.closing(response):
            for piece in response.iter_raw():
                pieces.append(piece)
                received += len(piece)
                if miss := http.excess(step, response, received):
                    return miss
        return http.answer_of(response, pieces)
