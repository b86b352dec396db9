"""Fixtures for pytest, which loads this module as a plugin. `flotilla temporary` runs the node."""

import base64
import json
import os
import shutil
import subprocess
import tempfile
import weakref
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, cast

import pytest

from ._async_client import AsyncClient
from ._client import Client
from ._core.calls import TEST_SCOPE, Request, call, isolated_tests, temporary_urls
from ._core.errors import NotDoneError
from ._core.keys import groups_of_tests
from ._core.runtime import monotonic, unique_name
from ._core.values import key64
from ._io.blocking import run
from ._io.settings import resolve

__all__ = ["TemporaryNode", "allow", "start_node"]

# This is longer than the command's own limit, after which it reports the log of the node.
_START_SECONDS = 90
_STOP_SECONDS = 30
_EMPTY_SECONDS = 60

#: The standard inputs of running commands. A command ends when no process has its pipe any more.
_inputs: weakref.WeakSet[IO[bytes]] = weakref.WeakSet()


def _close_inputs() -> None:
    for pipe in _inputs:
        pipe.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inputs)


@dataclass(frozen=True)
class TemporaryNode:
    """A running node."""

    #: The address for clients, such as `http://127.0.0.1:41234`.
    url: str


@contextmanager
def start_node(flags: Sequence[str] = ()) -> Iterator[TemporaryNode]:
    """Runs a new node on free ports, with further flags of `flotilla start`.

    The node and its data disappear at the end of the block, or when this process is killed.
    """
    kept = {k: v for k, v in os.environ.items() if not k.startswith(("FLOTILLA_", "NODE_"))}
    with tempfile.TemporaryFile() as errors:
        # In a session of its own, the command survives a signal to our group, and can clean up.
        command = subprocess.Popen(
            [*_command_line(), "temporary", *flags],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
            env=kept,
            start_new_session=True,
        )
        stdin, stdout = cast(IO[bytes], command.stdin), cast(IO[bytes], command.stdout)
        _inputs.add(stdin)
        try:
            if url := _address(stdout):
                temporary_urls.add(url)
                yield TemporaryNode(url)
        finally:
            # The pipe is closed already in a forked child, which must leave the node alone.
            if not stdin.closed:
                _end(command, stdin)
            stdout.close()
        if command.returncode or not url:
            errors.seek(0)
            text = errors.read().decode(errors="replace").strip()
            what = "has failed" if url else "did not start"
            raise RuntimeError(f"flotilla temporary {what}: {text or command.returncode}")


def allow(client: Client | AsyncClient) -> None:
    """Lets tests with the fixtures use a client whose addresses are not of a temporary node."""
    client._cluster.is_allowed = True


def _command_line() -> list[str]:
    """Returns the words that run the command `flotilla`."""
    here = Path.cwd()
    script = "node_modules/flotilla/client/cli/flotilla.mjs"
    installed = (str(each / script) for each in (here, *here.parents) if (each / script).exists())
    command = os.environ.get("FLOTILLA_COMMAND") or next(installed, "flotilla")
    program, *rest = ["node", command] if command.endswith(".mjs") else [command]
    if found := shutil.which(program):
        return [found, *rest]
    raise RuntimeError(
        f"there is no program {program}. Install Node.js, and the npm package flotilla in this "
        "project. Or put its command on the PATH, or set FLOTILLA_COMMAND to its path."
    )


def _address(stdout: IO[bytes]) -> str | None:
    """Returns the address that the command prints, or None if it ends without one."""
    # A thread reads, because Windows cannot wait for a pipe with a time limit.
    reader = ThreadPoolExecutor(1)
    lines = (line for line in stdout if line.startswith(b'{"url":'))
    try:
        line = reader.submit(next, lines, b"").result(_START_SECONDS)
    except TimeoutError:
        raise TimeoutError(f"flotilla temporary did not start in {_START_SECONDS} s") from None
    finally:
        reader.shutdown(wait=False)
    return json.loads(line)["url"] if line else None


def _end(command: subprocess.Popen[bytes], stdin: IO[bytes]) -> None:
    # A line ends the command even if a child that was forked by C code still has the pipe.
    with stdin, suppress(OSError):
        stdin.write(b"\n")
    try:
        command.wait(_STOP_SECONDS)
    except subprocess.TimeoutExpired:
        command.kill()
        raise


