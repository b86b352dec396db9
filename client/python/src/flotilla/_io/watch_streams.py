"""Lets the watches of a client share one connection for each node and token.

A stream has two threads. One hands its events to the watches, so that none has to read for the
others. The other one tells the node which watches begin and end, and what they have read. There is
no mutex, which a fork or a signal handler could find held.
"""

import _thread
import inspect
import itertools
import json
import queue
import select
from collections import deque
from collections.abc import Callable
from dataclasses import replace

from .._core.calls import FULL_CODES, failure_of, this_process
from .._core.errors import Failure
from .._core.runtime import monotonic, rng
from .._core.steps import Answer, Flow, Outcome, Plan, Read, Send, Sleep
from .._core.values import Document
from .._core.watch import LIVENESS, MISSED_BEATS_SECONDS, TOO_LARGE, EventParser
from . import http
from .blocking import Items, run
from .connections import Pool
from .exchange import Exchange
from .waits import SLICE_SECONDS, Wait, Waiting, Wakeup, pass_signal, start_thread

_PATH = "/v1/watch"
#: Lengths of a query: up to which every proxy takes it, and up to which it fits into a body.
_ALONE_LENGTH_MAX = 2000
_SHARED_LENGTH_MAX = 512 << 10
#: Limits of one request. A node takes 500 orders and 1 MiB.
_ORDERS_MAX = 500
_QUERIES_LENGTH_MAX = 256 << 10
#: Attempts of a change, before the stream is given up. A proxy may choose a node that is down.
_ATTEMPTS_MAX = 6
_STREAMS_MAX = 6
#: The answers of a proxy, or of a node of the last release, that takes no streams.
_REFUSING_STATUSES = (400, 403, 404, 405, 411, 413, 415, 501)
#: Time for which each watch has its own connection to an address that has refused a stream.
_ALONE_SECONDS = 10.0
#: A watch that gets this before it has begun asks again at once.
_LEFT = Failure("unreachable", "the stream of this watch has ended")


class _Streams:
    """The streams of one client in one process."""

    def __init__(self) -> None:
        self.all = set["_Stream"]()
        #: The streams that further watches may join, by node and token.
        self.joinable: dict[tuple[str, str], _Stream] = {}
        #: Has an item for each watch that has begun and not ended.
        self.watches = set[int]()
        self.alone_ends: dict[str, float] = {}


class _Seat:
    """The place of one watch in a stream."""

    def __init__(self, stream: "_Stream"):
        self.stream = stream
        self.id = next(stream.ids)
        #: The events that the watch has not taken. The node pauses the watch, which limits them.
        self.events = deque[dict[str, str]]()
        self.wakeup = Wakeup()
        self.is_live = False


