// Drives Chromium through the web view of a lab: see TestWebView in package test.
// Arguments: the program, the name of the lab, the function to run, and a directory for screenshots.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import axe from "axe-core";
import { chromium } from "playwright-core";

const [ssi, name, scenario, shots] = process.argv.slice(2);
const lab = (...args) => execFileSync(ssi, ["lab", "--name", name, ...args], { encoding: "utf8", cwd: "/" }).trim();
const sh = (script, node = 1) => lab("exec", node, "sh", "-ec", script);
const begin = (command, node) => sh(`setsid ${command} </dev/null >/dev/null 2>&1 & echo $!`, node);
const markup = "<img src=x onerror=alert(1)><script>alert(2)</script>";

const browser = await chromium.launch({ executablePath: "/usr/bin/chromium" });
const complaints = [];

async function open(url, options) {
  const context = await browser.newContext({ viewport: { width: 1360, height: 900 }, ...options });
  context.setDefaultTimeout(90000);
  const page = await context.newPage();
  page.on("pageerror", (e) => complaints.push(e.stack));
  page.on("dialog", (d) => complaints.push(`a script has run: ${d.message()}`) && d.dismiss());
  if (url.startsWith("https:")) {
    page.on("console", (m) => /Content Security|Trusted/.test(m.text()) && complaints.push(m.text()));
    page.on("request", (r) => new URL(r.url()).origin === new URL(url).origin || complaints.push(r.url()));
  }
  await page.goto(url);
  return page;
}

const says = (page, text) => page.getByRole("status").getByText(text).waitFor();
const card = (page, n) => page.getByRole("article").nth(n - 1);
const dot = (page, n, pid) => card(page, n).locator(`i[title^="${pid} "]`);

async function accessible(page) {
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => axe.run({ preload: false }));
  assert.deepEqual(violations.map((v) => `${v.help}: ${v.nodes[0].html}`), []);
}

async function measure() {
  const all = [];
  for (let i = 0; i < 9; i++) {
    const page = await open(sh("ssi web login"));
    const ms = await page.waitForFunction(() => document.querySelector("article dd") && performance.now());
    const bytes = await page.evaluate(() => performance.getEntries().reduce((sum, e) => sum + (e.transferSize ?? 0), 0));
    all.push(`${Math.round(await ms.jsonValue())} ms, ${bytes} bytes`);
    await page.context().close();
  }
  console.log("from the click to the map:", all.sort((a, b) => parseInt(a) - parseInt(b)));
}

async function services() {
  const page = await open(sh("ssi web login"));
  const press = (name) => page.getByRole("button", { name, exact: true }).click();
  const row = (text) => page.getByRole("row", { name: new RegExp(`^nap ${text}`) }).waitFor();
  await page.getByText("Nothing is wrong").waitFor();
  await page.getByRole("cell", { name: "www-data" }).waitFor();
  await card(page, 1).getByText("Disk", { exact: true }).waitFor();
  await row("running on node1");

  console.log("a service is moved");
  await press("Move nap");
  await press("Move to node2");
  await says(page, "nap runs on node 2");
  await row("running on node2");
  for (const event of ["nap failed on node2", "nap left node1"]) await page.getByText(event).first().waitFor();

  console.log("and restarted");
  sh("systemctl stop nap");
  await row("stopped on node2");
  await press("Restart nap");
  await press("Restart");
  await says(page, "nap was restarted");
  assert.equal(sh("systemctl is-active nap"), "active");

  console.log("logs");
  sh(`logger '${markup}'; journalctl --sync`, 2);
  for (const [of, text] of [["nap", /node2 systemd.*Started nap/], ["node2", markup]]) {
    await press(`Logs of ${of}`);
    await page.getByRole("dialog").getByText(text).waitFor();
    await press("Close");
  }

  console.log("a restart reaches every instance");
  sh("ssi service place nap every; systemctl stop nap");
  await row("stopped on node1, node2, node3");
  await press("Restart nap");
  await press("Restart");
  await row("running on node1, node2, node3");
  sh("onnode 3 systemctl kill nap");
  await page.getByRole("row", { name: /^nap .*exited on node3/ }).waitFor();
  sh("systemctl start nap");
  await page.getByText("Nothing is wrong").waitFor();
  await accessible(page);
  if (shots) await page.screenshot({ path: `${shots}/services.png`, fullPage: true });
}