def _empty(url: str) -> None:
    """Deletes all keys and TTL groups, and releases all locks."""
    deadline = monotonic() + _EMPTY_SECONDS
    # Requests of httpx would meet the mocks of the test, such as respx.
    with Client(url, timeout=_EMPTY_SECONDS) as client:

        def send(method: str, path: str, **query: str | bytes) -> Any:
            return run(client._pool, call(client._cluster, Request(method, path, query))).json()

        while monotonic() < deadline:
            keys = send("GET", "/v1/kv", keys_only="true")["items"]
            locks = send("GET", "/v1/locks")["items"]
            groups_of_tests.update(key64(name) for key in keys if (name := _name(key, "ttl_group")))
            while groups_of_tests:
                with suppress(NotDoneError):
                    send("DELETE", "/v1/ttl-groups", key64=groups_of_tests.pop())
            if not keys and not locks:
                return
            # A node refuses the empty prefix.
            for first in {_name(key)[:1] for key in keys}:
                send("DELETE", "/v1/kv", prefix=first)
            for lock in locks:
                for party in filter(None, [*lock["waiters"], lock["holder"]]):
                    # This fails if the lock has just expired. The next round shows what is left.
                    with suppress(NotDoneError):
                        send("DELETE", "/v1/locks", key64=key64(_name(lock)), owner=party["owner"])
    raise TimeoutError("the store does not become empty: does an earlier test still write to it?")


def _name(item: dict[str, str], field: str = "key") -> bytes:
    encoded = item.get(f"{field}64", "")
    return item.get(field, "").encode() or base64.urlsafe_b64decode(encoded + "==")


@contextmanager
def _variables(node: TemporaryNode) -> Iterator[None]:
    """Leads clients without arguments to a node, and hides the settings of the user."""
    with pytest.MonkeyPatch.context() as patch:
        for name in list(os.environ):
            if name.startswith("FLOTILLA_") and name != "FLOTILLA_COMMAND":
                patch.delenv(name)
        patch.setenv("FLOTILLA_ENDPOINTS", node.url)
        missing = Path(tempfile.gettempdir(), f"flotilla-{unique_name()}.json")
        patch.setenv("FLOTILLA_CONTEXTS", str(missing))
        patch.setenv(TEST_SCOPE, unique_name())
        # A project's own `flotilla_session_node` may have started the node in another way.
        temporary_urls.update(resolve(None, {}).urls)
        yield


@contextmanager
def _isolation() -> Iterator[None]:
    """Lets clients raise that would lead a test to another cluster without its knowledge."""
    isolated_tests.append(None)
    try:
        yield
    finally:
        isolated_tests.pop()


# pytest loads this module in every project. Version 6 has no stash, and lacks the quoted types.
_early_nodes: "weakref.WeakKeyDictionary[pytest.Config, TemporaryNode]" = (
    weakref.WeakKeyDictionary()
)


def pytest_addoption(parser: "pytest.Parser") -> None:
    text = "lead all clients without arguments to a temporary node, also those of modules"
    parser.addoption("--flotilla", action="store_true", help=text)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: "pytest.Config") -> None:
    if early_config.known_args_namespace.flotilla:
        stack = ExitStack()
        early_config.add_cleanup(stack.close)
        node = _early_nodes[early_config] = stack.enter_context(start_node())
        stack.enter_context(_variables(node))


def pytest_sessionstart(session: pytest.Session) -> None:
    if session.config.getoption("flotilla") and session.config not in _early_nodes:
        raise pytest.UsageError("--flotilla needs its plugin earlier: add -p flotilla.testing")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Covers the other fixtures of a test, too, such as one that deletes all keys."""
    with _isolation() if "flotilla_node" in getattr(item, "fixturenames", ()) else ExitStack():
        yield


@pytest.fixture(scope="session")
def flotilla_session_node(pytestconfig: "pytest.Config") -> Iterator[TemporaryNode]:
    """The node that all tests of this process share. Override this fixture to give it flags."""
    with ExitStack() as stack:
        yield _early_nodes.get(pytestconfig) or stack.enter_context(start_node())


@pytest.fixture
def flotilla_node(flotilla_session_node: TemporaryNode) -> Iterator[TemporaryNode]:
    """A node without keys and locks. During the test, clients without arguments connect to it."""
    with _variables(flotilla_session_node), _isolation():
        _empty(flotilla_session_node.url)
        yield flotilla_session_node


@pytest.fixture
def flotilla_client(flotilla_node: TemporaryNode) -> Iterator[Client]:
    """A blocking client of `flotilla_node`."""
    with Client(flotilla_node.url) as client:
        yield client
