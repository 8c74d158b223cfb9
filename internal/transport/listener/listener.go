// Package listener opens the configured client listeners. It sets up each listener's protocol,
// loads and reloads TLS certificates, and enforces the limits on connection count and accept rate.
package listener

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// Type is the protocol of a listener.
type Type string

// Listener types. Each supports both MQTT 3.1.1 and 5.0.
const (
	MQTT  Type = "mqtt"  // MQTT over TCP
	MQTTS Type = "mqtts" // MQTT over TLS
	WS    Type = "ws"    // MQTT over WebSocket
	WSS   Type = "wss"   // MQTT over WebSocket over TLS
	Unix  Type = "unix"  // MQTT over a unix socket
)

// Options describes one listener.
type Options struct {
	// Name is the unique name of the listener in logs, metrics and ACL rules. It defaults to Type.
	Name string
	Type Type
	// Address is host:port, or the path of a Unix socket. An empty host means all IPv4 and IPv6
	// addresses.
	Address string
	// Path is the HTTP path of a WebSocket listener; empty means /mqtt.
	Path string
	// Origins lists the browser origins that may connect over WebSocket, such as
	// https://app.example.org. If it is empty, any origin is allowed.
	Origins []string
	// Proxies lists the networks of trusted proxies, whose X-Forwarded-For header is used as the
	// client address. It applies only to WebSocket listeners.
	Proxies []netip.Prefix
	// PingInterval is the interval between WebSocket pings to clients; 0 disables them.
	PingInterval time.Duration
	// TLS is required for mqtts and wss, and must be nil for other types.
	TLS *TLS
	// ProxyProtocol requires every connection to start with a PROXY protocol header.
	ProxyProtocol bool
	// MaxConnections limits the open connections of this listener; 0 means that only
	// Limits.MaxConnections applies.
	MaxConnections int
	// ConnectTimeout, if not 0, overrides Limits.ConnectTimeout for this listener.
	ConnectTimeout time.Duration
	// UnixMode is the file mode of a Unix socket; 0 means 0660.
	UnixMode fs.FileMode
}

// Limits holds the limits that apply across all listeners.
type Limits struct {
	// MaxConnections limits the total number of open connections; 0 means no limit. Excess
	// connections are closed immediately.
	MaxConnections int
	// AcceptRate is the maximum number of connections accepted per second; 0 means no limit. Excess
	// connections wait in the kernel's listen backlog, and the kernel refuses them when that is
	// full.
	AcceptRate float64
	// ConnectTimeout bounds the time from accept to a complete CONNECT, handshakes included; 0
	// means 10 s.
	ConnectTimeout time.Duration
	// AcceptBurst is the number of connections that can be accepted at once after an idle period; 0
	// means AcceptRate.
	AcceptBurst int
}

// AcceptFunc returns the handler for a new connection, or nil to close it. It is called on the
// connection's event loop when the connection is ready for MQTT.
type AcceptFunc func(c *netpoll.Conn, l *Listener) netpoll.Handler

// Listener is an open client listener.
type Listener struct {
	options Options
	net     *netpoll.Listener
	secure  *Certificates // nil without TLS
}

// Name returns the listener's configured name.
func (l *Listener) Name() string { return l.options.Name }

// Addr returns the listener's network address.
func (l *Listener) Addr() net.Addr { return l.net.Addr() }

// Connections returns the number of open connections accepted by this listener.
func (l *Listener) Connections() int { return l.net.Connections() }

// Refused returns the number of connections refused before MQTT started, by cause.
func (l *Listener) Refused() netpoll.RefusalCounts { return l.net.Refused() }

// CertificateExpiry returns when the listener's current TLS certificate expires, or the zero time
// if it has none.
func (l *Listener) CertificateExpiry() (t time.Time) {
	if l.secure != nil {
		if leaf := l.secure.current.Load().Certificates[0].Leaf; leaf != nil {
			t = leaf.NotAfter
		}
	}
	return t
}

// Path returns the configured HTTP path of a WebSocket listener, or "" for other types.
func (l *Listener) Path() string { return l.options.Path }

// Type returns the listener's protocol.
func (l *Listener) Type() Type { return l.options.Type }

// Set holds all client listeners of a node.
type Set struct {
	all       []*Listener
	admission *connectionAdmission
}

// Open opens all listeners. If one fails, it closes the rest and returns an error that names the
// failed listener.
func Open(p *netpoll.Poller, options []Options, limits Limits, accept AcceptFunc, log *slog.Logger) (*Set, error) {
	log = cmp.Or(log, slog.Default())
	s := &Set{admission: newConnectionAdmission(limits)}
	names := make(map[string]bool)
	for _, o := range options {
		o.Name = cmp.Or(o.Name, string(o.Type))
		l, err := open(p, o, s.admission, accept)
		if err == nil && names[o.Name] {
			l.net.Close()
			err = errors.New("another listener has the same name; listener names must be unique")
		}
		if err != nil {
			s.Close()
			return nil, fmt.Errorf("listener %s: %w", o.Name, err)
		}
		names[o.Name] = true
		s.all = append(s.all, l)
		log.Info("listening", "listener", o.Name, "type", string(o.Type), "address", l.Addr().String())
	}
	return s, nil
}

