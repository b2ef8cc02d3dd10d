// Writes with the stubs of ts-proto, and prints the type of the 64-bit cluster ID in the response.
import { credentials } from "@grpc/grpc-js";
import { KVServiceClient } from "./kvraft/v1/kv";
import { PutRequest } from "./kvraft/v1/kv_messages";

const kv = new KVServiceClient(`ipv4:${process.env.KVRAFT_ENDPOINTS}`, credentials.createInsecure());
kv.put(PutRequest.fromPartial({ key: Buffer.from("ts-proto") }), (error, response) => {
  console.log(error ?? typeof response.header?.clusterId);
  kv.close();
});
