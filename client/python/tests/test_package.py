"""The installed wheel and its README."""

import importlib.metadata
import re
import sys
from pathlib import Path

import flotilla


def test_the_package_comes_from_the_virtual_environment_and_has_types():
    folder = Path(flotilla.__file__).parent
    assert sys.prefix != sys.base_prefix
    assert folder.is_relative_to(sys.prefix)
    assert (folder / "py.typed").exists()


def test_every_example_of_the_readme_runs():
    readme = importlib.metadata.metadata("flotilla-client").json["description"]
    examples = re.findall(r"^```python\n(.*?)^```$", readme, re.DOTALL | re.MULTILINE)
    assert len(examples) == readme.count("```python") > 10
    names = {}
    for number, example in enumerate(examples, 1):
        exec(compile(example, f"example {number}", "exec"), names)


def test_both_clients_have_the_same_methods():
    blocking, other = (
        {name for name in vars(kind) if not name.startswith("_")}
        for kind in (flotilla.Client, flotilla.AsyncClient)
    )
    assert blocking == other
    for name in blocking - {"close", "work"}:
        first, second = (getattr(kind, name) for kind in (flotilla.Client, flotilla.AsyncClient))
        assert first.__wrapped__ is second.__wrapped__, name
