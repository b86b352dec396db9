"""Watches."""

import asyncio
import itertools
import select
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import pytest
from support import PATIENCE, begin_at, until, urls

import flotilla
from flotilla._core.watch import EventParser


def summary(events, count):
    return [(each.kind, each.entry and each.entry.text) for each in itertools.islice(events, count)]


def test_a_watch_begins_with_the_state_or_at_a_position(client, key):
    client.put(key + "a", "1")
    with client.watch(prefix=key, initial=True, idle=30) as events:
        assert summary(events, 1) == [("put", "1")]
        synced = next(events)
    client.put(key + "a", "2")
    client.delete(key + "a")
    with client.watch(prefix=[key], after=synced.position, idle=30) as events:
        assert [synced.kind, *summary(events, 2)] == ["synced", ("put", "2"), ("delete", None)]


def test_a_prefix_may_be_bytes(client, key):
    with client.watch(prefix=key.encode(), idle=10) as events:
        assert client.enqueue(key.encode(), "1").startswith(key)
        assert summary(events, 1) == [("put", "1")]


def test_an_empty_list_does_not_watch_all_keys(client):
    with pytest.raises(ValueError, match="empty"), client.watch(key=[]):
        pass


async def interrupted(items):
    waiting = asyncio.ensure_future(anext(items))
    await asyncio.sleep(0)
    assert waiting.cancel()
    await asyncio.wait([waiting])
    return items


def test_a_watch_and_a_list_continue_after_a_cancelled_wait(key):
    async def main():
        async with flotilla.AsyncClient(timeout=30) as client, client.watch(key=key) as events:
            await interrupted(events)
            await client.put(key, "1")
            assert (await anext(events)).entry.text == "1"
            assert [each.text async for each in await interrupted(client.list(key))] == ["1"]
            await interrupted(events)

    asyncio.run(main())


def test_a_watch_is_not_idle_if_an_event_arrives_after_a_cancelled_wait(key):
    async def main():
        async with (
            flotilla.AsyncClient(timeout=30) as client,
            client.watch(key=key, idle=0.01) as events,
        ):
            await interrupted(events)
            await asyncio.sleep(0.1)
            await client.put(key, "1")
            assert select.select([events._exchange._stream[1].socket], [], [], PATIENCE)[0]
            assert (await anext(events)).entry.text == "1"

    asyncio.run(main())


def test_the_end_of_the_block_ends_the_loop_of_another_task(key):
    async def main():
        async with flotilla.AsyncClient(timeout=30) as client, client.watch(key=key) as events:
            waiting = asyncio.ensure_future(anext(events, "ended"))
            await asyncio.sleep(0)
        assert await waiting == "ended"

    asyncio.run(main())


def test_an_idle_watch_ends(client, key):
    client.put(key, "before")
    with client.watch(key=key, idle=0.05) as events:
        assert list(events) == []


def test_an_event_that_is_cut_off_comes_once(connect, client, proxy, key):
    with connect(proxy.url).watch(key=key, idle=30) as events:
        proxy.lose(1)
        for value in "123":
            client.put(key, value)
        assert summary(events, 3) == [("put", "1"), ("put", "2"), ("put", "3")]
    assert b"".join(proxy.requests).count(b"/v1/watch") >= 2


def test_a_watch_leaves_a_node_that_has_frozen(proxy, key):
    with (
        begin_at(flotilla.Client([proxy.url, urls()[1]]), 0) as client,
        flotilla.Client() as writer,
        client.watch(key=key, idle=20) as events,
    ):
        proxy.change = lambda _: b""
        writer.put(key, "1")
        assert summary(events, 1) == [("put", "1")]


