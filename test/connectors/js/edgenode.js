// A Sparkplug B edge node with one device. Each birth rotates the aliases and changes the
// compression. Data messages have only aliases. The hundreds of a value identify its metric, and the
// rest is the number of the birth.
//
// The node prints "born N" after each birth, and publishes data for each line of standard input.
const { newClient } = require('sparkplug-client')
const readline = require('readline')

const client = newClient({
  serverUrl: process.argv[2], username: '', password: '', clientId: 'press', groupId: 'plant', edgeNode: 'press',
  mqttOptions: { resubscribe: false }, // otherwise a repeated subscription completes without a SUBACK
})
const compressions = [{}, { compress: true }, { compress: true, algorithm: 'GZIP' }, { compress: true, algorithm: 'DEFLATE' }]
let births = 0

function payload(names, firstAlias, isBirth) {
  const metrics = names.map((name, i) => ({
    ...(isBirth && { name }), alias: firstAlias + (i + births) % names.length, type: 'Int32', value: -(100 * (firstAlias + i) + births),
  }))
  return { timestamp: Date.now(), metrics }
}
const node = isBirth => payload(['temperature', 'pressure', 'speed'], 1, isBirth)
const device = isBirth => payload(['level', 'flow'], 4, isBirth)
const options = () => compressions[births % compressions.length]

function publishData() {
  client.publishNodeData(node(false), options())
  client.publishDeviceData('tank', device(false), options())
}

function publishBirth() {
  births++
  client.publishNodeBirth(node(true), options())
  client.publishDeviceBirth('tank', device(true), options())
  // The SUBACK shows that the broker has read the births and the subscriptions for commands.
  client.subscribeTopic('ready', { qos: 0 }, () => console.log('born', births))
}

client.on('birth', publishBirth)
client.on('ncmd', ({ metrics }) => {
  if (metrics[0].name !== 'Node Control/Rebirth') return
  publishData() // arrives with the new birth, usually in the same millisecond
  publishBirth()
})
readline.createInterface({ input: process.stdin }).on('line', publishData).on('close', () => process.exit())
