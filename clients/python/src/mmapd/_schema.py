# Generated from the OpenAPI document by generate.py. Do not edit.
from typing import Literal, NotRequired, TypeAlias, TypedDict

Encoding: TypeAlias = Literal["utf-8", "base64"]


class Envelope(TypedDict):
    changed_at: NotRequired[str | None]
    content_type: str
    create_revision: int
    encoding: NotRequired[Encoding | None]
    key: NotRequired[str | None]
    key_b64: NotRequired[str | None]
    lease: NotRequired[int | None]
    lease_text: NotRequired[str | None]
    mod_revision: int
    size: int
    ttl: NotRequired[str | None]
    value: NotRequired[str | None]
    version: int


class Deleted(TypedDict):
    deleted: int
    prev: NotRequired[Envelope | None]
    revision: int


class IncrementRequest(TypedDict):
    by: NotRequired[int]
    max: NotRequired[int]
    min: NotRequired[int]
    ttl: NotRequired[str | None]


class LeaseMade(TypedDict):
    id: int
    id_text: NotRequired[str | None]
    ttl: str


class LockWaiter(TypedDict):
    lease: int
    lease_text: NotRequired[str | None]
    owner: str
    ticket: int
    waited: NotRequired[str | None]


class LockHeld(TypedDict):
    entry: NotRequired[Envelope | None]
    held_for: NotRequired[str | None]
    lease: int
    lease_text: NotRequired[str | None]
    name: NotRequired[str | None]
    name_b64: NotRequired[str | None]
    owner: str
    queue: NotRequired[int | None]
    ticket: int
    token: int
    waiting: NotRequired[list[LockWaiter] | None]


class LockRequest(TypedDict):
    any: NotRequired[bool]
    lease: NotRequired[int | None]
    owner: NotRequired[str | None]
    stay_queued: NotRequired[bool]
    ttl: NotRequired[str | int | None]
    wait: NotRequired[str | int | None]
    will_renew: NotRequired[bool]


class Group(TypedDict):
    keys: int
    prefix: NotRequired[str | None]
    prefix_b64: NotRequired[str | None]


class Page(TypedDict):
    count: int
    groups: NotRequired[list[Group] | None]
    items: list[Envelope]
    more: bool
    next: NotRequired[str | None]
    prefixes: list[str]
    revision: int


PastReason: TypeAlias = Literal["request", "ttl", "lease"]
PastKind: TypeAlias = Literal["put", "delete"]


class PastChange(TypedDict):
    at: NotRequired[str | None]
    by: NotRequired[str | None]
    content_type: NotRequired[str | None]
    create_revision: NotRequired[int | None]
    encoding: NotRequired[Encoding | None]
    lease: NotRequired[int | None]
    lease_text: NotRequired[str | None]
    prev_revision: NotRequired[int | None]
    reason: PastReason
    revision: int
    size: NotRequired[int | None]
    type: PastKind
    value: NotRequired[str | None]
    version: NotRequired[int | None]


class Past(TypedDict):
    complete_since: NotRequired[str | None]
    items: list[PastChange]
    key: NotRequired[str | None]
    key_b64: NotRequired[str | None]
    more: bool
    next_before: NotRequired[int | None]
    oldest_revision: int
    revision: int


Outcome: TypeAlias = Literal["not_applied", "unknown"]


class Problem(TypedDict):
    actual: NotRequired[int | None]
    code: str
    complete_since: NotRequired[str | None]
    current_etag: NotRequired[str | None]
    detail: str
    key: NotRequired[str | None]
    key_b64: NotRequired[str | None]
    limit: NotRequired[int | None]
    oldest_revision: NotRequired[int | None]
    outcome: Outcome
    reason: NotRequired[str | None]
    request_id: str
    retryable: bool
    status: int
    title: str
    ttl: NotRequired[str | None]
    type: str
    value: NotRequired[int | None]
    value_text: NotRequired[str | None]


class Touched(TypedDict):
    key: NotRequired[str | None]
    key_b64: NotRequired[str | None]
    lease: NotRequired[int | None]
    lease_text: NotRequired[str | None]
    mod_revision: int
    prev: NotRequired[Envelope | None]
    ttl: NotRequired[str | None]


class Written(TypedDict):
    create_revision: int
    created: bool
    key: NotRequired[str | None]
    key_b64: NotRequired[str | None]
    lease: NotRequired[int | None]
    lease_text: NotRequired[str | None]
    prev: NotRequired[Envelope | None]
    revision: int
    ttl: NotRequired[str | None]
    version: int


class StepResultPut(TypedDict):
    put: Written


class StepDeleted(TypedDict):
    deleted: int
    prev: NotRequired[list[Envelope] | None]


class StepResultDelete(TypedDict):
    delete: StepDeleted


class StepItems(TypedDict):
    items: list[Envelope]
    more: bool


class StepResultGet(TypedDict):
    get: StepItems


class StepResultLease(TypedDict):
    lease: LeaseMade


