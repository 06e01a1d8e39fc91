// Sends POSTs without retries. A line has the call's id, its start, and the answer or the error.
import {setTimeout} from "node:timers/promises";

for (let number = 0; ; number++) {
  const began = Date.now() / 1000;
  let outcome;
  try {
    const options = {method: "POST", body: "x", signal: AbortSignal.timeout(10_000)};
    const response = await fetch(`${process.argv[2]}/node-${number}`, options);
    outcome = `${response.status} ${await response.text()}`;
  } catch (error) {
    outcome = `error ${error.cause ?? error}`;
  }
  console.log(`node-${number}`, began, outcome.trim());
  await setTimeout(30);
}
