// Chromium, and what must hold in every test: no error, no breach of the content security policy, no other host.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { PATIENCE, results } from "./nodes.mjs";

const DESK = { width: 1440, height: 900 };
const browser = await chromium.launch({
  executablePath: execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim(),
  args: [
    "--disable-gpu",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    // Each cluster of `mmapd init` has its own CA.
    "--ignore-certificate-errors",
  ],
});
after(() => browser.close());

/** A test with a browser profile of its own. `run` gets a function that opens a tab. */
export function scenario(name, run) {
  test(name, async (t) => {
    const context = await browser.newContext({ viewport: DESK, permissions: ["clipboard-read", "clipboard-write"] });
    context.setDefaultTimeout(PATIENCE);
    const { BUNDLE } = process.env;
    if (BUNDLE)
      await context.route("**/ui/*", (route) =>
        route.fulfill({ path: join(BUNDLE, route.request().url().split("/").pop()) }),
      );
    const problems = [];
    const open = async ({ base }, place = "keys", prepare = undefined) => {
      const page = await context.newPage();
      page.on("pageerror", (error) => problems.push(error.stack));
      page.on(
        "console",
        (line) =>
          /^Failed to load resource/.test(line.text()) ||
          !["error", "warning"].includes(line.type()) ||
          problems.push(line.text()),
      );
      page.on("request", (request) => request.url().startsWith(`${base}/`) || problems.push(request.url()));
      await prepare?.(page);
      await page.goto(`${base}/ui#/${place}`);
      return page;
    };
    try {
      await run(open, t);
      assert.deepEqual(problems, []);
    } catch (error) {
      for (const problem of new Set(problems)) t.diagnostic(problem);
      await context
        .pages()
        .at(-1)
        ?.screenshot({ path: join(results, `failed ${name}.png`) });
      throw error;
    } finally {
      await context.close();
    }
  });
}

export const shows = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
export const texts = (page, selector) => page.locator(selector).allTextContents();
export const button = (within, name) => within.getByRole("button", { name, exact: true });
export const press = (within, name) => button(within, name).click();
export const follow = (page, name) => page.getByRole("link", { name, exact: true }).click();
export const field = (page, name) => page.getByRole("textbox", { name, exact: true });
export const row = (page, name) =>
  page.getByRole("treeitem").filter({ has: page.locator(".name").and(page.getByText(name, { exact: true })) });
export const code = async (page) => (await texts(page, ".cm-line")).join("\n");

/** Replaces the text of the editor. */
export async function type(page, text) {
  await page.locator('.cm-content[aria-label="Your version"]').press("Control+a");
  await page.keyboard.insertText(text);
}

export async function confirm(page, action) {
  await press(page.getByRole("dialog"), action);
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

/** Presses "Copy as curl", and returns the command. */
export async function copied(page, within = ".pane") {
  await press(page.locator(within), "Copy as curl");
  await page.locator(`${within} button .icon-check`).waitFor();
  return page.evaluate(() => navigator.clipboard.readText());
}

/** Presses "Export", and returns the downloaded file. */
export async function exported(page) {
  const [download] = await Promise.all([page.waitForEvent("download"), press(page, "Export")]);
  return { name: download.suggestedFilename(), text: readFileSync(await download.path(), "utf8") };
}

export function shell(input, env) {
  return execFileSync("sh", { input, encoding: "utf8", env: { PATH: process.env.PATH, ...env } });
}

/** Checks a view in light, in dark and on a phone, and keeps a picture of each. */
export async function inspect(page, name) {
  await page.evaluate(axe.source);
  for (const [look, colorScheme, size] of [
    ["", "light", DESK],
    ["-dark", "dark", DESK],
    ["-phone", "light", { width: 320, height: 720 }],
  ]) {
    await page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
    await page.setViewportSize(size);
    const violations = await page.evaluate(async () => (await globalThis.axe.run()).violations);
    await page.screenshot({ path: join(results, `${name}${look}.png`), fullPage: size !== DESK });
    assert.deepEqual(
      violations.map(({ id, nodes }) => `${name}${look}: ${id}: ${nodes[0].html} ${nodes[0].failureSummary}`),
      [],
    );
    assert.equal(
      await page.evaluate(() => document.documentElement.scrollWidth),
      size.width,
      `${name}${look} is too wide`,
    );
  }
  await page.setViewportSize(DESK);
}
