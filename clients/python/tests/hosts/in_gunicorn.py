"""The master imports this module, and its workers inherit the client and the cache."""

from wsgiref.types import StartResponse

from workload import Worker

worker = Worker()


def application(_: object, start_response: StartResponse) -> list[bytes]:
    phase = worker.round()
    start_response("200 OK", [])
    return [phase.encode()]
