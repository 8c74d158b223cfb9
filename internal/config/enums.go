package config

// ListenerType is the transport protocol of a listener.
type ListenerType string

// The listener types.
const (
	TypeMQTT  ListenerType = "mqtt"
	TypeMQTTS ListenerType = "mqtts"
	TypeWS    ListenerType = "ws"
	TypeWSS   ListenerType = "wss"
	TypeUnix  ListenerType = "unix"
)

// Secure reports whether the listener type uses TLS.
func (t ListenerType) Secure() bool { return t == TypeMQTTS || t == TypeWSS }

// WebSocket reports whether the listener type uses WebSocket.
func (t ListenerType) WebSocket() bool { return t == TypeWS || t == TypeWSS }

// defaultAddress returns the default listen address for the type, or "" if it has none.
func (t ListenerType) defaultAddress() string {
	switch t {
	case TypeMQTT:
		return ":1883"
	case TypeMQTTS:
		return ":8883"
	case TypeWS:
		return ":8083"
	case TypeWSS:
		return ":8084"
	}
	return ""
}

// ClientAuth specifies whether a TLS listener requests or requires client certificates.
type ClientAuth string

// The values of client_auth.
const (
	ClientAuthNone     ClientAuth = "none"
	ClientAuthOptional ClientAuth = "optional"
	ClientAuthRequire  ClientAuth = "require"
)

// SessionOverflow selects the message to drop when a session's queue is full.
type SessionOverflow string

// The values of queue_overflow.
const (
	DropOldest SessionOverflow = "drop_oldest"
	DropNewest SessionOverflow = "drop_newest"
)

// HistoryOverflow selects which messages are dropped when the message history is full.
type HistoryOverflow string

// The values of when_full.
const (
	OmitHeaviest HistoryOverflow = "omit_heaviest"
	DeleteOldest HistoryOverflow = "delete_oldest"
)

// SharedStrategy selects the member of a shared subscription group that receives a message.
type SharedStrategy string

// The values of shared_strategy.
const (
	RoundRobin    SharedStrategy = "round_robin"
	LeastInflight SharedStrategy = "least_inflight"
	Sticky        SharedStrategy = "sticky"
	HashClient    SharedStrategy = "hash_client"
	HashTopic     SharedStrategy = "hash_topic"
	Random        SharedStrategy = "random"
)

// NetworkBackend selects the network I/O implementation.
type NetworkBackend string

// The values of backend.
const (
	BackendAuto     NetworkBackend = "auto"
	BackendEpoll    NetworkBackend = "epoll"
	BackendPortable NetworkBackend = "portable"
)
