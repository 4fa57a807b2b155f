// Follows the JavaScript blocks of docs/recipes/queues.md. Its argument selects what it does until it is killed.
import { writeSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

// One write, because all workers append to the same file.
const record = (...words) => writeSync(1, `${process.pid} ${words.join(" ")}\n`);

async function handle({ name, key }) {
  record("begin", name);
  if (key) await db.put(key, { name: `${name}-again` });
  record("end", name);
}

async function useSlot() {
  record("begin", "slot");
  await sleep(50);
  record("end", "slot");
}

const mode = process.argv[2];
if (mode === "produce") {
  for await (const name of createInterface({ input: process.stdin })) await enqueue({ name });
} else if (mode === "work") {
  await work(handle);
} else if (mode === "slots") {
  for (;;) await inSlot(useSlot);
} else {
  for (let attempt = 0; attempt < 4; attempt++) record(await db.withLock("poison/", mayRun, { any: true }));
}
await db.close();
