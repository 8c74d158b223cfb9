// A minimal MQTT over WebSocket client for the test client view. Supports MQTT 3.1.1 and 5.0, and QoS 0 to 2.

export type Version = 4 | 5
export type QoS = 0 | 1 | 2

export interface Message {
  topic: string
  payload: Uint8Array
  qos: number
  retain: boolean
  properties: [string, string][]
}

export interface Options {
  url: string
  version: Version
  id: string
  user?: string
  password?: string
}

const enum Type { Connect = 1, Connack, Publish, Puback, Pubrec, Pubrel, Pubcomp, Subscribe, Suback, Unsubscribe, Unsuback, Pingreq, Pingresp, Disconnect }

/** MQTT 5.0 reason code names. Codes below 0x80 are not errors. */
const codes: Record<number, string> = {
  0x00: 'success', 0x04: 'disconnect with will', 0x10: 'no matching subscribers', 0x11: 'no subscription existed', 0x80: 'unspecified error',
  0x81: 'malformed packet', 0x82: 'protocol error', 0x83: 'implementation specific error', 0x84: 'unsupported protocol version',
  0x85: 'client identifier not valid', 0x86: 'bad user name or password', 0x87: 'not authorized', 0x88: 'server unavailable', 0x89: 'server busy',
  0x8a: 'banned', 0x8b: 'server shutting down', 0x8c: 'bad authentication method', 0x8d: 'keep alive timeout', 0x8e: 'session taken over',
  0x8f: 'topic filter invalid', 0x90: 'topic name invalid', 0x91: 'packet identifier in use', 0x93: 'receive maximum exceeded', 0x95: 'packet too large',
  0x96: 'message rate too high', 0x97: 'quota exceeded', 0x98: 'administrative action', 0x99: 'payload format invalid', 0x9a: 'retain not supported',
  0x9b: 'QoS not supported', 0x9e: 'shared subscriptions not supported', 0xa1: 'subscription identifiers not supported', 0xa2: 'wildcard subscriptions not supported',
}

/** MQTT 3.1.1 CONNACK return codes. */
const returnCodes = ['success', 'unacceptable protocol version', 'identifier rejected', 'server unavailable', 'bad user name or password', 'not authorized']

const describeCode = (code: number) => `${codes[code] ?? 'code'} (0x${code.toString(16).padStart(2, '0')})`

/** The name and data type of each MQTT 5.0 property, by identifier. */
const properties: Record<number, [string, 'byte' | 'two' | 'four' | 'varint' | 'text' | 'bytes' | 'pair']> = {
  0x01: ['payload format', 'byte'], 0x02: ['message expiry', 'four'], 0x03: ['content type', 'text'], 0x08: ['response topic', 'text'], 0x09: ['correlation data', 'bytes'],
  0x0b: ['subscription identifier', 'varint'], 0x11: ['session expiry', 'four'], 0x12: ['assigned client identifier', 'text'], 0x13: ['server keep alive', 'two'],
  0x15: ['authentication method', 'text'], 0x16: ['authentication data', 'bytes'], 0x1a: ['response information', 'text'], 0x1c: ['server reference', 'text'],
  0x1f: ['reason', 'text'], 0x21: ['receive maximum', 'two'], 0x22: ['topic alias maximum', 'two'], 0x23: ['topic alias', 'two'], 0x24: ['maximum QoS', 'byte'],
  0x25: ['retain available', 'byte'], 0x26: ['', 'pair'], 0x27: ['maximum packet size', 'four'], 0x28: ['wildcards available', 'byte'], 0x29: ['identifiers available', 'byte'], 0x2a: ['shared available', 'byte'],
}

const utf8 = new TextEncoder()
const decoder = new TextDecoder()

function varint(n: number): number[] {
  const out = []
  do {
    out.push((n & 127) | (n > 127 ? 128 : 0))
    n >>= 7
  } while (n > 0)
  return out
}