class _Stream:
    def __init__(self, pool: Pool, streams: _Streams, node: str, token: str, silence: float):
        self.ids = itertools.count(1)
        self.seats: dict[int, _Seat] = {}
        #: None ends the thread that sends them.
        self.orders = queue.SimpleQueue[Document | None]()
        #: Why the stream has ended, or the refusal of its request.
        self.end: Failure | Answer | None = None
        self._pool = pool
        self._streams = streams
        self._key = node, token
        self._reading = Items(pool, self._receive(silence))

    def start(self) -> None:
        self._streams.all.add(self)
        self._in_thread(lambda: next(self._reading, None))

    def leave(self, seat: _Seat) -> None:
        if self.seats.pop(seat.id, None) is not None:
            self.orders.put({"id": seat.id, "end": True})
        if not self.seats:
            self._finish(_LEFT)

    def _in_thread(self, work: Callable[[], object]) -> None:
        def work_and_finish() -> None:
            try:
                work()
            except Exception as error:
                self._finish(Failure("bad_answer", f"a stream of watches has failed: {error!r}"))

        start_thread(work_and_finish)

    def _retire(self) -> None:
        if self._streams.joinable.get(self._key) is self:
            self._streams.joinable.pop(self._key, None)

    def _finish(self, end: Failure | Answer) -> None:
        self._retire()
        self._streams.all.discard(self)
        self.end = self.end or end
        self.orders.put(None)
        self._reading.close()
        for seat in self.seats.copy().values():
            seat.wakeup.wake()

    def _go_alone(self) -> None:
        self._streams.alone_ends[self._key[0]] = monotonic() + _ALONE_SECONDS
        self._finish(_LEFT)

    def _request(self, method: str, document: Document, silence: float) -> Send:
        node, token = self._key
        headers = {"content-type": "application/json"}
        body = json.dumps(document).encode()
        end = monotonic() + silence
        return Send(
            method, node + _PATH, headers, body, silence, end, method == "POST", token=token
        )

    def _take_orders(self) -> list[Document]:
        """Waits for the next orders. Returns none after the end of the stream."""
        taken: list[Document] = []
        length = 0
        while (order := self.orders.get()) is not None:
            taken.append(order)
            length += len(order.get("query", ""))
            if self.orders.empty() or len(taken) == _ORDERS_MAX or length >= _QUERIES_LENGTH_MAX:
                return taken
        return []

    def _receive(self, silence: float) -> Flow[None]:
        node = self._key[0]
        answer = yield self._request("POST", {"watches": self._take_orders()}, silence)
        if isinstance(answer, Answer) and answer.status in _REFUSING_STATUSES:
            return self._go_alone()
        if failure_of(answer, node):
            return self._finish(answer)
        parser = EventParser()
        while isinstance(chunk := (yield Read(MISSED_BEATS_SECONDS)), bytes):
            for event in parser.feed(chunk):
                self._dispatch(event)
            if parser.is_overfull:
                return self._finish(TOO_LARGE)
        return self._finish(chunk or Failure("timeout", f"the watch on {node} is silent"))

    def _dispatch(self, event: dict[str, str]) -> None:
        if event["event"] == "stream":
            name = json.loads(event["data"])["stream"]
            self._in_thread(lambda: run(self._pool, self._send_orders(name)))
        elif "watch" not in event:
            # This error concerns the whole stream. The next one learns whether it lasts.
            problem = {**json.loads(event["data"]), "retryable": True}
            self._finish(Failure.of_problem(problem))
        elif seat := self.seats.get(int(event["watch"])):
            seat.is_live |= event["event"] == "live"
            if event["event"] == "error":
                self.seats.pop(seat.id, None)
                self._note(Failure.of_problem(json.loads(event["data"])))
            seat.events.append(event)
            seat.wakeup.wake()
            if not self.seats:
                self._finish(_LEFT)

    def _note(self, failure: Failure) -> None:
        """A new connection to the same address may lead to another node, or to another cluster."""
        if failure.retryable and failure.code != "rate_limited":
            is_useful = failure.code in FULL_CODES or any(
                each.is_live for each in self.seats.copy().values()
            )
            if not is_useful or len(self._streams.all) < _STREAMS_MAX:
                self._retire()

    def _send_orders(self, name: str) -> Plan[None]:
        for sequence in itertools.count(1):
            orders = self._take_orders()
            change = {"stream": name, "sequence": sequence, "watches": orders}
            for attempt in range(1, _ATTEMPTS_MAX + 1):
                if self.end is not None:
                    return
                answer = yield self._request("PATCH", change, MISSED_BEATS_SECONDS)
                if (failure := failure_of(answer, self._key[0])) is None:
                    break
                if attempt == _ATTEMPTS_MAX:
                    # The stream works, so a proxy keeps changes from all nodes.
                    if failure.code in ("bad_answer", "timeout", "unreachable"):
                        self._go_alone()
                    # The error of one request must not end watches that the node has accepted.
                    self._finish(replace(failure, retryable=True))
                yield Sleep(0.025 * (1 << attempt) * rng.uniform(0.5, 1))
            for order in orders:
                if "read_bytes" in order and (seat := self.seats.get(order["id"])):
                    seat.events.append({"event": "confirmed"})
                    seat.wakeup.wake()


