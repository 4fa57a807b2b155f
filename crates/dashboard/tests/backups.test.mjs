// Continuous backups, their events, and the time scale.

import { readdirSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { confirm, inspect, press, scenario, shows, texts } from "./browser.mjs";
import { cluster, until } from "./nodes.mjs";

const [node] = await cluster(1, () => 'backup.url = "archive"\nbackup.interval = "100ms"');

scenario("the cluster view shows what the backups can restore, and that they have stopped", async (open) => {
  await until(async () => (await node.json("GET", "/v1/backups")).verified !== null);
  const page = await open(node, "cluster");
  await shows(page, ".backups.running", /Restorable from.*Last checked\d+ s ago/);
  const [mounted, unmounted] = ["archive", "unmounted"].map((name) => join(node.folder, name));
  renameSync(mounted, unmounted);
  await shows(page, ".backups.stopped", /Backups have stopped.*missing/);
  await inspect(page, "backups");
  renameSync(unmounted, mounted);
});

scenario("the time machine shows times and jumps to one", async (open) => {
  const then = await node.put("color", "blue");
  const second = 1000 * Math.ceil(Date.now() / 1000);
  await until(() => Date.now() > second);
  await node.put("color", "green");
  const page = await open(node, "keys?key=color");
  await until(async () => (await texts(page, ".time-scale time")).map((text) => /\d:\d\d/.test(text)), [true, true]);
  await page.getByLabel("Local time").evaluate((field, time) => {
    field.valueAsNumber = time - 60_000 * new Date(time).getTimezoneOffset();
  }, second);
  await press(page, "Go to time");
  await shows(page, ".moment", `Revision ${then}`);
  await inspect(page, "time-scale");
});

scenario("lost restore points stay in the events until they are acknowledged", async (open) => {
  const archive = join(node.folder, "archive");
  rmSync(join(archive, readdirSync(archive)[0], "full"), { recursive: true });
  await until(async () => (await node.json("GET", "/v1/cluster/events")).events.length, 1);
  for (let minutes = 1; minutes <= 12; minutes++)
    await node.json("PATCH", "/v1/settings", JSON.stringify({ "storage.history_age": `${minutes}m` }));
  const page = await open(node, "cluster");
  await shows(page, ".cluster-events li", /restore-points-lost, open.*can no longer be restored/);
  await inspect(page, "events");
  await press(page, "Acknowledge");
  await confirm(page, "Acknowledge");
  await press(page, "Show all");
  await until(() => page.locator(".cluster-events .tag:not(.warn)").count(), 14);
});