const two = (n: number) => [n >> 8, n & 255]
const data = (b: Uint8Array) => [...two(b.length), ...b]
const string = (s: string) => data(utf8.encode(s))

/** Decodes the fields of a packet in order. */
class Reader {
  at = 0
  constructor(readonly b: Uint8Array) {}
  get left() { return this.b.length - this.at }
  byte() { return this.b[this.at++] }
  two() { return this.byte() * 256 + this.byte() }
  four() { return this.two() * 65536 + this.two() }
  varint() {
    for (let n = 0, scale = 1; ; scale *= 128) {
      const b = this.byte()
      n += (b & 127) * scale
      if (b < 128) return n
    }
  }
  read(n: number) { return this.b.slice(this.at, (this.at += n)) }
  bytes() { return this.read(this.two()) }
  text() { return decoder.decode(this.bytes()) }
  properties(): [string, string][] {
    const end = this.varint() + this.at
    const list: [string, string][] = []
    while (this.at < end) {
      const [name, form] = properties[this.byte()]
      if (form === 'pair') list.push([this.text(), this.text()])
      else if (form === 'bytes') list.push([name, [...this.bytes()].map((b) => b.toString(16).padStart(2, '0')).join(' ')])
      else list.push([name, String(this[form]())])
    }
    return list
  }
}

const keepAlive = 30 // seconds

export class Connection {
  private socket: WebSocket
  private rest = new Uint8Array()
  private next = 0
  private waiting = new Map<number, (result: string) => void>() // response callbacks by packet identifier
  private received = new Set<number>() // packet identifiers of delivered QoS 2 messages that await PUBREL
  private timer = 0

  /** Connects. Calls note with status text, message for each message, open on a successful CONNACK, and closed once at the end. */
  constructor(private o: Options, private on: { note: (text: string) => void; message: (m: Message) => void; open: () => void; closed: (why: string) => void }) {
    this.socket = new WebSocket(o.url, 'mqtt')
    this.socket.binaryType = 'arraybuffer'
    this.socket.onopen = () => this.connect()
    this.socket.onmessage = (e) => this.receive(new Uint8Array(e.data as ArrayBuffer))
    this.socket.onclose = () => this.end(`The connection to ${o.url} was closed or could not be established.`)
  }

  private end(why: string) {
    clearInterval(this.timer)
    this.socket.onclose = null
    this.socket.close()
    for (const f of this.waiting.values()) f('connection closed before a response arrived')
    this.waiting.clear()
    this.on.closed(why)
  }

  private send(type: Type, flags: number, body: number[] | Uint8Array) {
    this.socket.send(new Uint8Array([(type << 4) | flags, ...varint(body.length), ...body]))
  }

  private connect() {
    const { version, id, user, password } = this.o
    const flags = 2 | (user ? 128 : 0) | (password ? 64 : 0)
    this.send(Type.Connect, 0, [...string('MQTT'), version, flags, ...two(keepAlive), ...(version === 5 ? [0] : []), ...string(id), ...(user ? string(user) : []), ...(password ? string(password) : [])])
    this.timer = window.setInterval(() => this.send(Type.Pingreq, 0, []), keepAlive * 900)
  }

  /** Buffers received bytes and handles each complete packet. Packets need not align with WebSocket frames. */
  private receive(bytes: Uint8Array) {
    const all = new Uint8Array(this.rest.length + bytes.length)
    all.set(this.rest)
    all.set(bytes, this.rest.length)
    const r = new Reader(all)
    for (let begin = 0; ; begin = r.at) {
      this.rest = all.slice(begin)
      const head = all.slice(begin + 1, begin + 5).findIndex((b) => b < 128)
      if (head < 0) return
      const first = r.byte(), size = r.varint()
      if (r.left < size) return
      this.packet(first >> 4, first & 15, new Reader(r.read(size)))
    }
  }

