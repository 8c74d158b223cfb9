package bench

import (
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// Plan describes the clients and stages of one worker. The coordinator sends it to the worker as
// JSON.
type Plan struct {
	// Epoch is the monotonic clock reading that all times in the run are relative to.
	Epoch  int64  `json:"epoch"`
	Run    string `json:"run"` // run ID; keeps topics and client IDs of different runs apart
	Worker int    `json:"worker"`
	Target Target `json:"target"`
	// Publishers and Topics are totals across all workers.
	Publishers int `json:"publishers"`
	Topics     int `json:"topics"`
	// Devices is the number of devices across all workers of a fleet scenario.
	Devices int `json:"devices,omitempty"`
	// PIDs are the broker's process IDs. Only the first worker monitors them.
	PIDs   []int         `json:"pids,omitempty"`
	Groups []ClientGroup `json:"groups"`
	Stages []Stage       `json:"stages"`
}

// Target describes the broker under test and how to connect to it.
type Target struct {
	// Addresses are the resolved ip:port addresses. Clients are assigned to them round-robin.
	Addresses []string `json:"addresses"`
	Transport string   `json:"transport"` // tcp, tls, ws or wss
	// Host is the unresolved host:port, used for the TLS server name and the HTTP Host header.
	Host       string       `json:"host"`
	OtherHosts []string     `json:"others,omitempty"` // host:port of further cluster nodes
	Path       string       `json:"path,omitempty"`
	Insecure   bool         `json:"insecure,omitempty"`
	CA         string       `json:"ca,omitempty"` // CA, Cert and Key are file paths
	Cert       string       `json:"cert,omitempty"`
	Key        string       `json:"key,omitempty"`
	Version    mqtt.Version `json:"version"`
	Username   string       `json:"username,omitempty"` // {n} stands for the client number
	Password   string       `json:"password,omitempty"`
	KeepAlive  uint16       `json:"keep_alive"`
	Locals     []string     `json:"locals,omitempty"` // source addresses, used round-robin
	MaxPending int          `json:"max_pending"`      // maximum concurrent connection attempts
	// Timeout limits one connection attempt, from TCP connect to SUBACK.
	Timeout time.Duration `json:"timeout"`
}

// ClientGroup is a set of identically configured clients in one worker.
type ClientGroup struct {
	Name   string `json:"name"`
	First  int    `json:"first"` // run-wide number of the group's first client
	Count  int    `json:"count"`
	Clean  bool   `json:"clean"`
	Expiry uint32 `json:"expiry,omitempty"`
	QoS    byte   `json:"qos"`
	// Role is roleDevice or roleBackEnd in a fleet scenario, and otherwise empty.
	Role string `json:"role,omitempty"`
	// Publisher makes each client publish. Client n uses topic n modulo Plan.Topics.
	Publisher bool `json:"publisher,omitempty"`
	// PerMessage publishes each message to its own subtopic of the publisher's topic.
	PerMessage bool `json:"per_message,omitempty"`
	// Keys is the number of topics under Base that each publisher cycles through. Each of these
	// topics is one key; see keyOf. Consumers need the number to check the order of the messages
	// per key. 0 means one topic per publisher.
	Keys    int    `json:"keys,omitempty"`
	Retain  bool   `json:"retain,omitempty"`
	Payload int    `json:"payload,omitempty"`
	Base    string `json:"base,omitempty"` // topic prefix
	// Subscribe selects each client's subscriptions:
	//   - "": none
	//   - "own": one of the publishers' topics
	//   - "each": every topic, by name
	//   - "all": every topic, through a wildcard
	//   - "self": a private topic that has no publisher
	Subscribe string `json:"subscribe,omitempty"`
	// Members is the size of each shared subscription group, or 0 if subscriptions are not shared.
	// Client n is in group n / Members.
	Members     int    `json:"members,omitempty"`
	SharePrefix string `json:"share,omitempty"` // prefix of shared subscription group names
	// Unordered disables the order check. Each message must still arrive exactly once.
	Unordered bool `json:"unordered,omitempty"`
	// Ignore disables the delivery check, for clients that only add connection load.
	Ignore bool `json:"ignore,omitempty"`
	// Filter, if set, overrides the topic filter selected by Subscribe.
	Filter string `json:"filter,omitempty"`
}

// Operations of a stage.
const (
	opOpen  = "open"  // connect and subscribe the clients of Stage.Groups
	opClose = "close" // disconnect the clients of Stage.Groups
	opFlow  = "flow"  // publish
	opHold  = "hold"  // stay connected, with pings
	opCycle = "cycle" // repeatedly connect, subscribe and disconnect

	opEvent      = "event"       // take part in Stage.Event
	opClearWills = "clear-wills" // delete the retained wills of a fleet
)

// Stage is one step of a plan. All workers run it at the same time.
type Stage struct {
	Name   string `json:"name"`
	Op     string `json:"op"`
	Groups []int  `json:"groups,omitempty"` // indexes into Plan.Groups
	// Event is the fleet event that takes place in the stage, if any.
	Event string `json:"event,omitempty"`
	// Cleanup marks a stage that only removes the run's state from the broker.
	Cleanup bool `json:"cleanup,omitempty"`
	// Unit is the unit of throughput: deliveries, acks, connections, wills or pings.
	Unit string `json:"unit,omitempty"`
	// Measured includes the stage in the result.
	Measured bool `json:"measured,omitempty"`
	// Rate is the number of connections that this worker opens per second. It applies to opOpen and
	// opCycle stages, and to the BackgroundGroups of an opFlow stage. 0 means as fast as possible.
	Rate float64 `json:"rate,omitempty"`
	// Messages is the number of messages per publisher. 0 means publish until Duration has elapsed.
	Messages uint32 `json:"messages,omitempty"`
	// Interval is the time between a publisher's messages. 0 means as fast as Window allows.
	Interval time.Duration `json:"interval,omitempty"`
	// Window is the maximum number of unconfirmed messages per publisher. A message is unconfirmed
	// until the broker has acknowledged it and all of this worker's subscribers have received it. 0
	// means only the protocol limit applies.
	Window   uint32        `json:"window,omitempty"`
	WarmUp   time.Duration `json:"warm_up,omitempty"`
	Duration time.Duration `json:"duration,omitempty"`
	// Drain is how long to wait for missing messages after the last activity.
	Drain time.Duration `json:"drain,omitempty"`
	// Deliver makes the stage wait until the subscribers have received all messages published in
	// this and earlier stages.
	Deliver bool `json:"deliver,omitempty"`
	// Purge connects with a clean session and no subscriptions, which removes the clients' session
	// state from the broker.
	Purge bool `json:"purge,omitempty"`
	// StayConnected keeps the clients of BackgroundGroups connected. Otherwise each one disconnects
	// as soon as it has subscribed.
	StayConnected bool `json:"stay,omitempty"`
	Abrupt        bool `json:"abrupt,omitempty"` // opClose only: reset without sending DISCONNECT
	// Clear makes an opFlow stage send empty payloads, which delete retained messages.
	Clear bool `json:"clear,omitempty"`
	// BackgroundGroups lists the client groups that connect and disconnect while an opFlow stage
	// publishes.
	BackgroundGroups []int `json:"beside,omitempty"`
}
