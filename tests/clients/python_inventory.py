"""Prints the API of the `lockgate` package, in the format of tests/api/compare.py."""

import ast
import dataclasses
import inspect
import sys
import types
import typing
from collections.abc import Callable, Iterator
from typing import Any, get_args, get_origin

import lockgate
import lockgate.celery

PROTOCOLS = {f"__{prefix}{name}__" for prefix in ("", "a") for name in ("enter", "exit", "iter", "next")}


def alternatives(hint: Any) -> list[str]:
    """The members of a union, sorted and without private module names."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is typing.Union:
        return sorted(name for argument in arguments for name in alternatives(argument))
    if origin is typing.Literal:
        return sorted(map(repr, arguments))
    if origin:
        return [spell(origin) + spell(list(arguments))]
    if isinstance(hint, list):
        return [f"[{', '.join(map(spell, hint))}]"]
    return ["None" if hint is types.NoneType else getattr(hint, "__name__", str(hint))]


def spell(hint: Any) -> str:
    return " | ".join(alternatives(hint))


def parameters(function: Callable[..., object]) -> Iterator[inspect.Parameter]:
    """Expands `**options`. The default of an option is shown as an ellipsis."""
    hints = typing.get_type_hints(function)
    for parameter in inspect.signature(function).parameters.values():
        if get_origin(hint := hints.get(parameter.name)) is typing.Unpack:
            (options,) = get_args(hint)
            for name, option in typing.get_type_hints(options).items():
                default = parameter.empty if name in options.__required_keys__ else ...
                yield inspect.Parameter(name, parameter.KEYWORD_ONLY, default=default, annotation=option)
        elif parameter.name != "self":
            yield parameter.replace(annotation=hint)


def describe_function(path: str, function: Callable[..., object]) -> Iterator[str]:
    result = typing.get_type_hints(function).get("return")
    if hasattr(function, "__wrapped__"):
        # `blocking` and `awaitable` turn a `Request[T]` into a `T`.
        (result,) = get_args(result)
    is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
    yield f"{path}() -> {'async ' * is_async}{spell(result)}"
    yield f"closed {path}()"
    for position, parameter in enumerate(parameters(function)):
        name = f"{path}({parameter.name})"
        yield from (f"{name} accepts {one}" for one in alternatives(parameter.annotation))
        if parameter.kind != parameter.KEYWORD_ONLY:
            yield f"{name} is {parameter.kind.description} {position}"
        if parameter.default is parameter.empty:
            if parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
                yield f"{path}() has required {parameter.name}"
        elif parameter.default is not ...:
            yield f"{name} = {parameter.default!r}"


def assigned_attributes(cls: type) -> Iterator[str]:
    for node in ast.walk(ast.parse(inspect.getsource(cls))):
        match node:
            case ast.Attribute(value=ast.Name(id="self"), ctx=ast.Store(), attr=name):
                yield name


def describe_class(path: str, cls: type[Any]) -> Iterator[str]:
    own = [base for base in cls.__mro__ if base.__module__.startswith("lockgate")]
    bases = [base for base in cls.__mro__[1:] if base not in own or base.__name__ in lockgate.__all__]
    yield from (f"{path} extends {base.__name__}" for base in bases)
    # Only the library constructs the other classes.
    if cls in (lockgate.Client, lockgate.AsyncClient) or issubclass(cls, Exception):
        yield from describe_function(path, cls.__init__)
    if dataclasses.is_dataclass(cls):
        yield from (f"{path}.{field.name} is field {at}" for at, field in enumerate(dataclasses.fields(cls)))
    hints = typing.get_type_hints(cls)
    for name in {name for base in own for name in [*vars(base), *hints, *assigned_attributes(base)]}:
        if name.startswith("_") and name not in PROTOCOLS:
            continue
        if inspect.isfunction(member := getattr(cls, name, None)):
            yield from describe_function(f"{path}.{name}", member)
            continue
        yield f"{path}.{name}"
        if hint := typing.get_type_hints(member.fget)["return"] if isinstance(member, property) else hints.get(name):
            yield f"{path}.{name}: {spell(hint)}"


def describe_package() -> Iterator[str]:
    for name in [*lockgate.__all__, "__version__", "VERSION"]:
        yield name
        if inspect.isclass(member := getattr(lockgate, name)):
            yield from describe_class(name, member)
        elif inspect.isfunction(member):
            yield from describe_function(name, member)
    yield f"celery.Transport.driver_name = {lockgate.celery.Transport.driver_name}"
    for module in [module for name, module in sys.modules.items() if name.startswith("lockgate.")]:
        yield from (f"{name} = {value!r}" for name, value in vars(module).items() if name.startswith("DEFAULT_"))


if __name__ == "__main__":
    print("\n".join(sorted(set(describe_package()))))