class QuietNode(BaseHTTPRequestHandler):
    """Sends only heartbeats. A real node may miss some on a busy machine, and is rightly left."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        path = urlsplit(self.path).path
        self.server.paths.append(path)
        self.send_response_only(200)
        if path == "/readyz":
            self.send_header("content-length", 0)
            self.end_headers()
            return
        self.send_header("content-type", "text/event-stream")
        self.send_header("flotilla-liveness", "true")
        self.send_header("connection", "close")
        self.end_headers()
        with suppress(OSError):
            self.wfile.write(b"event: live\n\n")
            while not select.select([self.connection], [], [], 0.25)[0]:
                self.wfile.write(b":\n\n")


def test_a_quiet_watch_keeps_its_connection():
    with ThreadingHTTPServer(("127.0.0.1", 0), QuietNode) as node:
        node.paths = []
        threading.Thread(target=node.serve_forever, args=[0.01], daemon=True).start()
        # The head of the answer has only four seconds.
        with (
            flotilla.Client(f"127.0.0.1:{node.server_port}", timeout=4) as client,
            client.watch(key="quiet", idle=4.5) as events,
        ):
            assert list(events) == []
        node.shutdown()
    # Only the end of the idle time needs a probe.
    assert node.paths == ["/v1/watch", "/readyz"]


def test_a_watch_gives_up(connect, proxy, refusing, key):
    with pytest.raises(flotilla.NotDoneError), connect(refusing, timeout=0.1).watch():
        pass
    with connect(proxy.url).watch(key=key, outage=0.1) as events:
        proxy.close()
        # The last attempt may have too little time to see its refusal.
        with pytest.raises(flotilla.NotDoneError, match=r"cannot be reached|not answered in time"):
            next(events)


def test_the_end_of_the_block_ends_the_loop_of_another_thread(key):
    with flotilla.Client() as client, ThreadPoolExecutor() as pool:
        with client.watch(key=key, idle=2 * PATIENCE) as events:
            _, connection = events._exchange._stream
            waiting = pool.submit(next, events, "ended")
            until(lambda: events._is_busy)
        assert waiting.result(PATIENCE) == "ended"
        assert connection.socket.fileno() == -1


def test_previous_gives_the_entry_before_each_change(client, key):
    with client.watch(key=key, previous=True, idle=30) as events:
        client.put(key, "1")
        client.delete(key)
        assert [next(events).previous, next(events).previous.text] == [None, "1"]


def test_a_shared_watch_has_its_own_start_and_end(client, key):
    names = [f"{key}{at}".ljust(1000, "x") for at in range(100)]
    with client.watch(key=names, idle=30) as events:
        with (
            pytest.raises(flotilla.NotDoneError, match="up to 100"),
            client.watch(key=[*names, key]),
        ):
            pass
        with client.watch(key=key, idle=0.05) as idle:
            assert list(idle) == []
        client.put(names[99], "1")
        assert summary(events, 1) == [("put", "1")]
        client.close()
        with pytest.raises(flotilla.NotDoneError, match="closed"):
            next(events)


def test_a_watch_that_nobody_reads_pauses_alone(connect, proxy, observer, key):
    sizes = []
    proxy.change = lambda piece: sizes.append(len(piece)) or piece
    client = connect(proxy.url, timeout=PATIENCE)
    with (
        client.watch(key=key),
        client.watch(key=key + "big", idle=30) as unread,
        client.watch(key=key + "small", idle=30) as other,
    ):
        for at in range(40):
            observer.put(key + "big", f"{at:100000}")
            observer.put(key + "small", "1")
            assert summary(other, 1) == [("put", "1")]
        assert sum(sizes) < 1_000_000
        assert [int(text) for _, text in summary(unread, 40)] == [*range(40)]


def test_shared_watches_leave_a_node_that_has_frozen(proxy, observer, key):
    with (
        begin_at(flotilla.Client([proxy.url, urls()[1]]), 0) as client,
        client.watch(key=key),
        client.watch(key=key, idle=20) as events,
    ):
        proxy.change = lambda _: b""
        observer.put(key, "1")
        assert summary(events, 1) == [("put", "1")]


def test_watches_go_alone_if_their_stream_is_refused(connect, proxy, observer, key):
    client = connect(proxy.url, timeout=PATIENCE)

    def refuse(piece):
        is_stream = proxy.requests[-1].startswith(b"POST")
        return b"HTTP/1.1 405 No\r\ncontent-length: 0\r\n\r\n" if is_stream else piece

    with client.watch(key=key):
        proxy.change = lambda piece: refuse(piece) if piece.startswith(b"HTTP") else piece
        with client.watch(key=key, idle=30) as events:
            observer.put(key, "1")
            assert summary(events, 1) == [("put", "1")]
    assert b"".join(proxy.requests).count(b"POST /v1/watch") == 1


def test_a_watch_is_not_idle_while_it_waits_to_be_continued(connect, proxy, observer, key):
    def delay(piece):
        if piece.startswith(b"PATCH") and b"PATCH" not in b"".join(proxy.requests):
            select.select([], [], [], 2)
        return note(piece)

    note, proxy._note = proxy._note, delay
    client = connect(proxy.url, timeout=PATIENCE)
    with client.watch(key=key + "other"), client.watch(key=key, idle=1) as events:
        for _ in range(12):
            observer.put(key, "x" * 100_000)
        assert len(list(events)) == 12


def test_watches_go_alone_if_changes_of_their_stream_are_dropped(connect, proxy, observer, key):
    note = proxy._note
    proxy._note = lambda piece: None if piece.startswith(b"PATCH") else note(piece)
    client = connect(proxy.url, timeout=PATIENCE)
    with client.watch(key=key + "other"), client.watch(key=key, idle=30) as events:
        for _ in range(12):
            observer.put(key, "x" * 100_000)
        assert len(summary(events, 12)) == 12
    assert b"".join(proxy.requests).count(b"POST /v1/watch") == 1


def test_many_events_do_not_cost_a_busy_loop_its_signals(observer, key):
    async def main():
        signalled = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, signalled.set)
        async with flotilla.AsyncClient(urls()) as client, AsyncExitStack() as stack:
            watches = [await stack.enter_async_context(client.watch(key=key)) for _ in range(400)]
            reads = asyncio.gather(*map(anext, watches))
            await asyncio.sleep(0.1)
            # These calls keep the loop busy while the events arrive.
            observer.put(key, "1")
            select.select([], [], [], 1)
            signal.raise_signal(signal.SIGUSR1)
            await asyncio.wait_for(asyncio.gather(reads, signalled.wait()), PATIENCE / 4)

    asyncio.run(main())


def test_events_may_be_split_anywhere():
    stream = "retry: 1\n\n: beat\n\nevent: put\r\nid: 1\r\ndata: ü: x\r\n\r\nevent: cut\n".encode()
    for at in range(len(stream)):
        parser = EventParser()
        events = parser.feed(stream[:at]) + parser.feed(stream[at:])
        assert events == [{"event": "put", "id": "1", "data": "ü: x"}]
