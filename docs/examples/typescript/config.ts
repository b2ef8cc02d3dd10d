// Reads the variables of the kvraft command, and KVRAFT_TLS_SERVER_NAME.
import { readFileSync } from "node:fs";
import type { Config } from "./kv.js";

const variable = (name: string) => process.env[`KVRAFT_${name}`] || undefined;
const file = (name: string) => (variable(name) ? readFileSync(variable(name)!) : undefined);
const ca = file("TLS_CA");

export const config: Config = {
  endpoints: (variable("ENDPOINTS") ?? "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399").split(/[,\s]+/).filter(Boolean),
  tls: ca && { ca, cert: file("TLS_CERT"), key: file("TLS_KEY"), serverName: variable("TLS_SERVER_NAME") },
  token: file("TOKEN_FILE")?.toString().trim() ?? variable("TOKEN"),
};
