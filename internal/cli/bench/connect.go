package bench

import (
	"math"
	"net/netip"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/mqtt"
)

// open starts connecting c. The connect latency is measured from the given scheduled time.
func (e *eventLoop) open(c *client, due int64) {
	c.since, c.flags = due, 0
	var local netip.Addr
	if len(e.locals) > 0 {
		local = e.locals[(int(e.number(c))+e.plan.Worker)%len(e.locals)]
	}
	fd, no := dial(local, e.remotes[(e.groups[c.group].First+int(c.index))%len(e.remotes)])
	c.fd, c.state = fd, stateDialling
	switch no {
	case 0:
		if no := e.poll.add(fd, e.number(c), readable); no != 0 {
			e.fail(c, "epoll: "+no.Error())
			return
		}
		e.pending = append(e.pending, e.number(c))
		e.startHandshake(c)
	case inProgress:
		e.poll.add(fd, e.number(c), writable)
		e.pending = append(e.pending, e.number(c))
	default:
		e.errors["connect: "+no.Error()]++
		e.counters.Failed++
		c.state = stateClosed
		e.driver.changed(c, false)
	}
}

// startHandshake starts the TLS, WebSocket or MQTT handshake once the TCP connection is
// established.
func (e *eventLoop) startHandshake(c *client) {
	switch e.plan.Target.Transport {
	case "tls", "wss":
		c.state = stateSecuring
		e.dialer.secure(e, c)
	case "ws":
		e.upgrade(c)
	default:
		e.sendConnect(c)
	}
}

func (e *eventLoop) sendConnect(c *client) {
	c.state = stateConnecting
	e.out = e.appendConnect(e.out[:0], c)
	e.write(c, e.out)
}

// clientID returns the client identifier of c, which stays the same across reconnects.
func (e *eventLoop) clientID(c *client) string {
	g := &e.groups[c.group]
	return "bench-" + e.plan.Run + "-" + g.Name + "-" + strconv.Itoa(g.First+int(c.index))
}

// handleConnack validates a CONNACK and then sends the client's SUBSCRIBE, if it has one.
func (e *eventLoop) handleConnack(c *client, first byte, body []byte) {
	p := &e.packet.connack
	if err := p.Decode(e.plan.Target.Version, first&15, body); err != nil || c.state != stateConnecting {
		e.fail(c, "protocol: malformed or unexpected CONNACK")
		return
	}
	if p.Code != mqtt.Success {
		e.fail(c, "CONNACK: "+p.Code.String())
		return
	}
	if g := &e.groups[c.group]; g.pubs != nil && p.Properties.Has.Contains(mqtt.PropReceiveMaximum) {
		g.pubs[c.index].maximum = uint32(p.Properties.ReceiveMaximum)
	}
	e.out = e.appendSubscribe(e.out[:0], c)
	if len(e.out) == 0 {
		e.markUp(c)
		return
	}
	c.state = stateSubscribing
	e.write(c, e.out)
}

// handleSuback validates a SUBACK and moves the client to stateUp.
func (e *eventLoop) handleSuback(c *client, first byte, body []byte) {
	p := &e.packet.suback
	if err := p.Decode(e.plan.Target.Version, first&15, body); err != nil || c.state != stateSubscribing {
		e.fail(c, "protocol: malformed or unexpected SUBACK")
		return
	}
	for _, code := range p.Codes {
		if code.IsError() {
			e.fail(c, "SUBACK: "+code.String())
			return
		}
		if code != mqtt.ReasonCode(e.groups[c.group].QoS) {
			e.errors["SUBACK: granted QoS differs from the requested QoS: "+code.String()]++
		}
	}
	e.markUp(c)
}

func (e *eventLoop) markUp(c *client) {
	c.state = stateUp
	e.lastActivity = e.now
	e.up++
	e.counters.Opened++
	e.timed.Connect.record(e.now - c.since)
	if e.driver != nil {
		e.driver.changed(c, true)
	}
}

