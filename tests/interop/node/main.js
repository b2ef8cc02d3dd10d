// Makes the calls of the tests with grpc-js. ../drivers.py describes the input and the output.
"use strict";

const fs = require("node:fs");
const path = require("node:path");
const readline = require("node:readline");
const tls = require("node:tls");
const grpc = require("@grpc/grpc-js");

const channels = new Map();
const calls = new Map();
const unchanged = (message) => message;

function report(call, fields) {
  process.stdout.write(`${JSON.stringify({ call, ...fields })}\n`);
}

// grpc-js sets compression for a whole channel, so compressed calls have their own.
function channelFor({ address, certificates, gzip, serverName, serviceConfig, options: given }) {
  const name = `${address} ${gzip}`;
  if (!channels.has(name)) {
    const read = (file) => fs.readFileSync(path.join(certificates, file));
    // Node.js refuses an IP address as the TLS server name, so the driver sends another name and verifies the address.
    const verifiesAddress = certificates && !serverName;
    const checkServerIdentity = (_, cert) => tls.checkServerIdentity(address.replace(/:\d+$/, ""), cert);
    const security = certificates
      ? grpc.credentials.createSsl(read("ca.pem"), read("client.key"), read("client.pem"), verifiesAddress ? { checkServerIdentity } : {})
      : grpc.credentials.createInsecure();
    const options = {
      "grpc.keepalive_time_ms": 3000,
      "grpc.keepalive_permit_without_calls": 1,
      "grpc.max_reconnect_backoff_ms": 1000,
      "grpc.default_compression_algorithm": grpc.compressionAlgorithms[gzip ? "gzip" : "identity"],
      ...(verifiesAddress && { "grpc.ssl_target_name_override": "kvraft" }),
      ...(serverName && { "grpc.ssl_target_name_override": serverName, "grpc.service_config": serviceConfig }),
      ...given,
    };
    channels.set(name, new grpc.Client(address, security, options));
  }
  return channels.get(name);
}

function start(command, message) {
  const channel = channelFor(command);
  const method = [command.method, unchanged, unchanged];
  const metadata = new grpc.Metadata({ waitForReady: true });
  Object.entries(command.metadata).forEach(([key, value]) => metadata.set(key, value));
  const options = { deadline: Date.now() + command.timeout };
  const received = (reply) => report(command.call, { message: reply.toString("base64") });
  let call;
  if (command.kind === "unary") {
    const done = (error, reply) => error || received(reply);
    call = channel.makeUnaryRequest(...method, message, metadata, options, done);
  } else if (command.kind === "server") {
    call = channel.makeServerStreamRequest(...method, message, metadata, options);
  } else {
    call = channel.makeBidiStreamRequest(...method, metadata, options);
    call.write(message);
  }
  let cluster = [];
  call.on("metadata", (headers) => (cluster = headers.get("kvraft-cluster")));
  call.on("data", received);
  call.on("error", () => {}); // the status reports the same error
  call.on("status", (status) => {
    const details = status.metadata.get("grpc-status-details-bin")[0]?.toString("base64");
    // A stream emits its status before the messages that it still buffers.
    setImmediate(report, command.call, { code: status.code, text: status.details, details, cluster });
  });
  return call;
}

const input = readline.createInterface({ input: process.stdin });
input.on("close", () => process.exit());
input.on("line", (line) => {
  const command = JSON.parse(line);
  const message = Buffer.from(command.message ?? "", "base64");
  const call = calls.get(command.call);
  const actions = {
    start: () => calls.set(command.call, start(command, message)),
    send: () => call.write(message),
    close: () => call.end(),
    cancel: () => call.cancel(),
  };
  actions[command.action]();
});
