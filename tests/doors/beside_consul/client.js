// Uses npm's `consul` at the port in the first argument, and prints what it sees as JSON.
const Consul = require("consul");

const consul = new Consul({ host: "127.0.0.1", port: Number(process.argv[2]) });

// Follows the service by blocking queries, until so many of its instances are passing.
function passing(count) {
  const watch = consul.watch({ method: consul.health.service, options: { service: "cart", passing: true } });
  return new Promise((resolve, reject) => {
    watch.on("error", reject);
    watch.on("change", (rows) => rows.length === count && resolve(rows));
  }).finally(() => watch.end());
}

async function checks() {
  const rows = Object.values(await consul.agent.check.list());
  return Object.fromEntries(rows.map((it) => [it.CheckID, it.Status]));
}

async function main() {
  const seen = { node: (await consul.agent.self()).Config.NodeName };
  await consul.agent.service.register({ name: "cart", id: "cart-1", port: 80, tags: ["v2"], meta: { env: "prod" } });
  await consul.agent.check.register({ name: "Beat", id: "beat", serviceid: "cart-1", ttl: "1h" });
  seen.registered = await checks();

  await consul.agent.check.pass({ id: "beat", note: "fine" });
  seen.meta = (await passing(1))[0].Service.Meta;
  seen.output = (await consul.agent.check.list()).beat.Output;
  seen.tags = (await consul.catalog.service.list()).cart;
  seen.ports = (await consul.catalog.service.nodes("cart")).map((it) => it.ServicePort);
  seen.ofNode = (await consul.catalog.node.services("a")).Services["cart-1"].Service;
  seen.health = (await consul.health.node("a")).map((it) => it.CheckID).sort();

  await consul.agent.service.maintenance({ id: "cart-1", enable: true, reason: "deploy" });
  await passing(0);
  seen.drained = await checks();
  await consul.agent.service.maintenance({ id: "cart-1", enable: false });
  await passing(1);
  await consul.agent.maintenance({ enable: true, reason: "disk" });
  await passing(0);
  await consul.agent.maintenance(false);
  await passing(1);

  await consul.agent.check.deregister("beat");
  seen.removed = await checks();
  await consul.agent.service.deregister("cart-1");
  await passing(0);
  seen.services = await consul.agent.service.list();
  console.log(JSON.stringify(seen));
}

main().finally(() => consul.destroy());