async function test() {
  const sleeper = begin("sleep 1000"), pinned = begin("env --ignore-signal=STKFLT sleep 1001");
  const evil = begin(`bash -c 'exec -a "${markup}" sleep 1002'`, 2);

  console.log("a link works once");
  const link = sh("ssi web login"), origin = new URL(link).origin;
  const page = await open(link);
  await page.getByText("3 of 3 nodes UP").waitFor();
  assert.equal(page.url(), `${origin}/`);
  await card(page, 1).getByText("leader", { exact: true }).waitFor();
  await card(page, 1).getByText("root server", { exact: true }).waitFor();
  await page.locator(".duty", { hasText: "10.85.0.200" }).waitFor();
  const other = await open(link);
  await says(other, "This link was already used");
  await other.getByRole("button", { name: "Dismiss" }).click();
  await other.goto(`${origin}/#login=WRONG`);
  await says(other, "is for another node");
  assert.equal(await other.getByRole("article").count(), 0);
  await accessible(other);

  console.log("that of a user can only look");
  await other.goto(sh("setpriv --reuid 1 ssi web login"));
  await dot(other, 1, sleeper).click();
  await other.getByText("To move it, run ssi web login as root").waitFor();
  await other.context().close();

  console.log("text stays text");
  await page.getByRole("cell", { name: `${markup} 1002` }).waitFor();
  await page.getByRole("cell", { name: "/srv/<img src=x onerror=alert(3)>" }).first().waitFor();
  await dot(page, 2, evil).click();
  await page.getByRole("dialog").getByText(markup).waitFor();
  assert.equal(await page.locator("body img, body script").count(), 0);
  await accessible(page);
  await page.keyboard.press("Escape");

  console.log("a process is dragged");
  await dot(page, 1, sleeper).dragTo(card(page, 2));
  await says(page, `${sleeper} has moved`);
  await dot(page, 2, sleeper).waitFor();
  assert.equal(sh(`where_pid ${sleeper}`), "2");

  console.log("and moved by the keyboard");
  await page.getByRole("searchbox").pressSequentially("sleep 1000");
  await page.getByText("1 of 1", { exact: true }).waitFor();
  const row = page.getByRole("button", { name: `Process ${sleeper}` });
  for (let i = 0; i < 20 && !await row.evaluate((b) => b === document.activeElement); i++) await page.keyboard.press("Tab");
  await page.keyboard.press("Enter");
  await page.getByRole("dialog").waitFor();
  for (const key of ["Tab", "Enter"]) await page.keyboard.press(key);
  await dot(page, 1, sleeper).waitFor();
  await page.getByRole("searchbox").fill("");

  console.log("and by a finger");
  const phone = await open(sh("ssi web login"), { viewport: { width: 380, height: 900 }, hasTouch: true, isMobile: true });
  const screen = await phone.context().newCDPSession(phone);
  for (const [type, at] of [["touchStart", dot(phone, 1, sleeper)], ["touchMove", card(phone, 2)], ["touchEnd"]]) {
    const box = await at?.boundingBox();
    await screen.send("Input.dispatchTouchEvent", { type, touchPoints: box ? [{ x: box.x + 13, y: box.y + 13 }] : [] });
  }
  await says(phone, `${sleeper} has moved`);
  await phone.context().close();

  console.log("a foreign page gets nothing, not even with a token");
  const server = createServer((_, reply) => reply.end()).listen(0, "127.0.0.1");
  await once(server, "listening");
  const foreign = await open(`http://127.0.0.1:${server.address().port}/`);
  const { token } = await page.evaluate(() => JSON.parse(localStorage.session));
  assert.equal(await foreign.evaluate(([origin, token]) =>
    fetch(`${origin}/api/state`, { headers: { Authorization: `Bearer ${token}` } }).then(() => "read", () => "refused"),
  [origin, token]), "refused");
  await foreign.setContent(`<iframe src="${origin}/"></iframe>`);
  assert.match(await foreign.frames()[1].evaluate(() => location.href), /^chrome-error:/);
  await foreign.context().close();
  server.close();

  console.log("a node dies");
  lab("crash", 3);
  await card(page, 3).getByText("DOWN", { exact: true }).waitFor();
  await page.getByRole("list", { name: "Problems" }).getByText(/DOWN.*no sign of life/).waitFor();
  await page.getByRole("group", { name: "Time line" }).getByText("is DOWN").waitFor();
  assert.equal(await page.locator("figure").first().locator("path[class^=line][d^=M]").count(), 3);

  console.log("a refusal has its reason");
  await dot(page, 1, pinned).dragTo(card(page, 2));
  await says(page, /cannot migrate .*pinned/);

  console.log("two themes and three widths");
  for (const colorScheme of ["light", "dark"]) {
    for (const width of [1360, 768, 360]) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize({ width, height: 900 });
      assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `wider than ${width}`);
      if (shots) await page.screenshot({ path: `${shots}/${colorScheme}-${width}.png`, fullPage: true });
    }
    await accessible(page);
  }

  console.log("a session outlives the server, and ends on command");
  sh("ssi web off");
  await page.getByText("does not answer. This is the cluster as of").waitFor();
  sh("ssi web on");
  await page.getByText("does not answer. This is the cluster as of").waitFor({ state: "hidden" });
  await card(page, 1).waitFor();
  sh("ssi web logout", 2);
  await says(page, "The session has ended");
}

try {
  await ({ measure, services, test })[scenario]();
} finally {
  await browser.close();
  assert.deepEqual(complaints, []);
}