// Check validates the options. It reads the certificate files but does not bind the address.
func (o Options) Check() error {
	secure := o.Type == MQTTS || o.Type == WSS
	web := o.Type == WS || o.Type == WSS
	switch {
	case o.Type != MQTT && o.Type != Unix && !secure && !web:
		return fmt.Errorf("unknown listener type %q; use mqtt, mqtts, ws, wss or unix", o.Type)
	case o.Address == "":
		return errors.New("address is required")
	case secure && o.TLS == nil:
		return fmt.Errorf("listener type %s requires a TLS certificate", o.Type)
	case !secure && o.TLS != nil:
		return fmt.Errorf("listener type %s does not use TLS; remove the TLS settings or use mqtts or wss", o.Type)
	case !web && (o.Path != "" || len(o.Origins) > 0):
		return fmt.Errorf("listener type %s does not support the 'path' and 'allowed_origins' settings, which apply only to ws and wss listeners", o.Type)
	case o.Path != "" && o.Path[0] != '/':
		return fmt.Errorf("path %q must start with /", o.Path)
	case o.MaxConnections < 0:
		return errors.New("connection limit must not be negative")
	}
	if secure {
		_, _, err := o.TLS.load()
		return err
	}
	return nil
}

func open(p *netpoll.Poller, o Options, door *connectionAdmission, accept AcceptFunc) (*Listener, error) {
	if err := o.Check(); err != nil {
		return nil, err
	}
	l := &Listener{options: o}
	cfg := netpoll.ListenConfig{
		Name:           o.Name,
		Network:        "tcp",
		Address:        o.Address,
		UnixMode:       o.UnixMode,
		ProxyProtocol:  o.ProxyProtocol,
		ConnectTimeout: cmp.Or(o.ConnectTimeout, door.limits.Load().ConnectTimeout),
		MaxConnections: o.MaxConnections,
		Pace:           door.pace,
		Admit:          door.admit,
		Release:        door.release,
		Open:           func(c *netpoll.Conn) netpoll.Handler { return accept(c, l) },
	}
	if o.Type == Unix {
		cfg.Network = "unix"
	} else if strings.HasPrefix(o.Address, "0.0.0.0:") {
		cfg.Network = "tcp4" // with "tcp", package net would also accept IPv6 connections
	}
	if o.Type == WS || o.Type == WSS {
		cfg.WebSocket = &netpoll.WebSocketOptions{Path: o.Path, Origins: o.Origins, Proxies: o.Proxies, PingInterval: o.PingInterval}
	}
	if o.TLS != nil {
		secure, err := NewCertificates(*o.TLS)
		if err != nil {
			return nil, err
		}
		l.secure, cfg.TLS, cfg.MaxRecord = secure, secure.Config(), o.TLS.MaxRecord
	}
	opened := make(chan struct{}) // holds back connections that arrive before l.net is set
	inner := cfg.Open
	cfg.Open = func(c *netpoll.Conn) netpoll.Handler {
		<-opened
		return inner(c)
	}
	defer close(opened)
	var err error
	l.net, err = p.Listen(cfg)
	return l, err
}

// Trusts reports whether the named listener still trusts the CA of at least one of a client's
// verified certificate chains. It returns true for a name that is not a TLS listener's.
func (s *Set) Trusts(name string, chains [][]*x509.Certificate) bool {
	i := slices.IndexFunc(s.all, func(l *Listener) bool { return l.Name() == name && l.secure != nil })
	return i < 0 || slices.ContainsFunc(chains, s.all[i].secure.trusts)
}

// Listeners returns the listeners in the order of the options.
func (s *Set) Listeners() []*Listener { return s.all }

// SetLimits changes the limits that apply across all listeners. It affects only connections
// accepted afterwards.
func (s *Set) SetLimits(limits Limits) {
	s.admission.set(limits)
	for _, l := range s.all {
		l.net.SetConnectTimeout(cmp.Or(l.options.ConnectTimeout, limits.ConnectTimeout))
	}
}

// Reload rereads all certificates and keys, and returns the names of the listeners that were
// updated. A listener whose files are unreadable or invalid keeps its previous certificate and is
// named in the error. Existing connections are not affected.
func (s *Set) Reload() (names []string, err error) {
	var errs []error
	for _, l := range s.all {
		if l.secure == nil {
			continue
		}
		if err := l.secure.Reload(); err != nil {
			errs = append(errs, fmt.Errorf("listener %s: failed to reload TLS files, still using the previous certificate: %w", l.Name(), err))
			continue
		}
		names = append(names, l.Name())
	}
	return names, errors.Join(errs...)
}

// Close stops accepting connections. Existing connections stay open until their handlers close
// them.
func (s *Set) Close() {
	for _, l := range s.all {
		l.net.Close()
	}
}

// CountConnections returns the number of open connections of all listeners.
func (s *Set) CountConnections() (n int) {
	for _, l := range s.Listeners() {
		n += l.Connections()
	}
	return n
}
