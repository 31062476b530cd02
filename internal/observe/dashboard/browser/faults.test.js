// SPDX-License-Identifier: Apache-2.0
// Tests what the page says during faults of a fleet. Run it with `make test-dashboard-faults`.
import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually, Fleet, HOSTS, WITNESS } from "./fleet.js";

const [FIRST, SECOND] = HOSTS;

/** Waits until the next so many requests in a row have been served. */
async function awaitServed(fleet, count) {
  const before = fleet.results.length;
  await eventually(() => {
    const last = fleet.results.slice(before).slice(-count);
    assert.equal(last.filter((result) => result.ok).length, count);
  });
}

test("a crash shows its last lines, to operators only", async (t) => {
  const fleet = await Fleet.start(t);
  const page = await fleet.open();
  const frames = "\tmain.serve()\n".repeat(40);
  const crashes = [
    { cause: "The license has <b>expired</b>.", lastWords: "The license has <b>expired</b>.", exit: 1 },
    { cause: "CUDA error: out of memory", lastWords: "CUDA error: out of memory\n  current device: 0", exit: "SIGKILL" },
    { cause: "panic: assignment to entry in nil map", lastWords: `panic: assignment to entry in nil map\n${frames}`, exit: 2 },
    { cause: "GPU has fallen off the bus", lastWords: "ValueError: harmless\nan ordinary line\nGPU has fallen off the bus", exit: 1 },
  ];
  for (const [i, { cause, ...orders }] of crashes.entries()) {
    await page.see("[data-group]", "2 of 2 serving");
    const host = HOSTS[i % 2];
    const pid = fleet.serverPid("chat", host);
    fleet.crash("chat", [host], orders);
    await page.see("[data-group]", cause);
    await eventually(() => assert.notEqual(fleet.serverPid("chat", host), pid));
  }
  await page.locator("#servers li", { hasText: "fallen off" }).locator("summary").click();
  await page.see("#servers li", /crashed.*\d:\d\d:\d\d/s);
  assert.equal(await page.locator("pre b").count(), 0);
  await fleet.screenshot("crash");

  const reader = await fleet.open(...(await fleet.flags(WITNESS, "reader")));
  await reader.see("[data-group]", `hactl logs ${SECOND}-chat-1`);
  await reader.see("#servers", `hactl logs ${SECOND}-chat-1`);
  await reader.see("[data-group] p", "The buttons need the operator role");
  assert.doesNotMatch(await reader.content(), /license|CUDA|panic|harmless|fallen/);
  await fleet.screenshot("crash-reader");
});

test("the headline is red while every third request fails", async (t) => {
  const fleet = await Fleet.start(t);
  const page = await fleet.open();
  await fleet.load();
  await page.see(".verdict.good h1", "All is well");
  await fleet.screenshot("well");
  fleet.order("chat", HOSTS, { mode: "every third" });
  await page.see(".verdict.bad h1", "Some requests for chat fail");
  await page.see(".verdict li", /chat.*with an error of the model server/);
  assert.match(await fleet.hactl("status"), /^Some requests for chat fail\nmodel chat: some requests fail: \d+ of/);
  await fleet.screenshot("errors");
});

test("stale panels turn gray", async (t) => {
  const fleet = await Fleet.start(t);
  const page = await fleet.open();
  await page.see("#timeline li");
  fleet.freeze(...HOSTS, WITNESS);
  await page.see("h1", "Status unknown");
  for (const panel of await page.locator("[data-seconds] > div").all()) {
    assert.equal(await panel.evaluate((element) => getComputedStyle(element).filter), "grayscale(1)");
  }
  await fleet.screenshot("stale");
});

test("a hung application gate is a problem, and a stopped one is not", async (t) => {
  const fleet = await Fleet.start(t);
  const page = await fleet.open();
  await fleet.load();
  fleet.freeze("app-gate");
  await page.see(".verdict.bad h1", "may not be served");
  await page.see(".verdict .models li", /^chat unknown/);
  await page.see("#gates li", "silent for");
  assert.match(await fleet.hactl("status"), /\[gate-silent\]/);
  await fleet.screenshot("silent-gate");
  fleet.thaw();
  await page.see(".verdict:not(.bad) h1");

  // The gate must not return, so its supervisor is frozen.
  fleet.pids.set("supervisor", fleet.supervisor.pid);
  fleet.freeze("supervisor");
  process.kill(fleet.pids.get("app-gate"), "SIGTERM");
  await page.locator("#gates li", { hasText: "beside an application" }).waitFor({ state: "detached" });
  assert.doesNotMatch(await fleet.hactl("status"), /gate-silent/);
});

test("a host's outage stays in the history when that host leads again", async (t) => {
  const fleet = await Fleet.start(t);
  await fleet.lead(FIRST);
  const page = await fleet.open(...(await fleet.flags(WITNESS)));
  await page.see("#plots figure");
  fleet.freeze(FIRST);
  await page.see("#servers li", /unreachable.*not back yet/s);
  fleet.thaw();
  await page.see("#servers li", /unreachable.*back after/s);
  await fleet.lead(FIRST);

  const later = await fleet.open(...(await fleet.flags(FIRST)));
  await later.see("#servers li");
  const outages = await later.locator("#servers li", { hasText: "unreachable" }).locator("b").allInnerTexts();
  assert.deepEqual(outages, [`${FIRST}-chat-1`]);
});

