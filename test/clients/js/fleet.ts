// Sends commands to a fleet of MQTT.js devices through the generated client, and compares each
// answer with what the device has seen. It prints "halfway" when the test should kill a node.
//
//   node fleet.ts '{"admins": ["HOST:PORT"], "brokers": ["HOST:PORT"], "devices": 1000, "commands": 10000}'
import mqtt, { type MqttClient } from "mqtt";
import createClient from "openapi-fetch";
import type { components, paths } from "./millrace.d.ts";

type Request = components["schemas"]["Request"];
type Result = components["schemas"]["RequestResult"];

const options: { admins: string[]; brokers: string[]; devices: number; commands: number } = JSON.parse(process.argv[2]);
const nodes = options.admins.map((address) => createClient<paths>({ baseUrl: `http://${address}` }));
const servers = options.brokers.map((address) => ({ host: address.split(":")[0], port: Number(address.split(":")[1]) }));
const received = new Set<string>();

// Every tenth device is offline, and every other one speaks MQTT 3.1.1.
const isOffline = (device: number) => device % 10 === 9;
const isLegacy = (device: number) => device % 2 === 0;

function connect(device: number): Promise<MqttClient> {
  const first = device % servers.length;
  const client = mqtt.connect({
    servers: [...servers.slice(first), ...servers.slice(0, first)],
    clientId: `device-${device}`,
    clean: false,
    protocolVersion: isLegacy(device) ? 4 : 5,
    properties: { sessionExpiryInterval: 3600 },
  });
  client.on("error", () => {}); // it reconnects to the next node
  client.on("message", (_, payload, packet) => {
    const command = payload.toString();
    received.add(command);
    if (command.startsWith("reply")) {
      const { responseTopic, correlationData } = packet.properties ?? {};
      client.publish(responseTopic ?? `answers/${command}`, command, { qos: 1, properties: correlationData && { correlationData } });
    }
  });
  return new Promise((resolve) => client.once("connect", () => resolve(client)));
}

async function send(n: number): Promise<{ command: string; device: number; result: Result }> {
  const device = n % (options.devices + 1); // the last number has no device
  const wait = n % 3 === 0 ? "acknowledged" : "reply";
  const command = `${wait}-${n}`;
  const body: Request = { topic: `commands/${device}`, payload: command, client: `device-${device}`, wait, properties: { message_expiry: 3600 } };
  if (wait === "reply" && isLegacy(device)) body.reply_topic = `answers/${command}`;
  try {
    const { data, error } = await nodes[n % 7 % nodes.length].POST("/api/v1/requests", { body });
    return { command, device, result: data ?? { outcome: "rejected", detail: error?.error } };
  } catch {
    return { command, device, result: { outcome: "unknown" } };
  }
}

// isTrue reports whether an answer agrees with what the devices have seen in the end.
function isTrue(command: string, device: number, result: Result): boolean {
  switch (result.outcome) {
    case "replied":
      return result.reply?.payload === command && !isOffline(device);
    case "acknowledged":
      return received.has(command) && !isOffline(device);
    case "queued":
    case "timed_out":
      return received.has(command);
    case "no_subscriber":
      return device === options.devices;
    case "rejected":
      return !received.has(command);
    default:
      return result.outcome === "unknown";
  }
}

const devices: MqttClient[] = [];
for (let first = 0; first < options.devices; first += 100) {
  const numbers = Array.from({ length: Math.min(100, options.devices - first) }, (_, i) => first + i);
  await Promise.all(numbers.map(async (device) => {
    const client = (devices[device] = await connect(device));
    await client.subscribeAsync(`commands/${device}`, { qos: 1 });
    if (isOffline(device)) await client.endAsync();
  }));
}

const answers: Awaited<ReturnType<typeof send>>[] = [];
let next = 0;
await Promise.all(Array.from({ length: 100 }, async () => {
  while (next < options.commands) {
    if (next === options.commands / 2) console.log("halfway");
    answers.push(await send(next++));
  }
}));

await Promise.all(devices.map(async (_, device) => isOffline(device) && (devices[device] = await connect(device))));
const findFalse = () => answers.filter(({ command, device, result }) => !isTrue(command, device, result));
for (let seconds = 0; seconds < 60 && (seconds < 3 || findFalse().length > 0); seconds++) await new Promise((resolve) => setTimeout(resolve, 1000));
const outcomes = Object.entries(Object.groupBy(answers, ({ result }) => result.outcome)).map(([outcome, all]) => [outcome, all.length]);
console.log(JSON.stringify({ outcomes: Object.fromEntries(outcomes), false: findFalse().slice(0, 10) }));
process.exit(0);
