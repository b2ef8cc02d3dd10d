// Resumes a watch and renews a missing lease. The test inserts the guide's options of proto-loader.
const grpc = require("@grpc/grpc-js");
const { loadSync } = require("@grpc/proto-loader");
const { promisify } = require("node:util");

const definitions = loadSync(["kvraft/v1/kv.proto", "kvraft/v1/watch.proto"], { ...OPTIONS, includeDirs: ["protos"] });
const { KVService, LeaseService, WatchService } = grpc.loadPackageDefinition(definitions).kvraft.v1;
const open = (Service) => new Service(`ipv4:${process.env.KVRAFT_ENDPOINTS}`, grpc.credentials.createInsecure());
const options = { deadline: Date.now() + 60_000 };

async function main() {
  const kv = open(KVService);
  const key = Buffer.from("proto-loader");
  const put = (value) => promisify(kv.Put).call(kv, { key, value: Buffer.from(value) }, options);
  const { header } = await put("first");
  await put("second");
  for await (const { events } of open(WatchService).Watch({ key, start_revision: header.revision + 1n }, options)) {
    if (events.length > 0) {
      console.log(`the next change is ${events[0].entry.value}`);
      break;
    }
  }
  const [renewed] = await open(LeaseService).KeepAlive(options).end({ lease_id: 2n ** 63n - 1n }).toArray();
  console.log(`lease ${renewed.lease_id} is ${renewed.ttl_ms === 0n ? "gone" : "alive"}`);
  process.exit();
}

main();
