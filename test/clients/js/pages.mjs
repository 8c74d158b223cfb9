// Simulates idle web pages that use MQTT.js with its default settings. Usage: node pages.mjs URL NUMBER. It
// prints "up" when all clients are connected and "lost" whenever one is disconnected, until standard input is
// closed.
import mqtt from 'mqtt'

const [url, number] = process.argv.slice(2)
let up = 0
for (let i = 0; i < Number(number); i++) {
  const page = mqtt.connect(url)
  page.once('connect', () => {
    if (++up === Number(number)) console.log('up')
    page.on('close', () => console.log('lost'))
  })
}
process.stdin.on('end', () => process.exit(0)).resume()
