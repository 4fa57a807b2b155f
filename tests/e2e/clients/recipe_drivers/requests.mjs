// Follows the JavaScript blocks of docs/recipes/counters.md, and uses them until it is killed.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

const isTaken = (seat) =>
  reserve(seat, "bob").then(
    () => false,
    (error) => error instanceof PreconditionFailedError || Promise.reject(error),
  );

const expired = await reserve("late-js", "ann", 200);
for (let number = 0; ; number++) {
  await sleep(200);
  assert.ok(await isAllowed("js", 6, 1000), "a caller within its limit is rejected");
  for (const expected of [true, true, false]) assert.equal(await isAllowed(`greedy-js-${number}`, 2, 1e12), expected);

  const cookie = await logIn({ cart: [] });
  await save(cookie, { cart: [number] });
  assert.deepEqual(await load(cookie), { cart: [number] });
  assert.ok((await db.get(sessionKey(cookie))).ttl <= IDLE);
  await logOut(cookie);
  await save(cookie, { cart: [] });
  assert.equal(await load(cookie), undefined, "a session has returned");

  const seat = `js-${number}`;
  const reservation = await reserve(seat, "ann");
  assert.ok((await isTaken(seat)) && (await confirm(seat, "ann", reservation)));
  assert.equal((await db.get(`seats/${seat}`)).ttl, undefined);
  if (!(await isTaken("late-js"))) {
    assert.ok(!(await confirm("late-js", "ann", expired)));
    console.log("expired");
  }
  console.log("round");
}
