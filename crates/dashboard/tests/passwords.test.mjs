// A user signs in with a password, on a node that asks the browser for a client certificate.

import assert from "node:assert/strict";
import {
  code,
  confirm,
  copied,
  field,
  follow,
  inspect,
  press,
  scenario,
  shell,
  shows,
  texts,
  type,
} from "./browser.mjs";
import { managedNode, until } from "./nodes.mjs";

const node = await managedNode();
node.ctl("user create alice --role root", " pässword ");
node.ctl("token create apiserver --cert-dir apiserver");
node.ctl("put app/color blue");

async function logIn(page, password) {
  await page.getByLabel("Password").fill(password);
  await page.keyboard.press("Enter");
}

scenario("a user signs in, and keeps a draft when the password changes", async (open) => {
  const page = await open(node, "accounts");
  await press(page, "Use a password");
  await field(page, "User name").fill("alice ");
  await logIn(page, "pässword");
  await shows(page, "[role=alert]", "Wrong user name or password");
  await inspect(page, "sign-in-password");
  await logIn(page, " pässword ");
  await shows(page, "header", "alice");
  await shows(page, ".line:has-text('apiserver')", "client certificate");
  assert.doesNotMatch(await page.evaluate(() => JSON.stringify(sessionStorage) + location.href), /ssword/);
  await follow(page, "Cluster");
  await shows(page, ".member", /Certificate\d+ days left/);

  // A shared worker has no window in which it could ask for a certificate.
  await page.goto(`${node.base}/ui#/keys?folder=app/`);
  await page.reload();
  await follow(page, "Watch");
  await shows(page, "[role=status]", "Watching");

  await page.goto(`${node.base}/ui#/keys?key=app/color`);
  await until(() => code(page), "blue");
  await press(page, "Edit");
  await type(page, "green");
  node.ctl("user passwd alice", "another");
  await until(() => texts(page, "[role=alert]"), ["Your session has ended. Sign in again."]);
  assert.equal(await field(page, "User name").inputValue(), "alice");
  await logIn(page, "another");
  await press(page, "Save");
  await until(() => node.ctl("get app/color").trim(), "green");

  await press(page, "Sign out");
  await page.getByLabel("Token").waitFor();
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
});

scenario("a copied command trusts the cluster's CA without a file, and needs only the token", async (open) => {
  const page = await open(node, "keys?key=app/color");
  const hasCa = page.waitForResponse((response) => response.url().endsWith("/v1/cluster/ca") && response.ok());
  await page.getByLabel("Token").fill(node.token);
  await page.keyboard.press("Enter");
  await (await hasCa).finished();
  await press(page, "Edit");
  // The second value travels through standard input.
  for (const value of ["it's `red`", "a\ttab"]) {
    await type(page, value);
    shell(await copied(page), { MMAPD_TOKEN: node.token });
    assert.equal(JSON.parse(node.ctl("get app/color -o json")).value, value);
    await press(page, "Cancel");
    await confirm(page, "Discard");
    await until(() => code(page), value);
    await press(page, "Edit");
  }
  await press(page, "Cancel");
  const read = await copied(page);
  assert.equal(shell(`${read} | tr a-z A-Z`, { MMAPD_TOKEN: node.token }), "A\tTAB");
  assert.throws(() => shell(`exec 2>&1; ${read} || exit 1`), { stdout: /MMAPD_TOKEN/ });
});
