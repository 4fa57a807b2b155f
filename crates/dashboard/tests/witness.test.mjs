// Two nodes whose backup directory is their third voter.

import { renameSync } from "node:fs";
import { join } from "node:path";
import { inspect, scenario, shows } from "./browser.mjs";
import { cluster, home, until } from "./nodes.mjs";

const archive = join(home, "archive");
const [node, partner] = await cluster(2, () => `backup.url = "${archive}"\nbackup.interval = "100ms"`);

scenario("the cluster view shows the witness while a node and then the bucket fail", async (open) => {
  await until(async () => (await node.json("PUT", "/v1/cluster/witness")).witness !== null);
  const page = await open(node, "cluster");
  await shows(page, ".witness .tag", "paired");
  await shows(page, ".verdict", "tolerates 1 voter failure");
  await partner.kill();
  await shows(page, ".witness .tag", "solo");
  await shows(page, ".verdict", "tolerates no voter failure");
  await shows(page, ".overview .facts", /Voting nodes up1 of 2/);
  renameSync(archive, join(home, "unmounted"));
  await node.ask("PUT", "/v1/keys/color?timeout=100ms", "blue");
  await shows(page, ".witness .notice", "Node 1 cannot use the witness");
  await shows(page, ".verdict", "The cluster has no quorum");
  await inspect(page, "witness");
});
