# Follows the Python blocks of docs/recipes/counters.md, and uses them until it is killed.
# ruff: noqa: F821
# mypy: disable-error-code="name-defined"
import itertools
import time


def is_taken(seat):
    try:
        reserve(seat, "bob")
    except mmapd.PreconditionFailed:
        return True
    return False


expired = reserve("late-python", "ann", 0.2)
for number in itertools.count():
    time.sleep(0.2)
    assert is_allowed("python", 6, 1), "a caller within its limit is rejected"
    assert [is_allowed(f"greedy-python-{number}", 2, 10**9) for _ in range(3)] == [True, True, False]

    cookie = log_in({"cart": []})
    save(cookie, {"cart": [number]})
    assert load(cookie) == {"cart": [number]}
    assert 0 < db.get(session_key(cookie)).ttl <= 1800
    log_out(cookie)
    save(cookie, {"cart": []})
    assert load(cookie) is None, "a session has returned"

    seat = f"python-{number}"
    reservation = reserve(seat, "ann")
    assert is_taken(seat) and confirm(seat, "ann", reservation)
    assert db.get(f"seats/{seat}").ttl is None
    if not is_taken("late-python"):
        assert not confirm("late-python", "ann", expired)
        print("expired", flush=True)
    print("round", flush=True)