class WatchExchange(Exchange):
    """Carries out the steps of a watch in a shared stream, with the results that it has alone."""

    def __init__(self, pool: Pool, is_stopped: Callable[[], bool] = bool):
        super().__init__(pool, is_stopped)
        self._streams: _Streams = pool.watch_streams.setdefault(this_process(), _Streams())
        self._seat: _Seat | None = None
        self._beat = 0.0

    def close(self) -> None:
        self._streams.watches.discard(id(self))
        super().close()

    def _hang_up(self) -> None:
        super()._hang_up()
        if self._seat is not None and self._process == this_process():
            self._seat.stream.leave(self._seat)
        self._seat = None

    def perform(self, step: Send | Read | Sleep) -> Waiting[Outcome]:
        self.check_process()
        if isinstance(step, Read) and self._seat is not None:
            return (yield from self._take(self._seat, monotonic() + step.seconds))
        if isinstance(step, Send) and step.stream:
            self._hang_up()
            self._streams.watches.add(id(self))
            node, _, query = step.url.partition(f"{_PATH}?")
            while self._shares(node, query) and not self.must_stop():
                if (outcome := (yield from self._join(step, node, query))) is not _LEFT:
                    return outcome
                self._hang_up()
        return (yield from super().perform(step))

    def _shares(self, node: str, query: str) -> bool:
        """A client's only watch has its own connection, because that needs no threads."""
        return (
            (len(self._streams.watches) > 1 or len(query) > _ALONE_LENGTH_MAX)
            and len(query) <= _SHARED_LENGTH_MAX
            and monotonic() >= self._streams.alone_ends.get(node, 0)
            # Greenlets cannot wait for a thread or a queue that is left unpatched.
            and inspect.isbuiltin(select.select)
            == inspect.isbuiltin(_thread.start_new_thread)
            == inspect.isbuiltin(queue.SimpleQueue().get)
        )

    def _join(self, step: Send, node: str, query: str) -> Waiting[Outcome]:
        if isinstance(token := http.token_of(self.pool.settings), Failure):
            return token
        fresh = _Stream(self.pool, self._streams, node, token, step.silence)
        stream = self._streams.joinable.setdefault((node, token), fresh)
        seat = self._seat = _Seat(stream)
        stream.seats[seat.id] = seat
        stream.orders.put({"id": seat.id, "query": query})
        if stream is fresh:
            try:
                stream.start()
            except RuntimeError as error:  # Python 3.12 starts no thread in `atexit`.
                pass_signal(error)
                self._streams.alone_ends[node] = monotonic() + _ALONE_SECONDS
                return _LEFT
        end = yield from self._wait(seat, step.deadline)
        if not seat.events:
            outcome = end or Failure("timeout", f"{node} has not answered in time")
        elif (first := seat.events.popleft())["event"] == "open":
            return Answer(200, LIVENESS, b"")
        else:
            outcome = Answer(json.loads(first["data"])["status"], {}, first["data"].encode())
        if isinstance(outcome, Answer) and outcome.status == 401:
            is_stale = http.token_of(self.pool.settings) != token
            return replace(outcome, has_new_token=is_stale)
        return outcome

    def _take(self, seat: _Seat, until: float) -> Waiting[Outcome]:
        """Returns events, and an empty list as the heartbeat of each second."""
        end = yield from self._wait(seat, min(until, self._beat))
        if end is http.CLOSED:
            return end
        events = [seat.events.popleft() for _ in range(len(seat.events))]
        for event in events:
            if event["event"] == "sent":
                seat.stream.orders.put({"id": seat.id, **json.loads(event["data"])})
        if end is not None and not events:
            return end
        if not events and monotonic() < self._beat:
            return None
        self._beat = monotonic() + 1
        return events

    def _wait(self, seat: _Seat, until: float) -> Waiting[Failure | Answer | None]:
        """Waits for an event, or until a time. Returns why no further events will come, if so."""
        while True:
            wakeup = seat.wakeup = Wakeup()
            end = http.CLOSED if self.must_stop() else seat.stream.end
            if end is not None or seat.events or (left := until - monotonic()) <= 0:
                return end
            yield Wait(min(left, SLICE_SECONDS), wakeup=wakeup)
            self.check_process()
