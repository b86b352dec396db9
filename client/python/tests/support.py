"""The nodes that test/python/python.test.ts has started, and a proxy that loses answers."""

import asyncio
import contextlib
import os
import signal
import socket
import threading
import time
from collections.abc import Callable

import httpx

import flotilla

IS_FULL = os.environ.get("FLOTILLA_TEST_PYTHON") == "full"
#: A limit that only a defect reaches, even on a busy machine.
PATIENCE = 60


def urls() -> list[str]:
    return os.environ["TEST_ENDPOINTS"].split(",")


def kill(node: int) -> None:
    _control(f"/kill/n{node + 1}")


def revive() -> None:
    """Starts the nodes that were killed, and waits until all are ready."""
    _control("/revive")


def _control(path: str) -> None:
    url = os.environ["TEST_CONTROL"] + path
    httpx.post(url, timeout=2 * PATIENCE, verify=False, trust_env=False).raise_for_status()


def begin_at(client, node: int):
    """Replaces the random choice of the first node, so that a fault hits the node in use."""
    client._cluster.current = node
    return client


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, "the condition has not come true"
        time.sleep(0.005)


@contextlib.contextmanager
def signals(handler):
    """Installs a handler, and yields a function with which any thread sends its signal."""
    before = signal.signal(signal.SIGUSR1, handler)
    try:
        yield lambda: signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, before)


def waiters(key: str) -> list[object]:
    """Returns the queue of a lock."""
    answer = httpx.get(f"{urls()[0]}/v1/locks/{key}", verify=False, trust_env=False)
    return answer.json()["waiters"]


def work(kind, queue, function, *, client=None, **options):
    """Runs a worker of either client. `function` gets the job and the event that stops it."""
    settings = {"timeout": PATIENCE, **(client or {})}
    if kind == "blocking":
        stop = threading.Event()
        with flotilla.Client(**settings) as blocking:
            return blocking.work(queue, lambda job: function(job, stop), stop=stop, **options)

    async def main():
        stop = asyncio.Event()

        async def run(job):
            result = function(job, stop)
            return await result if asyncio.iscoroutine(result) else result

        async with flotilla.AsyncClient(**settings) as other, asyncio.timeout(PATIENCE):
            await other.work(queue, run, stop=stop, **options)

    return asyncio.run(main())


class Proxy:
    """Passes connections on to a node. `change` gets each piece of an answer. None hangs up."""

    def __init__(self, url: str):
        self.change: Callable[[bytes], bytes | None] = lambda piece: piece
        self.requests: list[bytes] = []
        self.connections = 0
        self._node = ("127.0.0.1", httpx.URL(url).port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._sockets = [self._listener]
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    def lose(self, count: float) -> None:
        """Loses the next answers, after the node has applied their requests."""

        def change(piece):
            nonlocal count
            count -= 1
            return piece if count < 0 else None

        self.change = change

    def close(self) -> None:
        _hang_up(self._listener)
        self._accepting.join(PATIENCE)
        _hang_up(*self._sockets)
        for each in self._sockets:
            each.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                far = socket.create_connection(self._node)
                self._sockets += [near, far]
                self.connections += 1
                for way in (near, far, self._note), (far, near, lambda piece: self.change(piece)):
                    threading.Thread(target=_copy, args=way, daemon=True).start()

    def _note(self, piece: bytes) -> bytes:
        self.requests.append(piece[:1000])
        return piece


def _copy(source: socket.socket, target: socket.socket, change) -> None:
    with contextlib.suppress(OSError):
        while (piece := source.recv(1 << 16)) and (piece := change(piece)) is not None:
            target.sendall(piece)
    _hang_up(source, target)


def _hang_up(*sockets: socket.socket) -> None:
    for each in sockets:
        with contextlib.suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)
