"""The fixtures of `flotilla.testing`, as the tests of another project use them."""

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest
from support import urls

from flotilla.testing import start_node

SETTLE_SECONDS = 45
#: Each start of a node from its sources takes seconds, so the gate starts only one.
full_run_only = pytest.mark.skipif(
    os.environ.get("FLOTILLA_TEST_RUN") == "gate", reason="the full run has this test"
)

TESTS = """
import subprocess, sys, httpx, pytest, flotilla.testing
from unittest import mock

with mock.patch.dict("os.environ", {"FLOTILLA_ENDPOINTS": REAL}, clear=True):
    of_module = [flotilla.Client(), flotilla.Client(REAL)]

def assert_refused():
    for client in of_module:
        with pytest.raises(RuntimeError, match="pytest --flotilla"):
            client.get("order")

@pytest.fixture
def cleanup():
    assert_refused()
    yield
    assert_refused()

def test_clients_of_modules(cleanup, flotilla_node):
    assert_refused()
    with mock.patch("late.NAME"), sys.modules["late"].store as late:
        with pytest.raises(RuntimeError, match="testing.allow"):
            late.get("order")
        flotilla.testing.allow(late)
        late.get("order")

def test_without_the_fixtures():
    for client in of_module:
        with client:
            client.get("order")

@pytest.mark.parametrize("turn", range(2))
def test_names(flotilla_client, turn):
    for _ in range(2):
        flotilla_client.put("order", "1", idempotency_key="order-1")
    assert flotilla_client.get("order").version == 1
    put = "import flotilla; flotilla.Client().put('child', '1', idempotency_key='x' * 255)"
    subprocess.run([sys.executable, "-c", put], check=True)
    assert flotilla_client.get("child")

@pytest.mark.parametrize("turn", range(2))
def test_groups(flotilla_node, flotilla_client, turn):
    assert flotilla_client.renew_group("empty", 3600)
    url = f"{flotilla_node.url}/v1/ttl-groups/{{g}}other?ttl=1h"
    assert httpx.put(url, trust_env=False).json()["created"]
    flotilla_client.put("{g}member", "1", ttl="group:{g}other")

def test_mocked_httpx(request):
    # respx replaces this method.
    with mock.patch("httpcore.ConnectionPool.handle_request", side_effect=AssertionError):
        assert request.getfixturevalue("flotilla_client").get("order") is None

@pytest.mark.parametrize("turn", range(3))
def test_empty(flotilla_node, flotilla_client, turn):
    assert list(flotilla_client.list()) == []
    assert flotilla_client.holder("lock") is None
    flotilla_client.txn([flotilla.Put(f"{n}", "1") for n in range(120)])
    for key in (b"\\xff", "/", "+", "\\u00e4"):
        flotilla_client.put(key, "1")
    flotilla_client.put("large", bytes(2 << 20))
    taken = {"owner": "earlier", "ttl": "1h"}
    httpx.post(f"{flotilla_node.url}/v1/locks/lock", json=taken, trust_env=False).raise_for_status()
    with flotilla.Client() as own:
        assert own.get("/") is not None
"""

FORKING = """
import os, time
from flotilla.testing import start_node

with start_node() as node:
    if os.fork() == 0:
        print(flush=True)
    time.sleep(600)
"""


@pytest.fixture
def temporary(tmp_path, monkeypatch):
    """Gives the programs of a test the command, and a temporary folder, which it returns."""
    folder = tmp_path / "temporary"
    folder.mkdir()
    monkeypatch.setenv("TMPDIR", str(folder))
    monkeypatch.setenv("FLOTILLA_COMMAND", os.environ["TEST_COMMAND"])
    return folder


def test_each_test_has_an_empty_store_whatever_the_settings_of_its_user(tmp_path, temporary):
    (tmp_path / "test_own.py").write_text(f"REAL = {urls()[0]!r}" + TESTS)
    late = f"import flotilla; NAME = 1; store = flotilla.Client({urls()[0]!r})"
    (tmp_path / "late.py").write_text(late)
    Path(os.environ["FLOTILLA_CONTEXTS"]).write_text("broken")
    settings = {
        "FLOTILLA_DATA": str(temporary / "data"),
        "FLOTILLA_SHARDS": "broken",
        "FLOTILLA_CONTEXT": "production",
        "FLOTILLA_TOKEN": "@missing",
        "NODE_OPTIONS": "--require=missing",
    }
    ended = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-Werror", "test_own.py"],
        cwd=tmp_path,
        env=os.environ | settings,
        capture_output=True,
        text=True,
        timeout=4 * SETTLE_SECONDS,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "10 passed" in ended.stdout
    assert list(temporary.iterdir()) == []


def run_pytest(folder, conftest, test, *flags):
    (folder / "conftest.py").write_text(conftest)
    (folder / "test_own.py").write_text(test)
    command = [sys.executable, "-m", "pytest", "-q", "-Werror", *flags, "test_own.py"]
    ended = subprocess.run(
        command, cwd=folder, capture_output=True, text=True, timeout=4 * SETTLE_SECONDS
    )
    assert "1 passed" in ended.stdout, ended.stdout + ended.stderr


def test_a_project_may_name_the_plugin(tmp_path):
    run_pytest(tmp_path, 'pytest_plugins = ["flotilla.testing"]', "def test(): pass")


@full_run_only
def test_the_flag_leads_the_client_of_a_module_to_the_node(tmp_path, temporary):
    test = """
from conftest import client

def test(flotilla_client):
    with client:
        client.put("module", "1")
    assert flotilla_client.get("module")
"""
    run_pytest(tmp_path, "import flotilla; client = flotilla.Client()", test, "--flotilla")
    assert list(temporary.iterdir()) == []


@full_run_only
def test_the_node_disappears_with_a_killed_process_whose_forked_child_lives_on(temporary):
    program = [sys.executable, "-c", FORKING]
    with subprocess.Popen(program, stdout=subprocess.PIPE, start_new_session=True) as parent:
        try:
            assert parent.stdout.readline() == b"\n"
            assert list(temporary.iterdir()) != []
            parent.kill()
            deadline = time.monotonic() + SETTLE_SECONDS
            while any(temporary.iterdir()) and time.monotonic() < deadline:
                time.sleep(0.05)
            assert list(temporary.iterdir()) == []
        finally:
            with suppress(ProcessLookupError):
                os.killpg(parent.pid, signal.SIGKILL)


@full_run_only
def test_a_failed_start_reports_the_log_of_the_node(temporary):
    with pytest.raises(RuntimeError, match="did you mean --shards"), start_node(["--shard=1"]):
        pass
    assert list(temporary.iterdir()) == []


def test_a_missing_command_gives_advice(monkeypatch, tmp_path):
    monkeypatch.setenv("FLOTILLA_COMMAND", str(tmp_path / "missing"))
    with pytest.raises(RuntimeError, match="npm package flotilla"), start_node():
        pass


def test_the_client_does_not_import_pytest():
    program = "import sys, flotilla; assert 'pytest' not in sys.modules"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=SETTLE_SECONDS)
