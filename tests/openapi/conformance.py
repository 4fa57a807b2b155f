"""What schemathesis cannot know by itself: `SCHEMATHESIS_HOOKS=tests/openapi/conformance.py`."""

import json
import re

import schemathesis


@schemathesis.serializer("application/x-ndjson")
def lines(ctx, value):
    """A batch: each generated value is its only line."""
    if isinstance(value, bytes):
        return value
    return (json.dumps(value) + "\n").encode()


@schemathesis.deserializer("application/x-ndjson")
def first_line(ctx, response):
    """The schema describes one line, and all of them look alike."""
    return json.loads(response.content.split(b"\n", 1)[0] or b"null")


UNITS = {"ms": 1, "s": 1000, "": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
FLAGS = ("all", "buckets", "count_only", "counts", "in_values", "keys", "keys_only", "prev", "redirect", "verbose",
         "waiting")


@schemathesis.hook
def filter_case(ctx, case):
    """Left out is what is right and yet looks wrong."""
    # A value may be anything. One that is called JSON is read as it is, where the description has the
    # envelope that `Accept: application/json` asks for.
    if case.method == "PUT" and "/v1/keys/" in case.path and case.media_type != "application/octet-stream":
        return False
    query = case.query or {}
    # A replica waits for a revision as long as it is asked to, and says 503 then.
    if "min_revision" in query and query.get("consistency") == "stale":
        return False
    # Who gives the server a few milliseconds is told 503 or 504.
    terms = re.findall(r"([0-9]*\.?[0-9]+) *([^0-9. ]*)", str(query.get("timeout")).strip().lower())
    if terms and sum(float(number) * UNITS.get(unit, 0) for number, unit in terms) < 2000:
        return False
    # `?verbose` is `?verbose=true`.
    return not any(query.get(flag) == "" for flag in FLAGS)


@schemathesis.hook
def before_call(ctx, case, kwargs):
    """Long polls and locks that somebody holds answer in time for the next case."""
    headers = case.headers or {}
    for name in list(headers):
        if name.lower() == "prefer":
            headers[name] = "wait=0"
