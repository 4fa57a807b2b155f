"""Generated JSON, YAML and TOML files mean the same to Python's parsers after `mmapctl import` and `export`.

    python3 -m tests.e2e.configuration.round_trip target/release/mmapd [SEEDS]

Needs PyYAML. The files omit what docs/recipes/configuration.md lists as changed: dates, infinities, top-level slashes, and
plain scalars on which YAML 1.1 and 1.2 disagree.
"""

import json
import random
import re
import sys
import tomllib
from functools import partial
from pathlib import Path

import yaml  # type: ignore[import-untyped]

from tests.support.commands import run
from tests.support.nodes import Mmapd, environment

WORDS = ["a", "b", "key", "value", "ttl", "true", "null", "no", "~", "0640", "1.10", "4", "1e3", "2026-12-31", "<<", "---", "//", "/*",
         "${a}", ": ", " #", "__proto__", *"/'\"\\ \n\t\r\0{}[],-?&*!|>%=\x85\xe9\u2028\ufeff\U0001f600"]


class Dumper(yaml.SafeDumper):  # type: ignore[misc]
    """Also quotes the strings that YAML 1.2 reads as numbers."""


Dumper.add_implicit_resolver("tag:yaml.org,2002:float", re.compile(r"[-+0-9.e]+$"), list("-+0123456789."))


def text(rng):
    return "".join(rng.choices(WORDS, k=rng.choice([0, 1, 1, 1, 2, 5])))


def value(rng, depth, has_null):
    match rng.randrange(7 if depth < 4 else 4):
        case 0 | 1:
            return text(rng)
        case 2:
            return rng.choice([True, False, None if has_null else 0])
        case 3:
            return rng.choice([rng.randrange(100), rng.randrange(-2**63, 2**63), rng.random(), -10.0 ** rng.randrange(-30, 30)])
        case 4:
            return [value(rng, depth + 1, has_null) for _ in range(rng.randrange(4))]
    return {text(rng): value(rng, depth + 1, has_null) for _ in range(rng.randrange(5))}


def toml_value(data):
    match data:
        case dict():
            return "{" + ", ".join(f"{toml_value(name)} = {toml_value(item)}" for name, item in data.items()) + "}"
        case list():
            return "[" + ", ".join(map(toml_value, data)) + "]"
        case int() if not isinstance(data, bool):
            return f"{data:+_}" if data < 0 or data % 2 else hex(data)
    return json.dumps(data, ensure_ascii=False)


def toml_lines(table, path=()):
    for name, item in sorted(table.items(), key=lambda member: isinstance(member[1], dict)):
        if isinstance(item, dict):
            yield "[" + ".".join(map(toml_value, (*path, name))) + "]"
            yield from toml_lines(item, (*path, name))
        else:
            yield f"{toml_value(name)} = {toml_value(item)}"


WRITERS = {
    "json": lambda rng, data: json.dumps(data, indent=rng.choice([None, 2]), ensure_ascii=rng.random() < 0.5),
    "yaml": lambda rng, data: yaml.dump(data, Dumper=Dumper, default_flow_style=rng.choice([None, False, True]), width=rng.choice([20, 80])),
    "toml": lambda _, data: "\n".join(toml_lines(data)),
}


def meaning(name, file):
    """As text, because True, 1 and 1.0 are equal in Python."""
    return json.dumps({"json": json.loads, "yaml": yaml.safe_load, "toml": tomllib.loads}[name](file), sort_keys=True)


def main(binary, seeds="30"):
    with Mmapd(binary) as store:
        ctl = partial(run, Path(binary).resolve().with_name("mmapctl"), f"--endpoint={store.urls[0]}", env=environment())
        for seed in range(int(seeds)):
            rng = random.Random(seed)
            for source, write in WRITERS.items():
                data = {text(rng).replace("/", "") or "a": value(rng, 0, source != "toml") for _ in range(20)}
                file = write(rng, data)
                path = store.folder / f"app.{source}"
                path.write_bytes(file.encode())
                # The previous document is still there, so folders become values and values become folders.
                ctl("import", path, "--prefix=app/", "--prune")
                for target in "json", "yaml":
                    exported = ctl("export", "app/", "--format", target)
                    assert meaning(target, exported) == meaning(source, file), f"seed {seed}:\n{file}\nbecame\n{exported}"
    print(f"{len(WRITERS) * int(seeds)} documents kept their meaning")


if __name__ == "__main__":
    main(*sys.argv[1:])
