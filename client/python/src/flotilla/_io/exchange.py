"""Carries out the steps of one plan on sockets. Both drivers use it, and only do its waits."""

import errno
import functools
import math
import os
import socket
import ssl
from collections.abc import Callable, Sequence
from typing import Any, TypeVar
from urllib.parse import SplitResult, urlsplit

import h11
import httpx

from .._core.calls import this_process
from .._core.errors import Failure, NotDoneError
from .._core.runtime import monotonic
from .._core.steps import Answer, Outcome, Read, Send, Sleep
from . import http
from .connections import Change, Connection, Pool
from .source import Source, SourceError
from .waits import SLICE_SECONDS, StoppedError, Wait, Waiting, in_thread, pass_signal

T = TypeVar("T")

_CONNECT_SECONDS = 3.0
#: The time for the last answer after a stop. A node needs much less to answer or to hang up.
_STOP_GRACE_SECONDS = 1.0
_RECEIVE_BYTES = 64 << 10
_HTTP2_EXPECTED = (
    "the port speaks only HTTP/2, like the peer port of a Flotilla node: use its --http-port"
)


class Exchange:
    """After `close` of the client, or once `is_stopped` says so, only cleanup requests are sent.

    The steps of a `change` go on after `close`.
    """

    def __init__(
        self, pool: Pool, is_stopped: Callable[[], bool] = bool, change: Change | None = None
    ):
        self.pool = pool
        self._change = change
        self._is_stopped = is_stopped
        self._process = this_process()
        self._stream: tuple[Send, Connection] | None = None
        # These describe the current step.
        self._is_cleanup = self._has_sent = False
        self._silence = self._deadline = 0.0

    def check_process(self) -> None:
        if self._process != this_process():
            message = "this watch, list or call has begun before a fork, and belongs to the parent"
            raise NotDoneError(message, "forked")

    def close(self) -> None:
        self._hang_up()

    def _hang_up(self) -> None:
        stream = self._stream
        self._stream = None
        if stream is not None:
            stream[1].close()

    def perform(self, step: Send | Read | Sleep) -> Waiting[Outcome]:
        self.check_process()
        self._is_cleanup = not isinstance(step, Read) and step.cleanup
        self._advance(step.seconds if isinstance(step, Sleep) else 0)
        if isinstance(step, Sleep):
            end = monotonic() + step.seconds
            while (left := end - monotonic()) > 0 and not self.must_stop():
                yield Wait(min(left, SLICE_SECONDS))
            return None
        if self.must_stop():
            return http.CLOSED
        if isinstance(step, Read):
            return (yield from self._read(step.seconds))
        if step.stream:
            self._hang_up()
        self._silence = step.silence
        self._deadline = max(step.deadline, monotonic() + 0.01)
        self._has_sent = False
        try:
            return (yield from self._send(step))
        except httpx.HTTPError as error:
            return http.failure_of(step, error)
        except SourceError as error:
            return http.source_failure(error)
        except StoppedError:
            return http.ABANDONED if self._has_sent else http.CLOSED

    def must_stop(self) -> bool:
        is_cut = self.pool.is_closed
        if self._change is not None:
            is_cut = self.pool.is_closing and not self._change.is_going_on
        return not self._is_cleanup and (is_cut or self._is_stopped())

    def _advance(self, pause: float = 0) -> None:
        if self._change is not None:
            self._change.advance(pause)

    def _read(self, seconds: float) -> Waiting[bytes | Failure | None]:
        assert self._stream is not None
        step, connection = self._stream
        self._silence = seconds
        self._deadline = monotonic() + seconds
        try:
            event = yield from self._receive(connection)
        except httpx.TimeoutException:
            return None
        except httpx.HTTPError as error:
            return http.CLOSED if self.must_stop() else http.failure_of(step, error)
        except StoppedError:
            return http.CLOSED
        return bytes(event.data) if isinstance(event, h11.Data) else http.ENDED

    def _send(self, step: Send) -> Waiting[Answer | Failure]:
        url = urlsplit(step.url)
        head = http.head_of(step, url, self.pool.settings)
        if isinstance(head, Failure):
            return head
        node = f"{url.scheme}://{url.netloc}"
        pooled = None if step.stream else self.pool.take(node)
        connection = pooled or (yield from self._connect(url))
        is_kept = False
        start = monotonic()
        try:
            self._has_sent = True
            yield from self._request(connection, head, step)
            while not isinstance(
                response := (yield from self._hear(connection, step)), h11.Response
            ):
                self._check_deadline()
            answer = http.answer_of(response)
            if step.stream and answer.status < 300:
                is_kept = True
                self._stream = (step, connection)
                self.pool.add_stream(connection)
                return answer
            pieces = []
            received = 0
            while isinstance(event := (yield from self._hear(connection, step)), h11.Data):
                pieces.append(event.data)
                received += len(event.data)
                if failure := http.excess(answer, received):
                    return failure
                if step.on_piece is not None:
                    step.on_piece(answer, event.data)
            answer.body = b"".join(pieces)
            answer.has_new_token = answer.status == 401 and http.is_stale(head, self.pool.settings)
            is_done = connection.http.our_state is connection.http.their_state is h11.DONE
            is_cut = step.waits and self._is_cleanup
            if answer.is_of_closed_cluster:
                # A proxy would keep these connections open, and the name may lead elsewhere soon.
                self.pool.close_idle(math.inf)
            elif is_done and not (is_cut or connection.http.trailing_data[0]):
                is_kept = True
                self.pool.give_back(node, connection)
            return answer
        finally:
            if not is_kept:
                connection.close()
                if pooled and pooled.http.their_state in (h11.SEND_RESPONSE, h11.ERROR):
                    self.pool.close_idle(start)

    def _request(self, connection: Connection, head: h11.Request, step: Send) -> Waiting[None]:
        encode = connection.http.send
        body = step.body
        try:
            if isinstance(body, Source):
                yield from self._write(connection, encode(head))
                # The time limit is for the node. A source may pause for as long as it likes.
                readable = functools.partial(self._ready, is_write=False, silence=math.inf)
                while (piece := (yield from body.next(readable, self.must_stop))) is not None:
                    if self.must_stop():
                        raise StoppedError
                    yield from self._write(connection, encode(h11.Data(piece)))
                    yield Wait(0)  # A fast upload must not keep an event loop to itself.
                rest = b""
            else:
                assert body is None or isinstance(body, bytes)
                rest = encode(head) + encode(h11.Data(body or b""))
            yield from self._write(connection, rest + encode(h11.EndOfMessage()))
        except httpx.WriteError:
            # A node that refuses a request may hang up before its end. The answer says why.
            connection.http.send_failed()

    def _write(self, connection: Connection, data: bytes) -> Waiting[None]:
        left = memoryview(data)
        while left:
            self._advance()
            send = functools.partial(connection.socket.send, left)
            sent = yield from self._attempt(connection, send, httpx.WriteError)
            if sent == 0:  # A full TLS socket of gevent says this, where others raise.
                yield from self._ready(connection.socket.fileno(), is_write=True)
            left = left[sent:]

    def _hear(self, connection: Connection, step: Send) -> Waiting[object]:
        """Receives a part of an answer. After a stop, it learns whether the node has answered.

        A node takes back a lock or a job if the client hangs up before the answer. So either the
        node gives it up, or the plan gets to know of it. A proxy drops the answer when the client
        hangs up, so the client does that first only for a request that waits.
        """
        try:
            return (yield from self._receive(connection))
        except StoppedError:
            if step.waits:
                connection.shut_down(socket.SHUT_WR)
            self._is_cleanup = True
            self._deadline = min(self._deadline, monotonic() + _STOP_GRACE_SECONDS)
        try:
            return (yield from self._receive(connection))
        except httpx.HTTPError:
            raise StoppedError from None

    def _receive(self, connection: Connection) -> Waiting[object]:
        receive = functools.partial(connection.socket.recv, _RECEIVE_BYTES)
        data = b""
        try:
            while (event := connection.http.next_event()) is h11.NEED_DATA:
                data = yield from self._attempt(connection, receive, httpx.ReadError)
                if not data and connection.http.their_state is h11.SEND_RESPONSE:
                    raise httpx.RemoteProtocolError("disconnected without sending a response")
                connection.http.receive_data(data)
        except h11.RemoteProtocolError as error:
            # A server of HTTP/2 begins with a short frame of the type SETTINGS.
            if not connection.http.their_http_version and data[:2] + data[3:4] == b"\0\0\4":
                raise httpx.ConnectError(_HTTP2_EXPECTED) from error
            raise httpx.RemoteProtocolError(str(error)) from error
        return event

    def _connect(self, url: SplitResult) -> Waiting[Connection]:
        host = url.hostname or ""
        has_tls = url.scheme == "https"
        deadline = self._deadline
        self._deadline = min(deadline, monotonic() + min(self._silence, _CONNECT_SECONDS))
        try:
            port = url.port or (443 if has_tls else 80)
            find = functools.partial(socket.getaddrinfo, host, port, type=socket.SOCK_STREAM)
            found = find() if _is_number(host) else (yield from in_thread(find, self._readable))
            return (yield from self._open_any(found, host if has_tls else None))
        except httpx.TimeoutException as error:
            raise httpx.ConnectTimeout(str(error)) from error
        except (OSError, UnicodeError) as error:
            pass_signal(error)
            raise httpx.ConnectError(str(error)) from error
        finally:
            self._deadline = deadline

    def _open_any(self, found: Sequence[Any], tls_name: str | None) -> Waiting[Connection]:
        """The addresses of a name share the time, so that a silent one does not hide the next."""
        end = self._deadline
        for at, (family, *_, address) in enumerate(found[:-1]):
            self._deadline = monotonic() + (end - monotonic()) / (len(found) - at)
            try:
                return (yield from self._open(family, address, tls_name, end))
            except (OSError, httpx.TimeoutException) as error:
                pass_signal(error)
        self._deadline = end
        return (yield from self._open(found[-1][0], found[-1][-1], tls_name, end))

    def _open(
        self, family: int, address: Any, tls_name: str | None, end: float
    ) -> Waiting[Connection]:
        connection = Connection(plain := socket.socket(family))
        try:
            plain.setblocking(False)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            code = plain.connect_ex(address)
            if code in (errno.EINPROGRESS, errno.EWOULDBLOCK, errno.EINTR):
                yield from self._ready(plain.fileno(), is_write=True)
                code = plain.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if code:
                raise OSError(code, os.strerror(code))
            if tls_name is not None:
                self._deadline = end
                connection.socket = secure = self.pool.settings.tls.wrap_socket(
                    plain, server_hostname=tls_name, do_handshake_on_connect=False
                )
                yield from self._attempt(connection, secure.do_handshake, httpx.ConnectError)
        except BaseException:
            connection.close()
            raise
        return connection

    def _attempt(
        self, connection: Connection, operation: Callable[[], T], failure: type[httpx.HTTPError]
    ) -> Waiting[T]:
        while True:
            try:
                return operation()
            except (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError) as error:
                is_write = isinstance(error, ssl.SSLWantWriteError) or (
                    isinstance(error, BlockingIOError) and failure is httpx.WriteError
                )
            except OSError as error:
                pass_signal(error)
                raise failure(str(error)) from error
            self._check_deadline()
            yield from self._ready(connection.socket.fileno(), is_write=is_write)

    def _readable(self, descriptor: int) -> Waiting[None]:
        return self._ready(descriptor, is_write=False)

    def _ready(self, descriptor: int, *, is_write: bool, silence: float = 0) -> Waiting[None]:
        end = min(monotonic() + (silence or self._silence), self._deadline)
        # The last check follows the deadline, so a stalled program still gets its answer.
        while not Wait(0, descriptor, is_write).block():
            if self.must_stop():
                raise StoppedError
            if (left := end - monotonic()) <= 0:
                raise httpx.TimeoutException("timed out")
            yield Wait(min(left, SLICE_SECONDS), descriptor, is_write)
            self.check_process()

    def _check_deadline(self) -> None:
        if monotonic() > self._deadline:
            raise httpx.TimeoutException("timed out")


def _is_number(host: str) -> bool:
    return ":" in host or host.replace(".", "").isdecimal()
