"""Runs the trials of test/client/agreement with this client, and prints the results."""

import json
import os
import sys
from pathlib import Path
from unittest import mock

import flotilla
from flotilla._io.settings import resolve


def allow_only(ports):
    """Only the servers of the test can be reached, so the search for a local node finds none."""
    servers = {("127.0.0.1", port) for port in ports}

    def check(event, arguments):
        if event == "socket.connect" and arguments[1] not in servers:
            raise ConnectionRefusedError(f"{arguments[1]} is not a server of the test")

    sys.addaudithook(check)


def result_of(trial, patience):
    options = dict(trial["given"])
    endpoints = options.pop("endpoints", None)
    if "timeout" in options:
        options["timeout"] = float(options["timeout"].removesuffix("s"))
    os.chdir(trial["dir"])
    try:
        with mock.patch.dict(os.environ, trial["env"]):
            settings = resolve(endpoints, options)
            with flotilla.Client(endpoints, **options) as client:
                if trial["sends"]:
                    client.get(trial["id"], timeout=patience)
                timeout_ms = client._cluster.timeout(None) * 1000
            return {"urls": settings.urls, "token": settings.token(), "timeoutMs": timeout_ms}
    except (ValueError, OSError, flotilla.NotDoneError) as error:
        return {"error": str(error)}
    except Exception as error:
        return {"crash": repr(error)}


if __name__ == "__main__":
    work = json.loads(Path(sys.argv[1]).read_bytes())
    allow_only(work["ports"])
    patience = work["stepMs"] / 1000
    print(json.dumps({trial["id"]: result_of(trial, patience) for trial in work["trials"]}))
