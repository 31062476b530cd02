// SPDX-License-Identifier: Apache-2.0
// node read.js URL TEXT NAME: waits until a group's card on the page shows the text, and prints the card.
// It saves the page as NAME.png, if $SCREENSHOTS names a directory.
import { join } from "node:path";
import { launchChromium } from "./cluster.js";

const [url, hasText, name] = process.argv.slice(2);
const browser = await launchChromium();
try {
  const page = await browser.newPage({ viewport: { width: 1200, height: 900 } });
  await page.goto(url);
  await page.locator("[data-group]", { hasText }).waitFor({ timeout: 60000 });
  console.log(await page.locator("[data-group]").innerText());
  await page.locator("#servers summary").first().click();
  if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`), fullPage: true });
} finally {
  await browser.close();
}
