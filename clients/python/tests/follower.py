"""Runs one role of tests/e2e/identity/renewal.py, which describes them."""

import sys

import mmapd

role, name = sys.argv[1:]
with mmapd.connect(timeout=2, deadline=10) as db:
    if role == "watch":
        for event in db.watch(name, after=0):
            print(*(change.entry.text for change in event.changes if change.entry))
    elif role == "cache":
        cache = db.cache(name)
        while cache.age < 30 or not cache.error:
            snapshot = cache.snapshot()
            print(snapshot[f"{name}n"].text)
            cache.wait_for(snapshot.revision + 1, timeout=1)
        raise cache.error
    else:
        lease = db.lock(name).lease if role == "lock" else db.lease(ttl=10)
        if role == "lease":
            db.put(name, "here", lease=lease.id)
        print("acquired")
        lease.wait_lost()
        sys.exit("lost")
