"""Real servers while a node is killed. test/python/applications.test.ts runs this file."""

import contextlib
import http.client
import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support import IS_FULL, PATIENCE, kill, revive

import flotilla

REQUESTS = 10_000 if IS_FULL else 600
NAMES = 50
SERVERS = {
    "gunicorn": "--preload -w 4 -t 120 --no-control-socket -b fd://{} application:wsgi",
    "uvicorn": "--lifespan off --fd {} application:asgi",
}


@contextlib.contextmanager
def serve(name, key):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        arguments = SERVERS[name].format(listener.fileno()).split()
        server = subprocess.Popen(
            [sys.executable, "-m", name, "--log-level", "warning", *arguments],
            cwd=Path(__file__).parent,
            env={**os.environ, "TEST_KEY": key},
            pass_fds=[listener.fileno()],
        )
        port = listener.getsockname()[1]
    with server:
        try:
            yield port
        finally:
            server.terminate()


@pytest.mark.parametrize("name", SERVERS)
def test_a_server_gives_no_wrong_value_while_a_node_is_killed(name, key):
    def ask(number):
        if number == REQUESTS // 4:
            kill(0)
        path = "count" if number % 5 == 0 else str(number % NAMES)
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=2 * PATIENCE)
        with contextlib.closing(connection):
            connection.request("GET", f"/{path}")
            answer = connection.getresponse()
            assert answer.status == 200
            return path, answer.read().decode(), answer.headers["worker"]

    revive()
    with flotilla.Client(timeout=PATIENCE) as client:
        client.batch([flotilla.Put(f"{key}{each}", f"value {each}") for each in range(NAMES)])
    began = time.monotonic()
    with serve(name, key) as port, ThreadPoolExecutor(12) as pool:
        answers = list(pool.map(ask, range(REQUESTS)))
    assert [each for each in answers if each[0] != "count" and each[1] != f"value {each[0]}"] == []
    counted = sorted(int(text) for path, text, _ in answers if path == "count")
    assert counted == list(range(1, REQUESTS // 5 + 1))
    workers, seconds = len({worker for *_, worker in answers}), time.monotonic() - began
    assert (workers > 1) == (name == "gunicorn")
    print(f"\nfigure: {name}: {REQUESTS} right answers of {workers} workers in {seconds:.0f} s")