  private packet(type: Type, flags: number, r: Reader) {
    const five = this.o.version === 5
    switch (type) {
      case Type.Connack: {
        const code = (r.byte(), r.byte())
        if (code) return this.end(`Connection refused: ${five ? describeCode(code) : returnCodes[code]}.`)
        this.on.open()
        return this.on.note(`Connected${five ? list(r.properties()) : ''}.`)
      }
      case Type.Publish: return this.message((flags >> 1) & 3, (flags & 1) === 1, r)
      case Type.Pubrel: {
        const id = r.two()
        this.received.delete(id)
        return this.send(Type.Pubcomp, 0, two(id))
      }
      case Type.Disconnect: return this.end(`The broker closed the connection: ${r.left ? describeCode(r.byte()) : 'no reason given'}.`)
      case Type.Puback: case Type.Pubrec: case Type.Pubcomp: case Type.Suback: case Type.Unsuback: return this.handleAck(type, r)
    }
  }

  private message(qos: number, retain: boolean, r: Reader) {
    const topic = r.text()
    const id = qos ? r.two() : 0
    const props = this.o.version === 5 ? r.properties() : []
    if (!this.received.has(id)) this.on.message({ topic, payload: r.read(r.left), qos, retain, properties: props })
    if (qos === 1) this.send(Type.Puback, 0, two(id))
    if (qos === 2) {
      this.received.add(id)
      this.send(Type.Pubrec, 0, two(id))
    }
  }

  private handleAck(type: Type, r: Reader) {
    const id = r.two()
    const five = this.o.version === 5
    let code = 0, props: [string, string][] = []
    if (type === Type.Suback || type === Type.Unsuback) {
      if (five) props = r.properties()
      if (r.left) code = r.byte()
    } else if (r.left) {
      code = r.byte()
      if (r.left) props = r.properties()
    }
    if (type === Type.Pubrec && code < 0x80) return this.send(Type.Pubrel, 2, two(id))
    this.waiting.get(id)?.((type === Type.Suback && code < 3 ? `granted QoS ${code}` : describeCode(code)) + list(props))
    this.waiting.delete(id)
  }

  /** Sends a packet with a new packet identifier and resolves to a description of the broker's response. */
  private request(type: Type, flags: number, head: number[], body: number[] | Uint8Array): Promise<string> {
    this.next = (this.next % 65535) + 1
    const id = this.next
    return new Promise((answered) => {
      this.waiting.set(id, answered)
      this.send(type, flags, [...head, ...two(id), ...body])
    })
  }

  subscribe(filter: string, qos: QoS): Promise<string> {
    return this.request(Type.Subscribe, 2, [], [...(this.o.version === 5 ? [0] : []), ...string(filter), qos])
  }

  unsubscribe(filter: string): Promise<string> {
    return this.request(Type.Unsubscribe, 2, [], [...(this.o.version === 5 ? [0] : []), ...string(filter)])
  }

  /** Publishes a message and resolves to a description of the result. The user properties are sent only with MQTT 5.0. */
  async publish(topic: string, payload: string, qos: QoS, retain: boolean, user: [string, string][]): Promise<string> {
    const props = user.flatMap(([key, value]) => [0x26, ...string(key), ...string(value)])
    const body = [...(this.o.version === 5 ? [...varint(props.length), ...props] : []), ...utf8.encode(payload)]
    const flags = (qos << 1) | (retain ? 1 : 0)
    if (qos) return this.request(Type.Publish, flags, string(topic), body)
    this.send(Type.Publish, flags, [...string(topic), ...body])
    return 'sent (QoS 0 is not acknowledged)'
  }

  close() {
    if (this.socket.readyState === WebSocket.OPEN) this.send(Type.Disconnect, 0, [])
    this.end('Disconnected by user.')
  }
}

const list = (props: [string, string][]) => props.map(([name, value]) => `, ${name} ${value}`).join('')
