// Runs one MQTT.js client, configured by a JSON argument (see clientJob in scripts_test.go). It prints a line
// for each received message and each acknowledged publish until standard input is closed.
import mqtt from 'mqtt'

const job = JSON.parse(process.argv[2])
const v5 = job.version === 5
const options = {
  clientId: job.id,
  protocolVersion: job.version,
  clean: job.clean,
  keepalive: 30,
  reconnectPeriod: 0,
}
if (v5) {
  options.properties = {}
  if (job.expiry) options.properties.sessionExpiryInterval = job.expiry
  if (job.window) options.properties.receiveMaximum = job.window
}
if (job.will) options.will = { topic: job.will.topic, payload: job.will.payload, qos: job.will.qos, retain: job.will.retain }

// Returns the response to the first delivery of a message, selected by payload prefix: a PUBACK reason code,
// or "hold" to withhold the acknowledgement.
const rule = (payload, packet) => {
  if (packet.properties?.userProperties?.['delivery-count']) return 0
  for (const [prefix, what] of Object.entries(job.rules ?? {})) {
    if (payload.toString('latin1').startsWith(prefix)) return what
  }
  return 0
}
if (v5) {
  options.customHandleAcks = (topic, payload, packet, done) => {
    const code = rule(payload, packet)
    if (code === 'hold') return tell(topic, payload, packet) // done is never called
    if (code) tell(topic, payload, packet) // MQTT.js emits no message event for a nonzero reason code
    done(code)
  }
}

const fail = (err) => { console.error(err); process.exit(1) }
// This only ends an orphaned process. On a busy machine, a test can need a client for minutes.
setTimeout(() => fail('timeout'), 1800000).unref()
const tell = (topic, payload, packet) => console.log('message ' + JSON.stringify({
  topic, payload: payload.toString('hex'), qos: packet.qos, retain: packet.retain ? 1 : 0, user: packet.properties?.userProperties ?? {},
}))

const client = mqtt.connect(job.url, options)
client.on('error', fail)
// MQTT.js sends PUBACK when the callback is called. A real worker calls it after processing the message.
client.handleMessage = (packet, callback) => {
  if (rule(packet.payload, packet) !== 'hold') callback()
}
client.on('message', async (topic, payload, packet) => {
  tell(topic, payload, packet)
  if (!job.answer || payload.toString('latin1').startsWith('probe')) return
  const to = packet.properties?.responseTopic ?? job.answer
  await client.publishAsync(to, 'answer to ' + payload, { qos: 1, properties: { correlationData: packet.properties?.correlationData } })
})
// publishAsync does not return the acknowledgement packet, so capture it here.
let acknowledgement
client.on('packetreceive', (packet) => { if (packet.cmd === 'puback' || packet.cmd === 'pubcomp') acknowledgement = packet })
client.on('connect', async (connack) => {
  try {
    console.log(`connected ${connack.sessionPresent ? 1 : 0}`)
    for (const m of job.publish ?? []) {
      const properties = v5 ? { userProperties: m.user, messageExpiryInterval: m.expiry } : undefined
      await client.publishAsync(m.topic, Buffer.from(m.payload, 'hex'), { qos: m.qos, retain: m.retain, properties })
      if (m.qos) console.log('acked ' + JSON.stringify(acknowledgement.properties?.userProperties ?? {}))
    }
    if (!job.filter) return client.end(false, {}, () => process.exit(0))
    await client.subscribeAsync(job.filter, { qos: job.qos, properties: v5 && job.user ? { userProperties: job.user } : undefined })
    console.log('ready')
  } catch (err) {
    fail(err)
  }
})
process.stdin.resume()
process.stdin.on('end', () => { if (job.filter) client.end(false, {}, () => process.exit(0)) })
