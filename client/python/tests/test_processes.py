"""One client in several processes, threads and event loops, and under bursts."""

import asyncio
import contextlib
import gc
import json
import os
import pickle
import signal
import socket
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import PATIENCE, begin_at, urls

import flotilla

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")


def fork(work):
    """Runs a function in a child. Returns a function that checks that it has succeeded."""
    if (pid := os.fork()) == 0:
        try:
            signal.alarm(PATIENCE)
            work()
            os._exit(0)
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(1)

    def join():
        assert os.waitpid(pid, 0)[1] == 0

    return join


@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize("kind", [flotilla.Client, flotilla.AsyncClient])
def test_children_get_their_own_answers(kind, has_tls, key):
    client = kind(**(json.loads(os.environ["TEST_SECURE"]) if has_tls else {}), timeout=PATIENCE)

    def done(result):
        return asyncio.run(result) if asyncio.iscoroutine(result) else result

    def work(name):
        for number in range(1, 11):
            assert done(client.increment(key + name, len(name))) == number * len(name)
        done(client.close())
        gc.collect()

    done(client.put(key, "parent"))
    for join in [fork(lambda name=name: work(name)) for name in ("a", "bb", "ccc")]:
        join()
    assert done(client.get(key)).text == "parent"
    done(client.close())


def test_a_child_opens_a_connection_and_does_not_end_that_of_the_parent(proxy, key):
    with flotilla.Client(proxy.url) as client:
        client.put(key, "1")
        fork(lambda: (client.get(key), client.close()))()
        client.get(key)
    assert proxy.connections == 2


def test_a_child_leaves_the_locks_jobs_and_watches_of_its_parent_alone(key):
    def child():
        assert not lock.is_held
        for refused in lock.check, lock.release, job.finish, lambda: next(events):
            with pytest.raises(flotilla.NotDoneError, match="before a fork"):
                refused()
        for fence in lock, job:
            with pytest.raises(flotilla.LockLostError, match="before a fork"):
                client.put(key, "child", fence=fence)
        with pytest.raises(SystemExit), stack:
            raise SystemExit

    with contextlib.ExitStack() as stack:
        client = stack.enter_context(flotilla.Client())
        client.enqueue(key + "jobs/", "a")
        events = stack.enter_context(client.watch(key=key, idle=PATIENCE))
        lock = stack.enter_context(client.lock(key, ttl=600))
        job = stack.enter_context(client.take(key + "jobs/", ttl=600))
        fork(child)()
        client.put(key, "1", fence=lock)
        assert client.holder(job.name).token == job.token
        assert next(events).entry.text == "1"


def test_a_daemon_keeps_the_files_that_have_the_numbers_of_inherited_sockets(key):
    def daemon():
        numbers = range(3, 200)
        os.closerange(numbers.start, numbers.stop)
        files = [os.open(os.devnull, os.O_WRONLY) for _ in numbers]
        client.get(key)
        stack.close()
        for file in files:
            os.write(file, b"log")

    with contextlib.ExitStack() as stack:
        client = stack.enter_context(flotilla.Client(urls()[0]))
        stack.enter_context(client.watch(key=key))
        client.get(key)
        fork(daemon)()


def test_sockets_may_be_wrappers_as_in_eventlet(monkeypatch, key):
    plain = socket.socket

    class Green:
        def __init__(self, *args):
            self._inner = plain(*args)

        def __getattr__(self, name):
            return getattr(self._inner, name)

        def __enter__(self):
            return self

        def __exit__(self, *_):
            self._inner.close()

    monkeypatch.setattr(socket, "socket", Green)
    with flotilla.Client() as client:
        assert client.increment(key) == 1


def test_a_fork_may_come_while_other_threads_use_the_client(key):
    is_over = threading.Event()

    def read():
        while not is_over.is_set():
            assert client.get(key).text == "parent"

    with flotilla.Client(timeout=PATIENCE) as client, ThreadPoolExecutor() as pool:
        client.put(key, "parent")
        readers = [pool.submit(read) for _ in range(3)]
        try:
            for _ in range(5):
                fork(lambda: client.increment(key + "n"))()
        finally:
            is_over.set()
        for each in readers:
            each.result()
        assert client.get(key + "n").text == "5"


@pytest.mark.parametrize("kind", [flotilla.Client, flotilla.AsyncClient])
def test_pickling_a_client_names_the_mistake(kind):
    with pytest.raises(TypeError, match="create the client in the other process"):
        pickle.dumps(kind())


def test_event_loops_share_a_client_one_after_another_and_at_once(key):
    client = flotilla.AsyncClient(timeout=PATIENCE)
    assert [asyncio.run(client.increment(key)) for _ in range(6)] == [1, 2, 3, 4, 5, 6]

    async def burst():
        return await asyncio.gather(*(client.increment(key) for _ in range(40)))

    with ThreadPoolExecutor() as pool:
        bursts = list(pool.map(lambda _: asyncio.run(burst()), range(3)))
    assert sorted(number for each in bursts for number in each) == list(range(7, 127))
    asyncio.run(client.close())


def test_calls_in_the_queue_do_not_wait_for_a_node_that_others_have_left(silent, key):
    async def main():
        # Each 32 calls would wait three seconds for the silent node.
        async with begin_at(flotilla.AsyncClient([silent, urls()[0]], timeout=20), 0) as client:
            return await asyncio.gather(*(client.get(key) for _ in range(300)))

    assert asyncio.run(main()) == [None] * 300


def test_connections_are_reused_beside_70_watches(connect, proxy, key):
    client = connect(proxy.url, timeout=PATIENCE)
    with contextlib.ExitStack() as stack:
        for _ in range(70):
            stack.enter_context(client.watch(key=key))
        before = proxy.connections
        for _ in range(10):
            client.get(key)
        assert proxy.connections <= before + 1