class Incremented(TypedDict):
    create_revision: int
    created: bool
    key: NotRequired[str | None]
    key_b64: NotRequired[str | None]
    lease: NotRequired[int | None]
    lease_text: NotRequired[str | None]
    revision: int
    ttl: NotRequired[str | None]
    value: int
    value_text: NotRequired[str | None]
    version: int


class StepResultIncrement(TypedDict):
    increment: Incremented


StepResult: TypeAlias = StepResultPut | StepResultDelete | StepResultGet | StepResultLease | StepResultIncrement


class TxnAnswer(TypedDict):
    results: list[StepResult]
    revision: int
    succeeded: bool


ValueEncoding: TypeAlias = Literal["utf-8", "base64"]
LeaseName: TypeAlias = int | str


class PutStep(TypedDict):
    content_type: NotRequired[str | None]
    encoding: NotRequired[ValueEncoding]
    keep_lifetime: NotRequired[bool]
    keep_value: NotRequired[bool]
    key: NotRequired[str | None]
    key_b64: NotRequired[str | None]
    lease: NotRequired[LeaseName | None]
    prev: NotRequired[bool]
    ttl: NotRequired[str | int | None]
    value: NotRequired[str | None]


class TxnStepPut(TypedDict):
    put: PutStep


class DeleteStep(TypedDict):
    end: NotRequired[str | None]
    end_b64: NotRequired[str | None]
    key: NotRequired[str | None]
    key_b64: NotRequired[str | None]
    prefix: NotRequired[str | None]
    prefix_b64: NotRequired[str | None]
    prev: NotRequired[bool]
    start: NotRequired[str | None]
    start_b64: NotRequired[str | None]


class TxnStepDelete(TypedDict):
    delete: DeleteStep


class GetStep(TypedDict):
    end: NotRequired[str | None]
    end_b64: NotRequired[str | None]
    key: NotRequired[str | None]
    key_b64: NotRequired[str | None]
    limit: NotRequired[int | None]
    prefix: NotRequired[str | None]
    prefix_b64: NotRequired[str | None]
    start: NotRequired[str | None]
    start_b64: NotRequired[str | None]


class TxnStepGet(TypedDict):
    get: GetStep


class LeaseStep(TypedDict):
    ttl: str | int


class TxnStepLease(TypedDict):
    lease: LeaseStep


class IncrementStep(TypedDict):
    by: NotRequired[int]
    key: NotRequired[str | None]
    key_b64: NotRequired[str | None]
    max: NotRequired[int]
    min: NotRequired[int]
    ttl: NotRequired[str | None]


class TxnStepIncrement(TypedDict):
    increment: IncrementStep


TxnStep: TypeAlias = TxnStepPut | TxnStepDelete | TxnStepGet | TxnStepLease | TxnStepIncrement


class NumberTest(TypedDict):
    eq: NotRequired[int | None]
    gt: NotRequired[int | None]
    lt: NotRequired[int | None]
    ne: NotRequired[int | None]


class BytesTest(TypedDict):
    encoding: NotRequired[ValueEncoding]
    eq: NotRequired[str | None]
    gt: NotRequired[str | None]
    lt: NotRequired[str | None]
    ne: NotRequired[str | None]


ValueTest: TypeAlias = str | BytesTest


class TxnCompare(TypedDict):
    create_revision: NotRequired[NumberTest | None]
    end: NotRequired[str | None]
    end_b64: NotRequired[str | None]
    exists: NotRequired[bool | None]
    key: NotRequired[str | None]
    key_b64: NotRequired[str | None]
    lease: NotRequired[NumberTest | None]
    mod_revision: NotRequired[NumberTest | None]
    prefix: NotRequired[str | None]
    prefix_b64: NotRequired[str | None]
    start: NotRequired[str | None]
    start_b64: NotRequired[str | None]
    value: NotRequired[ValueTest | None]
    version: NotRequired[NumberTest | None]


TxnRequest = TypedDict(
    "TxnRequest",
    {"else": NotRequired[list[TxnStep]], "if": NotRequired[list[TxnCompare]], "then": NotRequired[list[TxnStep]]},
)


class WatchPrev(TypedDict):
    content_type: str
    create_revision: int
    encoding: NotRequired[Encoding | None]
    lease: NotRequired[int | None]
    lease_text: NotRequired[str | None]
    mod_revision: int
    size: int
    value: NotRequired[str | None]
    version: int


WatchReason: TypeAlias = Literal["request", "ttl", "lease"]
WatchKind: TypeAlias = Literal["put", "delete"]


class WatchEvent(TypedDict):
    by: NotRequired[str | None]
    content_type: NotRequired[str | None]
    create_revision: NotRequired[int | None]
    encoding: NotRequired[Encoding | None]
    key: NotRequired[str | None]
    key_b64: NotRequired[str | None]
    lease: NotRequired[int | None]
    lease_text: NotRequired[str | None]
    mod_revision: int
    prev: NotRequired[WatchPrev | None]
    reason: WatchReason
    type: WatchKind
    value: NotRequired[str | None]
    version: NotRequired[int | None]


class WatchChange(TypedDict):
    events: list[WatchEvent]
    revision: int
