// SPDX-License-Identifier: Apache-2.0
// Compares the headline with what clients get, through random faults under load. Run it with `make test-headline`.
import assert from "node:assert/strict";
import { createHash, randomInt } from "node:crypto";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { eventually, Fleet, HOSTS, WITNESS } from "./fleet.js";

const ROUNDS = Number(process.env.ROUNDS || 20);
const SEED = process.env.SEED || String(randomInt(1e9));
/** How long the headline may take to follow a fault, a repair, or any other change in what clients get. */
const LAG_MS = 10000;
/** Requests count as failing while no longer time than this passes without a failure. */
const FAILING_GAP_MS = 3000;
/** A fault, and then its repair, lasts until so many readings were compared. */
const READINGS = 4;
const MAX_PHASE_MS = 90000;

const signal = (pids, name) => pids.forEach((pid) => process.kill(pid, name));

const FAULTS = {
  "every third request fails": (fleet) => fleet.order("chat", HOSTS, { mode: "every third" }),
  "all requests fail": (fleet) => fleet.order("chat", HOSTS, { mode: "errors" }),
  "all servers hang": (fleet) => fleet.order("chat", HOSTS, { mode: "hang" }),
  "one server crashes": (fleet, host) => fleet.crash("chat", [host], {}),
  "one server cannot start": (fleet, host) => fleet.crash("chat", [host], { mode: "cannot start" }),
  "no server can start": (fleet) => fleet.crash("chat", HOSTS, { mode: "cannot start" }),
  "a host freezes": (fleet, host) => fleet.freeze(host),
  "the leader's host freezes": async (fleet) => fleet.freeze((await fleet.status()).leader_id),
  "a host's nodes are killed": (fleet, host) => signal(fleet.processesOf(host), "SIGKILL"),
  "quorum is lost": (fleet, host) => fleet.freeze(host, WITNESS),
  "the gate freezes": (fleet) => fleet.freeze("app-gate"),
  "the gate is killed": (fleet) => signal(fleet.processesOf("app-gate"), "SIGKILL"),
  "a client sends bad requests": (fleet) => Promise.all(Array.from({ length: 20 }, () => fleet.request("chat", "no JSON"))),
};

/** Returns a number that depends only on the seed and the arguments. */
const random = (...args) => createHash("sha256").update([SEED, ...args].join()).digest().readUInt32BE();

/** Returns "failing" or "served" if that has held for LAG_MS, and otherwise "changing". */
function clientsSaw(results) {
  const now = Date.now();
  const failures = results.filter(({ at, ok }) => !ok && at > now - LAG_MS).map(({ at }) => at);
  if (failures.length === 0) return "served";
  const times = [now - LAG_MS, ...failures, now];
  const beganEarlier = results.some(({ at, ok }) => !ok && at <= now - LAG_MS && at > now - LAG_MS - FAILING_GAP_MS);
  return beganEarlier && times.slice(1).every((at, i) => at - times[i] <= FAILING_GAP_MS) ? "failing" : "changing";
}

test("the headline agrees with the clients", async (t) => {
  t.diagnostic(`SEED=${SEED}`);
  const fleet = await Fleet.start(t);
  const page = await fleet.open();
  await fleet.load();
  const counts = { served: 0, failing: 0, changing: 0 };
  const disagreements = [];

  const readPage = () =>
    page.locator(".verdict").evaluate((verdict) => ({
      from: "page",
      text: document.querySelector("#status > .stale").textContent || verdict.querySelector("h1").textContent,
      isRed: verdict.classList.contains("bad"),
    }));
  const readStatus = async () => {
    const { text, level } = (await fleet.status()).headline;
    return { from: "hactl", text, isRed: level === "critical" };
  };

  const watch = async (phase) => {
    const began = Date.now();
    await sleep(LAG_MS);
    let last;
    for (let compared = 0; compared < READINGS; await sleep(500)) {
      assert.ok(Date.now() - began < MAX_PHASE_MS, `${phase}: what the clients get keeps changing`);
      const before = clientsSaw(fleet.results);
      const readings = await Promise.all([readPage(), readStatus()]);
      const saw = clientsSaw(fleet.results) === before ? before : "changing";
      counts[saw] += readings.length;
      if (saw === "changing") continue;
      compared++;
      for (const { from, text, isRed } of readings) {
        if (isRed !== (saw === "failing") || text.startsWith("Stale")) disagreements.push(`${phase}: clients ${saw}, ${from}: ${text}`);
      }
      last = `clients ${saw}: ${readings[0].text}`;
    }
    console.log(`${phase}: ${last}`);
  };

  // Each kind has its turn before one repeats.
  const names = Object.keys(FAULTS);
  for (let round = 0; round < ROUNDS; round++) {
    const pass = Math.floor(round / names.length);
    const name = names.toSorted((a, b) => random(pass, a) - random(pass, b))[round % names.length];
    await FAULTS[name](fleet, HOSTS[random(round) % HOSTS.length]);
    await watch(`${round + 1}. ${name}`);

    fleet.thaw();
    fleet.order("chat", HOSTS, {});
    await eventually(async () => {
      // SIGUSR1 ends the wait after a crash loop.
      const failed = (await fleet.status()).instances.filter(({ state }) => state === "INSTANCE_STATE_FAILED");
      signal(fleet.processesOf(...failed.map((instance) => instance.node_id)), "SIGUSR1");
      assert.match(await fleet.hactl("status"), /^chat: 2 of 2 serving/m);
    });
    await fleet.hactl("group", "resume", "chat");
    await watch("   repaired");
  }
  t.diagnostic(`${fleet.results.length} requests; readings by what the clients saw: ${JSON.stringify(counts)}`);
  assert.deepEqual(disagreements, []);
});
