// The page offers what a token permits, and survives its end.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { button, code, copied, follow, inspect, press, row, scenario, shell, shows, texts, type } from "./browser.mjs";
import { cluster, home, until } from "./nodes.mjs";

const RIGHTS = {
  admin: '{ verbs = ["read", "write", "lease", "lock", "observe", "operate"] }',
  team: '{ verbs = ["read", "write", "lock"], prefix = "app/" }, { verbs = ["read", "lock"], key = "motd" }',
  guest: '{ verbs = ["read", "observe"] }',
};
const [file, secret] = [join(home, "tokens.toml"), join(home, "secret")];

function writeTokens(teamExpires) {
  const tables = Object.entries(RIGHTS).flatMap(([name, rights]) => [
    `[[roles]]\nname = "${name}"\nrights = [${rights}]`,
    `[[tokens]]\nname = "${name}"\nroles = ["${name}"]`,
    `sha256 = "${createHash("sha256").update(`${name}-token`).digest("hex")}"`,
    name === "team" ? `expires = ${teamExpires.toISOString()}` : "",
  ]);
  writeFileSync(file, tables.join("\n"), { mode: 0o600 });
}

async function signIn(page, token) {
  await page.locator("input[type=password]:focus").fill(token);
  await page.keyboard.press("Enter");
}

writeTokens(new Date(Date.now() + 3_600_000));
writeFileSync(secret, "the-nodes-of-this-test-share-this-secret", { mode: 0o600 });
const [node] = await cluster(3, () => `auth.tokens = "${file}"\nauth.peer_secret = "${secret}"`);
node.headers = { Authorization: "Bearer admin-token" };
for (const name of ["app/color", "motd", "secret"]) {
  await node.put(name, `the ${name}`);
  await node.post(`/v1/locks/${name}`, { ttl: "1h" });
}

scenario("a guest signs in, sees everything, and is offered no change", async (open) => {
  const page = await open(node, "keys?key=motd");
  await signIn(page, "wrong");
  await shows(page, "[role=alert]", "token is invalid");
  await inspect(page, "sign-in");
  await signIn(page, " Bearer guest-token ");
  await until(() => code(page), "the motd");
  assert.deepEqual(await texts(page, ".pane button:not(.revision), .button"), ["Copy as curl"]);
  const command = await copied(page);
  assert.doesNotMatch(command, /guest-token/);
  assert.equal(shell(command, { MMAPD_TOKEN: "guest-token" }), "the motd");
  await follow(page, "Cluster");
  await page.reload();
  await until(() => page.locator(".member", { hasText: /Uptime\d/ }).count(), 3);
  assert.equal(await button(page, "Make leader").count(), 0);
  await press(page, "Sign out");
  await shows(page, "h2", "Sign in");
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
});

scenario("a reader sees who changed a key, or that it expired", async (open) => {
  const then = await node.put("app/color?ttl=1s", "brief");
  await node.json("PUT", "/v1/keys/app/size", "large", { Authorization: "Bearer team-token" });
  const page = await open(node, "keys?folder=app/&tab=changes");
  await signIn(page, "team-token");
  await shows(page, ".line", "app/colorexpired");
  await shows(page, ".line", "app/sizeby teamwritten");
  await page.getByRole("slider").fill(String(then));
  await until(() => texts(page, ".change > .row"), ["app/colorexpired", "app/sizeby teamcreated"]);
  await follow(page, "app/color");
  await shows(page, ".line", "briefby adminwritten");
  await node.put("app/color", "the app/color");
  await node.json("DELETE", "/v1/keys/app/size");
});

scenario("a team sees its part, and keeps its draft when its token expires", async (open) => {
  const page = await open(node, "cluster");
  const forbidden = [];
  page.on("response", (response) => response.status() === 403 && forbidden.push(response.url()));
  await signIn(page, "team-token");
  await shows(page, ".empty", "the observe permission");
  await follow(page, "Locks");
  await until(() => texts(page, "article h2"), ["app/color", "motd"]);
  await follow(page, "Keys");
  await until(() => texts(page, ".tree .name"), ["app/", "color", "motd"]);
  await follow(page, "Watch");
  await shows(page, "[role=status]", "Watching");
  await row(page, "motd").click();
  await until(() => code(page), "the motd");
  await row(page, "color").click();
  await press(page, "Edit");
  await type(page, "an hour of work");
  writeTokens(new Date(Date.now() + 2000));
  node.child.kill("SIGHUP");
  await shows(page, "[role=alert]", "has expired");
  assert.equal(await page.getByRole("tree").count(), 0);
  await signIn(page, "admin-token");
  await press(page, "Save");
  await until(() => node.get("app/color"), "an hour of work");
  assert.deepEqual(forbidden, []);
});