test("the plots show no outage that did not happen, and are the same at each node", async (t) => {
  const fleet = await Fleet.start(t);
  await fleet.lead(FIRST);
  const page = await fleet.open(...(await fleet.flags(WITNESS)));
  const plot = (of) => of.locator("#plots figure", { hasText: "Served per minute" }).locator("path").getAttribute("d");
  const heights = async (of) => [...(await plot(of)).matchAll(/[ML]\d+ (\d+)/g)].map((point) => 100 - Number(point[1]));
  const awaitSamples = async (count) => {
    const before = (await heights(page)).length;
    await eventually(async () => assert.ok((await heights(page)).length >= before + count));
  };
  await fleet.load();
  await page.see("#plots figure", /Served per minute\s*[1-9]/);
  fleet.freeze(FIRST);
  await awaitSamples(2);
  fleet.thaw();
  await awaitSamples(1);

  const thawed = await fleet.open(...(await fleet.flags(FIRST)));
  for (const each of [page, thawed]) {
    const served = await heights(each);
    assert.ok(!served.slice(served.findIndex((height) => height > 0)).includes(0), `served: ${served}`);
  }
  await eventually(async () => assert.equal(await plot(thawed), await plot(page)));
  await fleet.screenshot("plots");
});

test("the headline says whether a lost primary or quorum affects clients", async (t) => {
  const fleet = await Fleet.start(t, { chat: {}, solo: { single_primary: true } });
  const page = await fleet.open(...(await fleet.flags(FIRST)));
  await fleet.load();
  fleet.freeze(SECOND, WITNESS);
  await page.see(".verdict.bad h1", /^Clients of solo are not served, and quorum is lost/);
  await awaitServed(fleet, 10);
  await page.see(".verdict .models li", /^chat served/);
  await page.see(".verdict .models li", /^solo not served it has no working primary/);
  await fleet.screenshot("quorum");
  fleet.crash("chat", [FIRST], { mode: "cannot start" });
  await page.see(".verdict.bad h1", "Clients of chat and solo are not served");
});

test("the history panels name their model, also after a reload", async (t) => {
  const fleet = await Fleet.start(t, { chat: {}, code: {} });
  const page = await fleet.open();
  for (const model of ["chat", "code"]) {
    await page.getByLabel("Show history of group").selectOption(model);
    await page.reload();
    for (const panel of ["plots", "availability", "timeline", "servers", "rollout"]) await page.see(`#${panel} h2`, model);
    assert.equal(await page.getByLabel("Show history of group").inputValue(), model);
  }
});

test("the switchover of a single primary says that requests wait", async (t) => {
  const fleet = await Fleet.start(t, { solo: { single_primary: true } });
  const page = await fleet.open();
  await page.getByRole("button", { name: "Switch over" }).click();
  assert.match(await page.locator("#effect").innerText(), /requests wait/);
  const running = fleet.request("solo", '{"sleepMs": 8000}', 60000);
  await page.see("[data-label=running]", "1");
  await page.locator("#confirm").click();
  await page.see(".servers tr", /draining.*primary/s);
  await page.see("h1", "Requests for solo wait for a switchover");
  await fleet.screenshot("switchover");
  assert.equal(await running, 200);

  // The button is gone by now, so its group gets the focus.
  await page.see("#result", "is now the primary");
  await page.see("h1", "All is well");
  await page.keyboard.press("Escape");
  await page.locator("[data-group]:focus-within").waitFor();
});

test("details of the page", async (t) => {
  const model = "a-model-with-a-name-that-is-much-longer";
  const fleet = await Fleet.start(t, { [model]: {} });
  const page = await fleet.open(...(await fleet.flags(FIRST)));

  await t.test("a long name leaves the host's address on one line", async () => {
    const lines = await page.locator(".servers tbody td").first().evaluate((cell) => {
      const range = document.createRange();
      range.selectNodeContents(cell.firstElementChild ?? cell);
      return range.getClientRects().length;
    });
    assert.equal(lines, 1);
  });

  await t.test("a reason may have 256 bytes", async () => {
    await page.getByRole("button", { name: "Pause failover" }).click();
    for (const [length, valid] of [[129, false], [128, true]]) {
      await page.getByLabel("Reason").fill("é".repeat(length));
      assert.equal(await page.getByLabel("Reason").evaluate((input) => input.checkValidity()), valid);
    }
    await page.keyboard.press("Escape");
  });

  await t.test("a lost witness is a lost host, and open details stay open", async () => {
    await fleet.request(model);
    await page.getByText("By API key").click();
    await page.see("#certificates summary", "valid");
    fleet.freeze(WITNESS);
    await page.see(".verdict li", new RegExp(`host-unreachable.*host ${WITNESS} does not respond`, "s"));
    await page.see("#certificates li", "unknown");
    assert.equal(await page.locator("details", { hasText: "By API key" }).getAttribute("open"), "");
    await fleet.screenshot("witness");
  });

  await t.test("certificates are read again when a node returns", async () => {
    await page.clock.setFixedTime(Date.now()); // no panel is due by the clock
    const unknown = page.locator("#certificates li", { hasText: "unknown" });
    fleet.thaw();
    await eventually(async () => {
      await page.clock.setFixedTime((await page.evaluate(() => Date.now())) + 100);
      assert.equal(await unknown.count(), 0);
    });
  });

  await t.test("a rebuilt fleet is named as such", async () => {
    const later = await fleet.open();
    await fleet.down();
    await fleet.up("--fresh");
    await later.see("#status > .stale", /^Stale data from [^\n]*another cluster/);
    await fleet.screenshot("rebuilt");
  });
});
