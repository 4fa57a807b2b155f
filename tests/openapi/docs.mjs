// Opens /docs in headless Chromium, writes a value, follows the link to all routes and reads the status as a person would,
// and fails if any request would leave this machine.
//
//   NODE_PATH=.../node_modules node tests/openapi/docs.mjs http://127.0.0.1:3001 docs.png profile-folder
import { createRequire } from "node:module";

const [base, picture, profile] = process.argv.slice(2);
const { chromium } = createRequire(process.env.NODE_PATH + "/")("playwright-core");

const context = await chromium.launchPersistentContext(profile, {
  executablePath: "/usr/bin/chromium",
  headless: true,
  viewport: { width: 1280, height: 1600 },
  args: [
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
  ],
});

// Two screens of 1080 px.
const MAX_HEIGHT = 2160;

const problems = [];
try {
  // Whatever the page asks for goes through here; only this machine is let through.
  let requests = 0;
  await context.route("**/*", (route) => {
    const url = new URL(route.request().url());
    requests += 1;
    if (["127.0.0.1", "localhost"].includes(url.hostname) || url.protocol === "data:") {
      return route.continue();
    }
    problems.push(`a request left this machine: ${url}`);
    return route.abort();
  });
  const page = await context.newPage();
  // The limit only ends a hung test. On a busy machine, rendering all operations is slow.
  page.setDefaultTimeout(300_000);
  page.on("pageerror", (error) => problems.push(`the page threw: ${error}`));
  page.on("console", (message) => {
    if (message.type() === "error") problems.push(`the console says: ${message.text()}`);
  });
  page.on("response", (response) => {
    if (response.status() >= 400) problems.push(`${response.status()} for ${response.url()}`);
  });

  await page.goto(`${base}/docs`, { waitUntil: "load" });
  // Executes an operation, after `fill` has typed into it.
  async function execute(method, path, fill = () => {}) {
    const block = page.locator(`.opblock-${method}:has(.opblock-summary-path[data-path="${path}"])`).first();
    await block.locator(".opblock-summary-control").click();
    await block.locator(".responses-table .response").last().waitFor();
    const { height } = await block.boundingBox();
    await block.locator(".try-out__btn").click();
    await fill(block);
    await block.locator("button.execute").click();
    const live = block.locator(".live-responses-table tr.response");
    const status = (await live.locator(".response-col_status").first().innerText()).trim();
    const body = await live.locator(".response-col_description").first().innerText();
    if (!/^20[01]/.test(status)) problems.push(`${method} ${path} answered ${status}`);
    return { block, status, body, height: Math.round(height) };
  }

  const put = await execute("put", "/v1/keys/{key}", (block) => block.locator("textarea").fill("typed here"));
  const written = await (await fetch(`${base}/v1/keys/color`)).text();
  if (written !== "typed here") problems.push(`what was typed became ${written}`);
  // As `mmapctl put` stores it: without a content type.
  await fetch(`${base}/v1/keys/color`, { method: "PUT", body: new TextEncoder().encode("<b>grün</b>") });
  const read = await execute("get", "/v1/keys/{key}");
  if (!read.body.includes("<b>grün</b>")) problems.push(`the value is shown as ${read.body.slice(0, 400)}`);
  console.log(`${await page.locator(".opblock").count()} operations for applications; an opened PUT is ${put.height} px high`);
  if (put.height > MAX_HEIGHT) problems.push(`an opened PUT is higher than ${MAX_HEIGHT} px`);

  await page.goto(await page.getByRole("link", { name: "Raft" }).evaluate((link) => link.href));
  await page.locator('.opblock-summary-path[data-path="/v1/raft/vote"]').waitFor();
  const { block, status, body } = await execute("get", "/v1/status");
  if (!body.includes("applied_index")) problems.push(`an odd body: ${body.slice(0, 400)}`);
  await block.scrollIntoViewIfNeeded();
  await page.screenshot({ path: picture });
  const operations = await page.locator(".opblock").count();
  console.log(`${requests} requests, all to this machine; ${operations} operations shown;`);
  console.log(`GET /v1/status executed: ${status.split("\n")[0]}; picture in ${picture}`);
} finally {
  await context.close();
}
for (const problem of problems) console.error(`docs: ${problem}`);
process.exit(problems.length ? 1 : 0);