// expirePending fails connection attempts that have exceeded the target's timeout, and removes
// finished attempts from the pending list.
func (e *eventLoop) expirePending(now int64) {
	keep := e.pending[:0]
	for _, i := range e.pending {
		c := &e.clients[i]
		switch {
		case c.fd < 0 || c.state == stateUp:
		case now-c.since > int64(e.plan.Target.Timeout) && (c.state != stateSecuring || e.dialer.inline[i] != nil):
			e.fail(c, "connect: timed out after "+e.plan.Target.Timeout.String())
		default:
			keep = append(keep, i)
		}
	}
	e.pending = keep
}

// appendConnect appends the CONNECT packet for c to dst.
func (e *eventLoop) appendConnect(dst []byte, c *client) []byte {
	t, g := &e.plan.Target, &e.groups[c.group]
	p, n := &e.packet.connect, g.First+int(c.index)
	p.CleanStart, p.KeepAlive = g.Clean || e.stage.Purge, t.KeepAlive
	p.ClientID = []byte(e.clientID(c))
	p.HasUsername, p.Username = t.Username != "", []byte(strings.ReplaceAll(t.Username, "{n}", strconv.Itoa(n)))
	p.HasPassword, p.Password = t.Password != "", []byte(t.Password)
	p.HasWill = g.Role == roleDevice && !e.stage.Purge
	if p.HasWill {
		p.Will = mqtt.Will{Topic: []byte(formatStatusTopic(g.Base, n)), Payload: makeFleetPayload(g, n, 0), QoS: g.QoS, Retain: true}
	}
	p.Properties.Has = 0
	if g.Expiry > 0 && !e.stage.Purge {
		p.Properties.SessionExpiry = g.Expiry
		p.Properties.Has = p.Properties.Has.With(mqtt.PropSessionExpiry)
	}
	// Set Receive Maximum explicitly, even though 65535 is the protocol default. Millrace keeps
	// only a few queue messages in flight for a client that omits the property.
	p.Properties.ReceiveMaximum = math.MaxUint16
	p.Properties.Has = p.Properties.Has.With(mqtt.PropReceiveMaximum)
	return p.Append(dst, t.Version)
}

// appendSubscribe appends the SUBSCRIBE packet for c to dst. It appends nothing if c has no
// subscriptions.
func (e *eventLoop) appendSubscribe(dst []byte, c *client) []byte {
	g, p := &e.groups[c.group], &e.packet.subscribe
	p.PacketID, p.Subscriptions = 1, p.Subscriptions[:0]
	if e.stage.Purge {
		return dst
	}
	for _, f := range e.filters(g, int(c.index)) {
		p.Subscriptions = append(p.Subscriptions, mqtt.Subscription{Filter: []byte(f), QoS: g.QoS})
	}
	if len(p.Subscriptions) == 0 {
		return dst
	}
	return p.Append(dst, e.plan.Target.Version)
}

// filters returns the topic filters that client n of group g subscribes to.
func (e *eventLoop) filters(g *clientGroupState, n int) []string {
	n += g.First
	share, owner := "", n
	if g.Members > 0 {
		owner = n / g.Members
		share = "$share/" + g.SharePrefix + strconv.Itoa(owner) + "/"
	}
	switch {
	case g.Role == roleDevice:
		return []string{g.Base + "/" + strconv.Itoa(n) + "/cmd/#", formatBroadcastTopic(g.Base)}
	case g.Role == roleBackEnd:
		return []string{g.Base + "/+/status"}
	case g.Filter != "":
		return []string{share + g.Filter}
	case g.Subscribe == "own":
		return []string{share + e.topic(g.Base, owner)}
	case g.Subscribe == "all":
		return []string{share + g.Base + "/#"}
	case g.Subscribe == "self":
		return []string{g.Base + "/" + strconv.Itoa(n)}
	case g.Subscribe == "each":
		var all []string
		for t := range e.plan.Topics {
			all = append(all, share+e.topic(g.Base, t))
		}
		return all
	}
	return nil
}

// topic returns the name of topic number n under base. n is taken modulo the number of topics in
// the plan.
func (e *eventLoop) topic(base string, n int) string {
	return base + "/" + strconv.Itoa(n%max(1, e.plan.Topics))
}
