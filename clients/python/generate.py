"""Writes the generated modules. With --check, fails if they are outdated. Needs ruff beside the interpreter.

`_schema.py` has the types of the OpenAPI document. `_sync` is `_async` without `async` and `await`,
except for `runtime.py`, which has the primitives that really differ.
"""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
PACKAGE = HERE / "src/mmapd"
SCHEMAS = [
    "Deleted",
    "IncrementRequest",
    "LeaseMade",
    "LockHeld",
    "LockRequest",
    "Page",
    "Past",
    "Problem",
    "Touched",
    "TxnAnswer",
    "TxnRequest",
    "WatchChange",
]
SCALARS = {"string": "str", "integer": "int", "boolean": "bool", "null": "None"}
BLOCKING = {
    r"\b(async|await) ": "",
    r"\b__a(enter|exit|iter|next)__": r"__\1__",
    r"\ba(next|close|read|iter_bytes)\(": r"\1(",
    r"Async(?=HTTPTransport|Iterator|Iteration|ExitStack)": "",
    # Only the asyncio `update` takes an async function.
    r"(?s)    @overload\n.*?\.\.\.\n\n": "",
    r"Awaitable\[T\] \| ": "",
    r"\bpush_async_callback\b": "callback",
    r"\bhandle_async_request\b": "handle_request",
}


def schema_module() -> str:
    schemas = json.loads((HERE / "../../openapi/mmapd.json").read_text())["components"]["schemas"]
    declared: dict[str, str] = {}

    def reference(name: str) -> str:
        if name not in declared:
            annotation = convert(schemas[name], name)
            declared.setdefault(name, f"{name}: TypeAlias = {annotation}")
        return name

    def convert(schema: Any, name: str = "") -> str:
        if "$ref" in schema:
            return reference(schema["$ref"].rpartition("/")[2])
        if "enum" in schema:
            return f"Literal{schema['enum']}"
        if "oneOf" in schema:
            return " | ".join(convert(one, name + "".join(one.get("required", [])).title()) for one in schema["oneOf"])
        if isinstance(schema["type"], list):
            kinds = sorted(schema["type"], key=lambda kind: kind == "null")
            return " | ".join(convert({**schema, "type": kind}, name) for kind in kinds)
        if schema["type"] == "array":
            return f"list[{convert(schema['items'])}]"
        if schema["type"] != "object":
            return SCALARS[schema["type"]]
        fields = [
            f"{field!r}: {convert(value)}"
            if field in schema.get("required", [])
            else f"{field!r}: NotRequired[{convert(value)}]"
            for field, value in schema["properties"].items()
        ]
        declared[name] = f"{name} = TypedDict({name!r}, {{{', '.join(fields)}}})"
        return name

    for name in SCHEMAS:
        reference(name)
    head = "# Generated from the OpenAPI document by generate.py. Do not edit.\n"
    return head + "from typing import Literal, NotRequired, TypeAlias, TypedDict\n" + "\n".join(declared.values())


def blocking_module(source: Path) -> str:
    text = source.read_text()
    for pattern, replacement in BLOCKING.items():
        text = re.sub(pattern, replacement, text)
    return f"# Generated from _async/{source.name} by generate.py. Do not edit.\n{text}"


def formatted(path: Path, text: str) -> str:
    for action in (["check", "--fix-only"], ["format"]):
        command = [str(Path(sys.executable).with_name("ruff")), *action, "-q", "--no-cache", f"--stdin-filename={path}"]
        text = subprocess.run(command, input=text, stdout=subprocess.PIPE, text=True, check=True, cwd=HERE).stdout
    return text


def main() -> None:
    modules = {PACKAGE / "_schema.py": schema_module()}
    for source in (PACKAGE / "_async").glob("*.py"):
        if source.stem not in ("runtime", "__init__"):
            modules[PACKAGE / "_sync" / source.name] = blocking_module(source)
    for path, text in modules.items():
        text = formatted(path, text)
        if "--check" not in sys.argv:
            path.write_text(text)
        elif not path.exists() or path.read_text() != text:
            sys.exit(f"{path} is outdated: run {__file__}")


if __name__ == "__main__":
    main()
