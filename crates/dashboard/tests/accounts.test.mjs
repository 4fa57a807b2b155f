// An administrator manages roles, tokens and users.

import assert from "node:assert/strict";
import { confirm, field, follow, inspect, press, scenario, shows, texts } from "./browser.mjs";
import { cluster } from "./nodes.mjs";

const [node] = await cluster(1);
const { token: admin } = await node.post("/v1/auth/tokens", { name: "admin", roles: ["root"] });
await node.json("PUT", "/v1/auth", '{"enabled":true}');

const reads = async (token, prefix) =>
  (await node.ask("GET", `/v1/keys?prefix=${prefix}`, undefined, { Authorization: `Bearer ${token}` })).status;

scenario("an administrator grants and revokes access", async (open) => {
  const [page, role] = [await open(node, "accounts?tab=roles"), "<b>app/é"];
  const save = async () => {
    await press(page, "Save");
    await page.locator("form").waitFor({ state: "detached" });
  };
  await page.locator("input[type=password]").fill(admin);
  await page.keyboard.press("Enter");
  await press(page, "New role");
  await field(page, "Name").fill(role);
  await press(page, "Save");
  await shows(page, "[role=alert]", "Enter a prefix");
  await field(page, "Prefix").fill("app/");
  await inspect(page, "accounts-form");
  await save();
  await press(page, `Grant to ${role}`);
  await field(page, "Prefix").fill("more/");
  await save();

  await follow(page, "Tokens");
  await press(page, "New token");
  await field(page, "Name").fill("ci");
  await page.getByRole("checkbox", { name: role }).check();
  await save();
  const [token] = await texts(page, "pre");
  assert.deepEqual([await reads(token, "more/"), await reads(token, "other")], [200, 403]);
  await press(page, "Done");
  await shows(page, ".line", role);
  assert.doesNotMatch(await page.content(), /mmapd_/);
  await inspect(page, "accounts");
  await press(page, "Revoke token ci");
  await confirm(page, "Revoke");
  assert.equal(await reads(token, "app/"), 401);

  await follow(page, "Users");
  await press(page, "New user");
  await field(page, "Name").fill("alice");
  await page.getByLabel("Password").fill("pässword");
  await save();
  const { token: login } = await node.post("/v1/auth/login", { name: "alice", password: "pässword" });
  await press(page, "Edit user alice");
  await page.getByRole("checkbox", { name: role }).check();
  await save();
  await follow(page, "Roles");
  await press(page, "Revoke read on prefix more/");
  await confirm(page, "Revoke");
  assert.deepEqual([await reads(login, "app/"), await reads(login, "more/")], [200, 403]);
});
