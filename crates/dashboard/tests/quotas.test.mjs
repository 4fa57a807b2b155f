// Folder sizes, quotas, and the busiest callers and prefixes.

import { follow, inspect, row, scenario, shows, texts } from "./browser.mjs";
import { cluster, until } from "./nodes.mjs";

const [node] = await cluster(1);
await node.json("PUT", "/v1/quotas/storage?prefix=media/", '{"bytes":"1MiB","keys":100}');
await node.json("PUT", "/v1/quotas/rates?owner=shop", '{"requests":500}');
await node.fill(300, (n) => ({ key: `<b>flags/${n}`, value: "on" }));
await node.put("media/logo", "x".repeat(900_000));

scenario("the tree shows sizes and a folder's quota, and the Load page ranks prefixes", async (open) => {
  const page = await open(node, "keys?folder=media/");
  await until(() => row(page, "media/").textContent(), "media/879 KiB1");
  await shows(page, ".pane .quota", "879 KiB of 1 MiB stored85%");
  await follow(page, "Load");
  await until(() => texts(page, ".quota .tag"), ["85%", "1%", "0%"]);
  const ranking = page.getByRole("table", { name: "Prefix ranking" });
  const busiest = async () => {
    await node.ask("PUT", "/v1/keys/media/other", "x".repeat(200_000));
    for (const n of [1, 2, 3]) await node.get(`<b>flags/${n}`);
    return ranking.locator("td").first().textContent();
  };
  await until(busiest, "<b>flags/");
  await follow(ranking, "Rejections");
  await until(busiest, "media/");
  await inspect(page, "quotas");
});
