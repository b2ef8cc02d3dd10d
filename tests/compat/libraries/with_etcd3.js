// Prints what etcd3 for Node.js observes at the endpoint in the argument.
const { on } = require("node:events");
const { Etcd3 } = require("etcd3");

const client = new Etcd3({ hosts: process.argv[2] });
const print = (label, ...values) => console.log(label, JSON.stringify(values));
const errorOf = (promise) => Promise.resolve(promise).then(() => null, (error) => error.constructor.name);

async function main() {
  const jobs = client.namespace("job/");
  await jobs.put("1").value("new");
  for (const worker of ["ann", "bob"]) {
    const claim = jobs.if("1", "Value", "==", "new").then(jobs.put("1").value(worker));
    print("txn", (await claim.commit()).succeeded);
  }
  await jobs.put("2").value("new");
  print("range", await jobs.getAll().sort("Mod", "Descend").keys(), await jobs.getAll().count());

  const watcher = jobs.watch().prefix("").startRevision("1").watcher();
  for await (const [entry] of on(watcher, "put")) {
    print("watch", `${entry.key}=${entry.value}`, entry.mod_revision);
    if (`${entry.key}` === "2") break;
  }
  await watcher.cancel();

  const lease = client.lease(600);
  await lease.put("worker").value("alive");
  const id = await lease.grant();
  print("lease", (await lease.keepaliveOnce()).TTL);
  await lease.revoke();
  print("revoked", await client.get("worker"), await errorOf(client.put("worker").lease(id).exec()));

  const holder = await client.lock("door").acquire();
  print("rival", await errorOf(client.lock("door").acquire()));
  await holder.release();

  const append = async (tx) => tx.put("marks").value(`${(await tx.get("marks").string()) ?? ""}x`);
  await Promise.all(Array.from({ length: 6 }, () => client.stm({ retries: 50 }).transact(append)));
  print("stm", await client.get("marks").string());

  const election = client.election("chair");
  const campaign = election.campaign("ann");
  await campaign.wait();
  print("election", (await election.observe()).leader());
  await campaign.resign();
}

main().then(() => process.exit(0));
