"""Cancellations, signals, `close` from another thread, slow answers, and misused locks."""

import asyncio
import contextlib
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import anyio
import pytest
from support import PATIENCE, signals, until, waiters

import flotilla


def raising(kind):
    def handler(*_):
        raise kind

    return handler


def at_first_answer(proxy, action):
    """Acts when the node has answered, and lets the answer arrive a little later."""

    def change(piece):
        proxy.change = lambda piece: piece
        action()
        time.sleep(0.05)
        return piece

    proxy.change = change


def test_a_scope_of_anyio_releases_the_lock(observer, key):
    async def main():
        async with flotilla.AsyncClient() as client:
            with anyio.CancelScope() as scope:
                async with client.lock(key, ttl=600):
                    scope.cancel()
                    await asyncio.sleep(PATIENCE)
            assert scope.cancelled_caught

    asyncio.run(main())
    assert observer.holder(key) is None


def test_a_task_that_is_cancelled_again_and_again_releases_its_lock(observer, key):
    async def hold(client, begun):
        async with client.lock(key, ttl=600):
            begun.set()
            await asyncio.sleep(PATIENCE)

    async def main():
        async with flotilla.AsyncClient() as client:
            task = asyncio.create_task(hold(client, begun := asyncio.Event()))
            await begun.wait()
            while task.cancel():  # noqa: ASYNC110
                await asyncio.sleep(0)
            assert task.cancelled()

    asyncio.run(main())
    assert observer.holder(key) is None


@pytest.mark.parametrize("method", ["lock", "take"])
def test_a_cancellation_between_the_grant_and_its_answer_leaves_nothing(
    observer, proxy, key, method
):
    name = observer.enqueue(key, "a") if method == "take" else key

    async def main():
        loop = asyncio.get_running_loop()
        task = asyncio.current_task()
        at_first_answer(proxy, lambda: loop.call_soon_threadsafe(task.cancel))
        async with flotilla.AsyncClient(proxy.url) as client, getattr(client, method)(key, ttl=600):
            await asyncio.sleep(PATIENCE)

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())
    assert observer.holder(name) is None


@pytest.mark.parametrize("method", ["lock", "take"])
def test_ctrl_c_between_the_grant_and_its_answer_leaves_nothing(observer, proxy, key, method):
    name = observer.enqueue(key, "a") if method == "take" else key
    with flotilla.Client(proxy.url) as client, signals(raising(KeyboardInterrupt)) as send:
        at_first_answer(proxy, send)
        with pytest.raises(KeyboardInterrupt), getattr(client, method)(key, ttl=600):
            time.sleep(PATIENCE)
        assert observer.holder(name) is None


def test_ctrl_c_during_the_finish_of_a_job_does_not_wait_for_its_ttl(observer, proxy, key):
    observer.enqueue(key, "a")
    began = time.monotonic()
    with (
        flotilla.Client(proxy.url) as client,
        signals(raising(KeyboardInterrupt)) as send,
        pytest.raises(KeyboardInterrupt),
        client.take(key, ttl=PATIENCE),
    ):
        at_first_answer(proxy, send)
    assert time.monotonic() - began < PATIENCE / 2


def test_the_timeout_of_a_signal_handler_is_no_failure_of_the_network(proxy, key):
    with flotilla.Client(proxy.url) as client, signals(raising(TimeoutError)) as send:
        at_first_answer(proxy, send)
        with pytest.raises(TimeoutError):
            client.get(key)
        assert client.increment(key) == 1
        with flotilla.Client(token=lambda: send() or "") as other, pytest.raises(TimeoutError):
            other.get(key)


def test_an_interrupted_list_does_not_look_complete(proxy, key):
    with flotilla.Client(proxy.url) as client, signals(raising(KeyboardInterrupt)) as send:
        client.put(key, "a")
        entries = client.list(key)
        at_first_answer(proxy, send)
        with pytest.raises(KeyboardInterrupt):
            next(entries)
        with pytest.raises(flotilla.NotDoneError, match="interrupted"):
            next(entries)


def test_close_from_another_thread_ends_the_wait_for_a_lock(observer, key):
    def wait():
        with client.lock(key, ttl=600, wait=PATIENCE):
            pass

    with observer.lock(key), flotilla.Client() as client, ThreadPoolExecutor() as pool:
        waiting = pool.submit(wait)
        until(lambda: waiters(key))
        time.sleep(0.1)  # The second request is the one that waits, for ten seconds.
        client.close()
        assert waiting.exception(8).code == "closed"
        assert waiters(key) == []


def test_the_end_of_a_block_releases_the_lock_of_a_closed_client(client, observer, key):
    with contextlib.suppress(flotilla.LockLostError), client.lock(key, ttl=600):
        client.close()
    assert observer.holder(key) is None


def test_a_head_that_drips_does_not_outlast_the_timeout(connect, key):
    def drip():
        with contextlib.suppress(OSError), listener.accept()[0] as connection:
            connection.sendall(b"HTTP/1.1 200 OK\r\nx: ")
            for _ in range(PATIENCE * 20):
                connection.sendall(b"x")
                time.sleep(0.05)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=drip, daemon=True).start()
        began = time.monotonic()
        with pytest.raises(flotilla.NotDoneError, match="in time"):
            connect(f"127.0.0.1:{listener.getsockname()[1]}").get(key, timeout=0.3)
        assert time.monotonic() - began < PATIENCE / 2


def test_the_request_of_a_cancelled_list_ends(key):
    async def main():
        accepted = asyncio.Queue()
        server = await asyncio.start_server(lambda *ends: accepted.put_nowait(ends), "127.0.0.1")
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with server, flotilla.AsyncClient(address) as client:
            waiting = asyncio.ensure_future(anext(client.list(key)))
            reader, writer = await accepted.get()
            with contextlib.closing(writer):
                await reader.read(1)
                waiting.cancel()
                await asyncio.wait([waiting])
                await asyncio.sleep(0)
                assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main())


def test_a_lock_decorates_only_functions_that_run_while_it_is_held(observer, key):
    async def coroutine():
        return observer.holder(key)

    def generator():
        yield

    for function in coroutine, generator:
        with pytest.raises(TypeError, match="before the body"):
            observer.lock(key)(function)
    with pytest.raises(TypeError, match="before the body"):
        observer.lock(key)(lambda: coroutine())()
    locked = observer.lock(key)(lambda: observer.holder(key))
    assert locked().token < locked().token
    other = flotilla.AsyncClient()
    assert asyncio.run(other.lock(key)(coroutine)()) is not None
    asyncio.run(other.close())
    assert observer.holder(key) is None


def test_a_lock_object_serves_one_block(client, key):
    block = client.lock(key)
    with block as lock:
        with pytest.raises(RuntimeError, match="for each block"), block:
            pass
        lock.check()
    with pytest.raises(RuntimeError, match="for each block"), block:
        pass
    assert client.holder(key) is None
