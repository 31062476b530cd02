// SPDX-License-Identifier: Apache-2.0
// Tests the page in headless Chromium against a real cluster. Run it with `make test-dashboard`.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster, launchChromium } from "./cluster.js";

const GROUP = "chat";
// Node and group names cannot contain markup, but zone names and reasons can.
const NAME = `z&b"'><img src=x onerror=alert(1)>`;
const REASON = `</p><script>alert(2)</script><i>kernel</i>`;
const TOKYO_OFFSET_MS = 9 * 60 * 60 * 1000;

test("dashboard", async (t) => {
  const cluster = new Cluster(GROUP, "--zone", NAME);
  t.after(() => cluster.stop());
  const browser = await launchChromium();
  t.after(() => browser.close());
  await cluster.start();
  const page = await browser.newPage();
  page.setDefaultTimeout(60000);

  let failed = false;
  // Each step builds on the one before.
  const step = (name, body) =>
    t.test(name, { skip: failed }, async () => {
      try {
        await body();
      } catch (error) {
        failed = true;
        console.log(await page.locator("body").innerText(), "\n", cluster.log);
        throw error;
      }
    });
  const see = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
  const button = (name) => page.getByRole("button", { name, exact: true });
  const primary = page.locator("[data-group] li:has(.badge.good) > b");
  const group = async () => (await cluster.hactl("group", "show", GROUP)).group;

  const surprises = [];
  let loads = 0;
  page.on("load", () => loads++);
  page.on("pageerror", (error) => surprises.push(error.message));
  page.on("dialog", (dialog) => surprises.push(`script ran: ${dialog.message()}`));
  page.on("console", (message) => /Content Security Policy/.test(message.text()) && surprises.push(message.text()));

  // The dashboard's only endpoint is a standby, which later becomes the primary and is killed.
  const first = await cluster.primary();
  const victim = cluster.ids.find((id) => id !== first);
  await cluster.hactl("backup", "now");
  const dashboard = await cluster.dashboard(victim, "operator");
  page.on("request", (request) => request.url().startsWith(new URL(dashboard.url).origin + "/") || surprises.push(request.url()));

  await step("shows nothing without the token", async () => {
    await page.goto(dashboard.url.split("#")[0]);
    await see("#status > .stale", "access token");
    assert.equal(await page.locator("h1").count(), 0);
    await page.goto(dashboard.url); // only the fragment changes, so this is no reload
  });

  await step("shows a healthy cluster", async () => {
    await see("h1", "All is well");
    await see("#status .badge", "leader");
    await see("#timeline li", "first primary");
    await see("#plots figure", /Servers serving\s*1/); // so that a later sample shows the change of primary
    await see("#rollout", "no rollout");
    await see("#backups li", "good");
    // The certificate that has set the cluster up is listed too, for as long as it counts as in use.
    await page.locator("#certificates summary", { hasText: /[56] valid/ }).click();
    await see("#certificates li", /Yours \(operator\)\s+expires in 89 days/);
    await see("#availability .figure", "%");
    assert.equal(await page.locator("#availability .days svg").count(), 30);
  });

  await step("pauses only after confirmation, and resumes", async () => {
    await button("Pause failover").click();
    await button("Cancel").click();
    assert.equal((await group()).paused, false);
    await button("Pause failover").click();
    await page.getByLabel("Reason").fill(REASON);
    await page.locator("#confirm").click();
    await see("#result", "is paused");
    await button("Close").click();
    await see(".verdict li", `group ${GROUP} is paused: ${REASON}`);
    assert.equal((await group()).pause_reason, REASON);
    await button("Resume failover").click();
    await page.locator("#confirm").click();
    await see("#result", "is on");
    await button("Close").click();
    await see("h1", "All is well");
  });

  await step("switches over by keyboard", async () => {
    // The focus must survive a refresh. A stalled machine may disable the button for a moment.
    const target = button(`Switch over to ${victim}`);
    for (let attempt = 0; !(await target.evaluate((element) => element === document.activeElement)); attempt++) {
      assert.ok(attempt < 10, "each refresh takes the focus away");
      await target.focus();
      await page.waitForResponse(/panels\/status/);
      await page.waitForRequest(/panels\/status/);
    }
    await page.keyboard.press("Enter");
    await see("#question", `Switch ${GROUP} over from ${first} to ${victim}?`);
    await page.keyboard.press("Shift+Tab");
    await page.keyboard.type(REASON);
    await page.keyboard.press("Enter");
    await see("#result", `${victim} is now the primary`);
    assert.equal(await page.locator("#result").innerText(), `${victim} is now the primary of ${GROUP}.`); // in the name's own case
    await page.keyboard.press("Escape");
    await primary.filter({ hasText: victim }).waitFor();
    assert.equal((await group()).holder, victim);
  });

  await step("shows markup in names and reasons as text", async () => {
    await see("[data-group] li", `zone ${NAME}`);
    await see("#timeline li", REASON);
    assert.equal(await page.locator("body :is(script, i), main img, dialog img").count(), 0);
  });

  await step("shows a second group and its history", async () => {
    await cluster.hactl("group", "set", "embed", "--max-lag", "9", "--yes");
    await see("h1", "Clients of embed are not served");
    await page.getByLabel("Show history of group").selectOption("embed");
    await see("#timeline", "has not had a primary");
    await cluster.hactl("group", "delete", "embed", "--yes");
    await see("#timeline li", "first primary");
  });

  await step("shows a killed primary and survives the loss of its only endpoint", async () => {
    await see("h1", "All is well");
    await cluster.kill(cluster.nodes[victim]);
    await see("#timeline li", new RegExp(`failover\\s+${victim} → n[\\s\\S]*detect \\d[\\s\\S]*promote \\d`));
    await see(".verdict li", `member ${victim} at`);
    await see(".verdict li", /^\s*node-unreachable\s+Since \d+:\d\d.*member/);
    await see("h1", "Serving, with 1 problem");
    await see("#servers li", new RegExp(`unreachable\\s+${victim}[\\s\\S]*not back yet`));
    await see("#status li", new RegExp(`${victim}\\s+unreachable`));
    await see("#status li", /No contact for [\d.]+ m?s\. Check its power/);
    await primary.filter({ hasText: (await group()).holder }).waitFor();
    await see("#live", "live");
  });

  await step("plots what happened before a dashboard was started, with local clock times", async () => {
    await see("#plots .legend", /changes of primary: [1-9]/);
    const later = await browser.newPage({ locale: "en-GB", timezoneId: "Asia/Tokyo" });
    later.setDefaultTimeout(60000);
    await later.goto((await cluster.dashboard(first, "operator")).url);
    await later.locator("#plots .legend", { hasText: /changes of primary: [1-9]/ }).waitFor();
    assert.equal(await later.locator("#plots figure").count(), 6);
    const served = later.locator("#plots figure", { hasText: "Served per minute" });
    assert.match(await served.locator("path").getAttribute("d"), /^M\d+ 100h0.*3600 100/);
    const end = await served.locator("time").last().evaluate((time) => ({ ms: Number(time.dataset.unixMs), text: time.textContent }));
    assert.equal(end.text, new Date(end.ms + TOKYO_OFFSET_MS).toISOString().slice(11, 16));
    await later.close();
  });

  await step("leaves no panel blank while a node is down", async () => {
    const opened = await browser.newPage();
    opened.setDefaultTimeout(60000);
    let releaseStatus;
    const released = new Promise((resolve) => (releaseStatus = resolve));
    await opened.route("**/panels/status*", (route) => released.then(() => route.continue()));
    await opened.goto(dashboard.url);
    const panels = await opened.locator("section[data-seconds]").all();
    assert.notEqual(panels.length, 0);

    // The lower panels are loaded after the status, which a lost host delays.
    for (const panel of panels) assert.match(await panel.innerText(), /Waiting for the cluster/);
    releaseStatus();
    for (const panel of panels) {
      await panel.locator("> div", { hasText: /\S/ }).waitFor();
      await panel.locator("> .loading").waitFor({ state: "hidden" });
    }
    await opened.close();
  });

  await step("fits a phone and has a dark theme", async () => {
    await page.setViewportSize({ width: 320, height: 640 });
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 320);
    const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    const light = await background();
    await page.emulateMedia({ colorScheme: "dark" });
    assert.notEqual(await background(), light);
  });

  await step("says that data is stale while no node responds, and recovers", async () => {
    const survivors = cluster.ids.filter((id) => id !== victim).map((id) => cluster.nodes[id]);
    for (const node of survivors) node.kill("SIGSTOP");
    await see("#status > .stale", /Stale data from .*no node responds/);
    await see("h1", "Status unknown");
    await see("#timeline > .stale", /Stale data from .*status is unavailable/);
    assert.equal(await page.locator("#status button:enabled").count(), 0);
    assert.match(await page.title(), /^Stale/);
    await cluster.kill(survivors[0]);
    survivors[1].kill("SIGCONT");
    await see("h1", "quorum is lost");
    await see(".verdict", "What to do: start the nodes");
    await see("#live", "live");
  });

  await step("says so when hactl has exited", async () => {
    dashboard.child.kill("SIGINT");
    assert.deepEqual(await dashboard.child.closed, [0, null]);
    await see("#status > .stale", "check that the command is still running");
  });

  await step("had no reload, script error or request to another origin", () => {
    assert.deepEqual({ loads, surprises }, { loads: 1, surprises: [] });
  });
});

test("a phone shows the servers of a pool whole", async (t) => {
  const cluster = new Cluster(GROUP, "--gate-listen", "127.0.0.1:0", "--gate-balance", "spread");
  t.after(() => cluster.stop());
  const browser = await launchChromium();
  t.after(() => browser.close());
  await cluster.start();
  const page = await browser.newPage({ viewport: { width: 320, height: 640 } });
  page.setDefaultTimeout(60000);
  await page.goto((await cluster.dashboard(await cluster.primary(), "operator")).url);
  await page.locator(".servers button").first().waitFor();
  await page.locator(".servers [data-label=up]", { hasText: /\d/ }).first().waitFor();
  assert.equal(await page.locator(".servers").evaluate((table) => table.scrollWidth - table.clientWidth), 0);
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 320);
});
