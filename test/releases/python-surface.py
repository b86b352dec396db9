"""Prints the surface of the package `flotilla` as JSON: a list of [place, member, type]."""

import ast
import dataclasses
import importlib
import inspect
import json
import pkgutil
import sys
import types
import typing
from inspect import Parameter

import flotilla

rows = []


def is_public(name):
    return not name.startswith("_")


def is_ours(kind):
    return kind.__module__.partition(".")[0] == "flotilla"


def alternatives(hint):
    """Returns the alternatives of a type. The name of a private class is no promise."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin in (typing.Union, types.UnionType):
        return [each for argument in arguments for each in alternatives(argument)]
    if origin is typing.Literal:
        return [json.dumps(each) for each in arguments]
    kind = origin or hint
    if kind in (None, types.NoneType):
        return ["null"]
    if kind in (typing.Any, Parameter.empty) or not inspect.isclass(kind):
        return ["any"]
    if is_ours(kind) and kind.__name__ not in flotilla.__all__:
        return ["object"]
    return ["string" if kind is str else kind.__name__]


def parameters_of(function):
    """Returns the parameters of a function. A wrapper passes on those that it does not name."""
    own = inspect.signature(function, follow_wrapped=False).parameters.values()
    if not hasattr(function, "__wrapped__"):
        return list(own)
    named = [each for each in own if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]
    return named + list(inspect.signature(function).parameters.values())[len(named) :]


def add_call(name, parameters):
    place = f"python {name}() request"
    rows.append([place, "call", ["absent"]])
    for at, each in enumerate(parameters):
        if typing.get_origin(each.annotation) is typing.Unpack:
            [options] = typing.get_args(each.annotation)
            for option, hint in typing.get_type_hints(options).items():
                absent = ["absent"] * (option in options.__optional_keys__)
                rows.append([place, option, [*alternatives(hint), "by name", *absent]])
        elif each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            kinds = alternatives(each.annotation)
            kinds += ["by name"] * (each.kind != each.POSITIONAL_ONLY)
            kinds += [f"at {at}"] * (each.kind != each.KEYWORD_ONLY)
            kinds += ["absent"] * (each.default is not each.empty)
            member = f"argument {at}" if each.kind == each.POSITIONAL_ONLY else each.name
            rows.append([place, member, kinds])


def attributes_of(kind):
    """Returns the names that the methods of a class assign to `self`."""
    return [
        node.attr
        for node in ast.walk(ast.parse(inspect.getsource(kind)))
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and ast.unparse(node.value) == "self"
    ]


def add_class(name, kind):
    place = f"python {name}"
    for base in kind.__mro__:
        if base is not object and alternatives(base) != ["object"]:
            rows.append([place, "instance of", [base.__name__]])
    ours = [base for base in kind.__mro__ if is_ours(base)]
    fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ()
    for field in fields:
        if is_public(field.name):
            rows.append([f"{place} answer fields", field.name, alternatives(field.type)])
    # Only the client creates an object that needs a private part, such as the claim of a lock.
    parameters = parameters_of(kind.__init__)[1:]
    if all(is_public(each.name) and each.name != "claim" for each in parameters):
        add_call(name, parameters)
    names = {each for base in ours for each in [*vars(base), *attributes_of(base)]}
    protocols = ("__enter__", "__exit__", "__aenter__", "__aexit__", "__iter__", "__aiter__")
    for member in sorted(names | {field.name for field in fields}):
        value = getattr(kind, member, None)
        if not is_public(member) and member not in (*protocols, "__bool__"):
            continue
        if not inspect.isfunction(value):
            rows.append([place, member, ["attribute"]])
            continue
        rows.append([place, member, ["async" if inspect.iscoroutinefunction(value) else "method"]])
        if is_public(member):
            add_call(f"{name}.{member}", parameters_of(value)[1:])


found = [each.name for each in pkgutil.walk_packages(flotilla.__path__, "flotilla.")]
for path in ["flotilla", *(each for each in found if "._" not in each)]:
    module = importlib.import_module(path)
    for export in module.__all__:
        item = getattr(module, export)
        rows.append([f"python {path}", export, ["class" if inspect.isclass(item) else "value"]])
        if inspect.isclass(item):
            add_class(f"{path}.{export}", item)
        elif inspect.isfunction(item):
            add_call(f"{path}.{export}", parameters_of(item))
json.dump(rows, sys.stdout)
