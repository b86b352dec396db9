"""The client beside the tools of its users: gevent, and the usual mocks."""

import random
import socket
import ssl
import subprocess
import sys
import uuid
from unittest import mock

import freezegun
import pytest
import time_machine
from support import PATIENCE, urls

import flotilla

UPLOAD = """
from gevent import monkey; monkey.patch_all()
import sys, gevent, flotilla

other = gevent.spawn_later(0.1, lambda: None)
with flotilla.Client(sys.argv[1], ca=sys.argv[2], timeout=0.5) as client:
    try:
        client.upload("key", (bytes(1 << 20) for _ in range(256)))
    except flotilla.NotDoneError as error:
        print(error.code, other.dead)
"""


def test_an_upload_to_a_stalled_node_with_tls_ends_under_gevent(tmp_path):
    cert, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=node"
    files = ["-addext", "subjectAltName=IP:127.0.0.1", "-out", cert, "-keyout", key]
    subprocess.run([*request.split(), *files], check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(cert, key)
    with tls.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True) as node:
        node.settimeout(PATIENCE)
        command = [sys.executable, "-c", UPLOAD, f"127.0.0.1:{node.getsockname()[1]}", cert]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as program, node.accept()[0]:
            try:
                assert program.communicate(timeout=PATIENCE / 4)[0] == b"timeout True\n"
            finally:
                program.kill()


PAUSE = """
from gevent import monkey; monkey.patch_all(thread=False)
import gevent
from flotilla._io.blocking import _sleep

other = gevent.spawn(lambda: None)
_sleep(0.05)
print(other.dead)
"""


def test_other_greenlets_run_during_a_pause_although_threads_are_not_patched():
    assert subprocess.check_output([sys.executable, "-c", PAUSE], timeout=PATIENCE) == b"True\n"


WATCHES = """
from gevent import monkey; monkey.patch_all(queue=False)
import sys, flotilla

client = flotilla.Client(sys.argv[1])
with client.watch(key="a"), client.watch(key="b"):
    print(True)
"""


def test_several_watches_begin_although_queues_are_not_patched():
    command = [sys.executable, "-c", WATCHES, urls()[0]]
    assert subprocess.check_output(command, timeout=PATIENCE) == b"True\n"


FROZEN = """
import sys, freezegun
if sys.argv[2] == "before":
    import flotilla
with freezegun.freeze_time("2020-01-01"):
    import flotilla
    try:
        flotilla.Client(sys.argv[1], timeout=0.2).get("key")
    except flotilla.NotDoneError as error:
        print(error.code)
"""


@pytest.mark.parametrize("imported", ["before", "after"])
def test_a_call_ends_under_freezegun(silent, imported):
    command = [sys.executable, "-c", FROZEN, silent, imported]
    assert subprocess.check_output(command, timeout=PATIENCE / 4) == b"timeout\n"


def test_a_lock_outlasts_a_jump_of_a_mocked_clock(client, key):
    with freezegun.freeze_time(real_asyncio=True) as frozen, client.lock(key) as lock:
        frozen.tick(3600)
        assert lock.is_held
    with time_machine.travel(0, tick=False) as travel, client.lock(key) as lock:
        travel.shift(3600)
        assert lock.is_held


def test_writes_and_owners_differ_although_uuid4_is_mocked(client, key):
    with mock.patch("uuid.uuid4", return_value=uuid.uuid4()):
        assert [client.increment(key), client.increment(key)] == [1, 2]
        with client.lock(key), pytest.raises(flotilla.LockedError), client.lock(key, wait=0):
            pass


def test_retries_use_neither_the_sleep_nor_the_random_numbers_of_the_program(connect, refusing):
    state = random.getstate()
    with mock.patch("time.sleep") as sleep, pytest.raises(flotilla.NotDoneError):
        connect(refusing, timeout=0.3).get("key")
    assert not sleep.called
    assert random.getstate() == state


def test_autospec_checks_the_arguments_of_methods():
    client = mock.create_autospec(flotilla.Client, instance=True)
    client.put("key", "value", ttl=1)
    client.put.assert_called_once_with("key", value="value", ttl=1)
    with pytest.raises(TypeError):
        client.put("key", "value", tll=1)


def test_the_plugin_loads_without_the_names_that_pytest_6_lacks():
    program = "import pytest; del pytest.StashKey, pytest.Parser, pytest.Config"
    command = [sys.executable, "-c", f"{program}; import flotilla.testing"]
    subprocess.run(command, check=True, timeout=PATIENCE)
