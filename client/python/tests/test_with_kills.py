"""The guarantees while real nodes are killed. `FLOTILLA_TEST_PYTHON=full` uses large sizes."""

import json
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import islice, pairwise
from pathlib import Path

import pytest
from support import IS_FULL, PATIENCE, Proxy, begin_at, kill, revive, until, urls

import flotilla

THREADS = 8
INCREMENTS = 10_000 if IS_FULL else 240
#: A restart is slow, so the small size kills only one node.
VICTIMS = (2, 0, 1) if IS_FULL else (2,)
FILE_BYTES = 1_000_000_000 if IS_FULL else 30_000_000


def test_counter_watch_and_lock_while_nodes_are_killed(key):
    counted, turns, is_over = [], [], threading.Event()

    def count(times):
        for _ in range(times):
            counted.append(client.increment(key))

    def hold():
        while not is_over.is_set():
            with client.lock(key + "lock", wait=PATIENCE) as lock:
                start = time.monotonic()
                client.increment(key + "turns", fence=lock)
                turns.append((start, time.monotonic(), lock.token, threading.get_ident()))
            is_over.wait(0.02)

    def kill_during(node, times):
        revive()
        goal = len(counted) + times * THREADS // 4
        begin_at(client, node)
        counters = [pool.submit(count, times) for _ in range(THREADS)]
        until(lambda: len(counted) >= goal)
        kill(node)
        turns_before = len(turns)
        for each in counters:
            each.result(10 * PATIENCE)
        until(lambda: len(turns) > turns_before + 2 or any(each.done() for each in holders))

    began = time.monotonic()
    with (
        flotilla.Client(timeout=PATIENCE) as client,
        begin_at(flotilla.Client(), VICTIMS[0]) as watcher,
        watcher.watch(key=key, idle=PATIENCE) as events,
        ThreadPoolExecutor(THREADS + 3) as pool,
    ):
        watched = pool.submit(lambda: [each.entry.json() for each in islice(events, INCREMENTS)])
        holders = [pool.submit(hold) for _ in range(2)]
        try:
            for at, node in enumerate(VICTIMS):
                kill_during(node, len(range(at, INCREMENTS // THREADS, len(VICTIMS))))
        finally:
            is_over.set()
        for each in holders:
            each.result(PATIENCE)
        assert client.get(key).json() == INCREMENTS
        assert sorted(counted) == watched.result(PATIENCE) == list(range(1, INCREMENTS + 1))
        client.delete(key)
        assert next(events).kind == "delete"
        assert client.get(key + "turns").json() == len(turns)
    assert len({thread for *_, thread in turns}) == 2
    for (_, end, token, _), (start, _, next_token, _) in pairwise(sorted(turns)):
        assert end <= start
        assert token < next_token
    seconds = time.monotonic() - began
    print(f"\nfigure: {INCREMENTS} increments and {len(turns)} turns of a lock in {seconds:.1f} s")


def test_1000_watches_share_connections_while_a_node_is_killed(connect, observer, key):
    revive()
    names = [f"{key[1:-1]}/{at}" for at in range(1000)]
    watches = {}

    def begin(name, since):
        block = client.watch(key=name, idle=PATIENCE)
        watches[name] = block, block.__enter__(), since

    with ExitStack() as stack:
        proxies = [stack.enter_context(closing(Proxy(url))) for url in urls()]
        client = begin_at(connect([each.url for each in proxies], timeout=PATIENCE), 2)
        for name in names:
            begin(name, 0)
        for turn in range(3):
            if turn == 1:
                kill(2)
                proxies[2].close()
            for name in names[turn::10]:
                watches[name][0].__exit__(None, None, None)
                begin(name, turn)
            for at in range(0, len(names), 125):
                observer.batch([flotilla.Put(name, str(turn)) for name in names[at : at + 125]])
        for _, events, since in watches.values():
            assert [int(next(events).entry.text) for _ in range(since, 3)] == [*range(since, 3)]
        for block, *_ in watches.values():
            block.__exit__(None, None, None)
        assert sum(each.connections for each in proxies) <= 16


@pytest.mark.skipif(sys.platform != "linux", reason="reads the peak of memory from /proc")
def test_a_file_passes_in_little_memory_while_nodes_are_killed(tmp_path):
    revive()
    file = tmp_path / "file"
    command = [sys.executable, Path(__file__).with_name("transfer.py"), file, str(FILE_BYTES)]
    try:
        output = subprocess.check_output(command, timeout=900 if IS_FULL else 3 * PATIENCE)
    finally:
        file.unlink(missing_ok=True)
    figures = {name: round(value, 1) for name, value in json.loads(output).items()}
    print(f"\nfigure: a file of {FILE_BYTES} bytes: {figures}")
    assert figures["peak_mib"] < 100
    # The small file would fit into 100 MiB.
    assert figures["peak_mib"] - figures["before_mib"] < 15
