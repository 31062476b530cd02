// SPDX-License-Identifier: Apache-2.0
// A model server that fails on request: node server.js PORT. It reads its orders from the file $ORDERS.
// {"mode": MODE} says how it responds, and SIGUSR2 makes it print {"lastWords": TEXT} and exit with {"exit": CODE or SIGNAL}.
import { readFileSync, writeFileSync, writeSync } from "node:fs";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const orders = () => JSON.parse(readFileSync(process.env.ORDERS, "utf8"));

function crash() {
  const { lastWords = "", exit = 1 } = orders();
  writeSync(2, lastWords + "\n");
  if (typeof exit === "number") process.exit(exit);
  process.kill(process.pid, exit);
}

if (orders().mode === "cannot start") crash();
process.on("SIGUSR2", crash);
writeFileSync(process.env.ORDERS + ".pid", String(process.pid));

let count = 0;
createServer(async (request, response) => {
  if (request.method === "POST") {
    const body = await json(request).catch(() => undefined);
    const { mode } = orders();
    if (mode === "hang") return;
    await sleep(body?.sleepMs ?? 0);
    count++;
    if (!body) response.statusCode = 400;
    if (mode === "errors" || (mode === "every third" && count % 3 === 0)) response.statusCode = 500;
  }
  response.end("{}");
}).listen(Number(process.argv[2]), "127.0.0.1");
