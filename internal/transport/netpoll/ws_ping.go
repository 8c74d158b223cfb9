package netpoll

import "time"

// Proxies close connections on which the server sends nothing for a while (nginx after one minute).
// A client with a one-minute keep alive does not ping early enough to prevent that, so the server
// sends WebSocket pings.
//
// A connection with pings has two deadlines: the alarm that its handler set, and the next ping. The
// timing wheel holds only the earlier of the two, because a second wheel entry in every Conn would
// waste memory on connections without pings. The client's pongs are discarded. They do not reset
// the MQTT keep alive timer, because only an MQTT packet may do that [MQTT-3.1.2-24].

// pingFrame is a ping with an empty payload, which every client can answer.
var pingFrame = frameHeader(nil, opPing, 0)

// pingsEnabled reports whether the server sends WebSocket pings on this connection.
func (c *Conn) pingsEnabled() bool { return c.ext != nil && c.ext.ws != nil && c.ext.ws.ping != 0 }

// beginPings starts sending WebSocket pings at the given interval, if it is positive. The
// connection's current alarm is preserved as the handler's alarm.
func (c *Conn) beginPings(every time.Duration) {
	if ws := c.ext.ws; every > 0 {
		ws.ping = c.loop.wheel.after(every)
		c.loop.wheel.move(c, ws.setAlarm(c.due))
	}
}

// setAlarm records the given tick as the time of the handler's alarm. It returns that tick or the
// tick of the next ping, whichever is earlier.
func (w *wsLayer) setAlarm(tick uint32) uint32 {
	w.alarm = tick
	if tick == 0 || int32(tick-w.ping) > 0 {
		return w.ping
	}
	return tick
}

// ping sends a WebSocket ping if one is due, and reports whether the handler's alarm is due. The
// ping is skipped if the connection has buffered output.
func (l *Loop) ping(c *Conn) (due bool) {
	ws := c.ext.ws
	if l.wheel.isDue(ws.ping) {
		ws.ping = l.wheel.after(l.poller.listener(c).cfg.WebSocket.PingInterval)
		if c.Buffered() == 0 {
			c.sendRaw(&l.turn, pingFrame)
		}
	}
	alarm := ws.alarm
	due = l.wheel.isDue(alarm)
	if due {
		alarm = 0
	}
	l.wheel.move(c, ws.setAlarm(alarm))
	return due
}
