package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// Options configures the connection and the CONNECT packet.
type Options struct {
	// URL is the broker's address: mqtt://, mqtts://, ws:// or wss:// followed by
	// HOST[:PORT][/PATH], or unix:///path/to/socket. The default scheme is mqtt://. Credentials in
	// the URL are used unless Username is set.
	URL string

	// Dial opens the network connection; nil means DialSystem.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	TLS    *tls.Config // for mqtts and wss; nil trusts the system's CAs
	Header http.Header // sent with the WebSocket handshake

	Version    mqtt.Version // 0 means MQTT 5.0
	ClientID   string       // if empty, the broker assigns one (3.1.1 then requires CleanStart)
	CleanStart bool         // Clean Session in MQTT 3.1.1
	Username   string       // not sent if empty
	Password   []byte       // not sent if nil
	// Bridge asks an MQTT 3.1.1 broker to treat the client as a bridge; see mqtt.Connect.Bridge.
	Bridge     bool
	Will       *mqtt.Will
	Properties mqtt.Properties // CONNECT properties; MQTT 5.0 only

	// KeepAlive is the idle time after which a ping is sent, in whole seconds; 0 disables pings.
	// The broker's Server Keep Alive overrides it.
	KeepAlive time.Duration

	// Timeout limits connecting (including the CONNACK) and each write; 0 means 30 seconds.
	Timeout time.Duration

	// NoWriteTimeout lets a write block until the broker reads it or the connection is closed.
	NoWriteTimeout bool

	// NoPingTimeout keeps the connection open if a ping is not answered. Without it, a full receive
	// buffer can cause a ping timeout, because the client then cannot read the PINGRESP. Set it
	// only for in-process connections, which cannot fail silently.
	NoPingTimeout bool

	// Buffer is the number of received messages that are queued for Receive before the client stops
	// reading; 0 means 1024. A caller that publishes and receives in one goroutine must not let
	// this queue fill up.
	Buffer int

	// ManualAck requires the caller to acknowledge messages with Ack. By default, Receive
	// acknowledges each message that it returns.
	ManualAck bool

	// Session carries the client's session state across connections. If nil, a new one is created.
	Session *Session

	// Trace is called with every packet sent and received, fixed header included; it must not keep
	// the bytes. Calls for sent and for received packets may overlap.
	Trace func(sent bool, packet []byte)
}

func (o *Options) setDefaults() {
	o.Version = cmp.Or(o.Version, mqtt.V5)
	o.Timeout = cmp.Or(o.Timeout, 30*time.Second)
	o.Buffer = cmp.Or(o.Buffer, 1024)
	if o.Session == nil {
		o.Session = NewSession()
	}
}

// Session is the session state that a receiver keeps across connections: the packet identifiers of
// QoS 2 messages for which it has sent PUBREC but not yet received PUBREL. It prevents a
// retransmitted message from being delivered twice (MQTT section 4.3.3). Use a Session with only
// one connection at a time.
type Session struct {
	// mu guards received, which is accessed by Ack and by the reader goroutine.
	mu       sync.Mutex
	received map[uint16]bool
}

// NewSession returns an empty Session.
func NewSession() *Session { return &Session{received: map[uint16]bool{}} }

func (s *Session) add(id uint16) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.received[id] = true
}

func (s *Session) remove(id uint16) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.received, id)
}

func (s *Session) contains(id uint16) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.received[id]
}

func (s *Session) reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.received)
}
