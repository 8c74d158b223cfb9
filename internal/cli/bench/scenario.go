package bench

import (
	"cmp"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// Values of Scenario.Kind.
const (
	KindFlow     = "flow"     // publishers send messages to subscribers
	KindIdle     = "idle"     // clients connect and stay idle
	KindConnect  = "connect"  // clients connect, subscribe and disconnect
	KindRetained = "retained" // store retained messages, replay them to new subscribers
	KindOffline  = "offline"  // queue messages for offline sessions, then reconnect them
	KindChurn    = "churn"    // publish while other clients connect and disconnect
	KindStorm    = "storm"    // publish while many clients reconnect at once
	KindQueue    = "queue"    // publish to and consume from a durable queue
	KindFleet    = "fleet"    // publish while many devices act at once
)

var kinds = []string{KindFlow, KindIdle, KindConnect, KindRetained, KindOffline, KindChurn, KindStorm, KindQueue, KindFleet}

// Scenario describes a workload. Client counts and connection rates are totals across all workers.
type Scenario struct {
	Name  string `yaml:"name" json:"name"`
	About string `yaml:"about" json:"about"`
	Kind  string `yaml:"kind" json:"kind"`
	// Version is the MQTT version: "3.1.1" (the default) or "5".
	Version string `yaml:"version,omitempty" json:"version,omitempty"`
	// Clients is a client count whose meaning depends on the Kind field:
	//   - For "idle", "churn" and "storm", it is the number of clients that neither publish nor
	//     receive messages.
	//   - For "connect", it is the number of concurrent connections. These clients neither publish
	//     nor receive messages.
	//   - For "fleet", it is the number of devices. Publishers and Subscribers then count the
	//     bystanders: other clients whose latency is measured during each event.
	Clients int `yaml:"clients,omitempty" json:"clients,omitempty"`
	// Events is the comma-separated sequence of events in a fleet scenario: "broadcast",
	// "disconnect", "reconnect" and "storm". The events begin after the devices have been idle for
	// Duration. As an exception, a storm at the start of the sequence runs before that idle period.
	Events string `yaml:"events,omitempty" json:"events,omitempty"`
	// StormLimit is the time after which the devices of a storm stop retrying. 0 means 2 minutes.
	StormLimit time.Duration `yaml:"storm_limit,omitempty" json:"storm_limit,omitempty"`
	// Persistent enables persistent sessions for the devices of a fleet scenario, or for all
	// clients of a flow scenario.
	Persistent bool `yaml:"persistent,omitempty" json:"persistent,omitempty"`
	// Subscribed makes each client counted in the Clients field subscribe to its own topic.
	Subscribed  bool `yaml:"subscribed,omitempty" json:"subscribed,omitempty"`
	Publishers  int  `yaml:"publishers,omitempty" json:"publishers,omitempty"`
	Subscribers int  `yaml:"subscribers,omitempty" json:"subscribers,omitempty"`
	// Topics is the number of topics, or 0 for one per publisher. Publisher n uses topic n modulo
	// Topics.
	Topics int `yaml:"topics,omitempty" json:"topics,omitempty"`
	// Subscribe selects the subscriptions. With "own" (the default), subscriber n subscribes to
	// topic n modulo Topics. With "each", every subscriber subscribes to every topic by name. With
	// "all", every subscriber uses a wildcard.
	Subscribe string `yaml:"subscribe,omitempty" json:"subscribe,omitempty"`
	// Members is the size of each shared subscription group or queue consumer group. 0 means no
	// sharing.
	Members int `yaml:"members,omitempty" json:"members,omitempty"`
	// Keys applies to queues only. Each publisher cycles through this many topics under the queue,
	// which spreads its messages over the partitions. Order is then checked per publisher and key.
	// If Keys is 0, each publisher uses one topic, selected by Topics.
	Keys int `yaml:"keys,omitempty" json:"keys,omitempty"`
	// Queue is the name of the queue. If it is empty, each run uses a new queue.
	Queue string `yaml:"queue,omitempty" json:"queue,omitempty"`
	// Payload is the payload size in bytes. It must be at least 16; 0 means 64.
	Payload int  `yaml:"payload,omitempty" json:"payload,omitempty"`
	QoS     byte `yaml:"qos,omitempty" json:"qos,omitempty"`
	// Rate is the number of messages per second per publisher. 0 means as fast as Window allows.
	Rate float64 `yaml:"rate,omitempty" json:"rate,omitempty"`
	// Window is the maximum number of unconfirmed messages per publisher. If both Window and Rate
	// are 0, messages are sent as fast as the socket accepts them.
	Window int `yaml:"window,omitempty" json:"window,omitempty"`
	// Messages is the number of messages per publisher. It is an alternative to Duration.
	Messages int `yaml:"messages,omitempty" json:"messages,omitempty"`
	// ConnectRate is the number of new connections per second. 0 means as fast as possible.
	ConnectRate float64 `yaml:"connect_rate,omitempty" json:"connect_rate,omitempty"`
	// ChurnRate is the number of background connections per second in a churn scenario.
	ChurnRate float64 `yaml:"churn_rate,omitempty" json:"churn_rate,omitempty"`
	// KeepAlive is the MQTT keep-alive interval in seconds. 0 means 60.
	KeepAlive int           `yaml:"keep_alive,omitempty" json:"keep_alive,omitempty"`
	WarmUp    time.Duration `yaml:"warm_up,omitempty" json:"warm_up,omitempty"`
	Duration  time.Duration `yaml:"duration,omitempty" json:"duration,omitempty"`
	// Drain is how long to wait for missing messages after the last activity. 0 means 3 s.
	Drain time.Duration `yaml:"drain,omitempty" json:"drain,omitempty"`
}

// maxKeys limits the memory used by the per-key order check, which needs four bytes for each
// combination of consumer, publisher and key.
const maxKeys = 1_000_000

//go:embed scenarios/*.yaml
var builtin embed.FS

// Scenarios returns the built-in scenarios, sorted by name.
func Scenarios() ([]Scenario, error) {
	files, err := fs.Glob(builtin, "scenarios/*.yaml")
	if err != nil {
		return nil, err
	}
	var all []Scenario
	for _, f := range files {
		b, err := builtin.ReadFile(f)
		if err != nil {
			return nil, err
		}
		s, err := ParseScenarios(path.Base(f), b)
		if err != nil {
			return nil, err
		}
		all = append(all, s...)
	}
	slices.SortFunc(all, func(a, b Scenario) int { return strings.Compare(a.Name, b.Name) })
	return all, nil
}

// FindScenario returns the built-in scenario with the given name. If name ends in .yaml or .yml, it
// reads the scenario from that file instead.
func FindScenario(name string) (Scenario, error) {
	if lower := strings.ToLower(name); strings.HasSuffix(lower, ".yaml") || strings.HasSuffix(lower, ".yml") {
		b, err := textfile.Read(name)
		if err != nil {
			return Scenario{}, err
		}
		s, err := ParseScenarios(name, b)
		if err != nil {
			return Scenario{}, err
		}
		if len(s) != 1 {
			return Scenario{}, fmt.Errorf("%s contains %d scenarios, but must contain exactly one", name, len(s))
		}
		return s[0], nil
	}
	all, err := Scenarios()
	if err != nil {
		return Scenario{}, err
	}
	for _, s := range all {
		if s.Name == name {
			return s, nil
		}
	}
	return Scenario{}, fmt.Errorf("unknown scenario %q; run `millrace bench list` to see the built-in scenarios, or pass a .yaml file", name)
}

// fieldError is a validation error for one scenario field, identified by its YAML name.
type fieldError struct{ field, text string }

func (e *fieldError) Error() string { return e.text }

// Validate returns an error that lists every invalid field of the scenario, or nil if it is valid.
func (s *Scenario) Validate() error {
	var errs []error
	bad := func(when bool, field, format string, args ...any) {
		if when {
			errs = append(errs, &fieldError{field, fmt.Sprintf(format, args...)})
		}
	}
	bad(s.Name == "", "name", `"name" is required`)
	bad(!slices.Contains(kinds, s.Kind), "kind", "kind is %q, but must be one of %s", s.Kind, strings.Join(kinds, ", "))
	bad(!slices.Contains([]string{"", "3.1.1", "5"}, s.Version), "version", "version is %q, but must be 3.1.1 or 5", s.Version)
	bad(!slices.Contains([]string{"", "own", "each", "all"}, s.Subscribe), "subscribe", "subscribe is %q, but must be one of 'own', 'each' or 'all'", s.Subscribe)
	bad(s.QoS > 2, "qos", "qos is %d, but must be 0, 1 or 2", s.QoS)
	bad(s.Payload != 0 && s.Payload < stampSize, "payload", "payload is %d bytes, but must be at least %d to hold the message ID and timestamp", s.Payload, stampSize)
	bad(s.Members > 0 && s.Subscribers%s.Members != 0, "members", `%d subscribers cannot be split into groups of %d; "subscribers" must be a multiple of "members"`, s.Subscribers, s.Members)
	for _, x := range []struct {
		name string
		n    float64
	}{
		{"clients", float64(s.Clients)}, {"publishers", float64(s.Publishers)}, {"subscribers", float64(s.Subscribers)},
		{"topics", float64(s.Topics)}, {"members", float64(s.Members)}, {"keys", float64(s.Keys)}, {"window", float64(s.Window)},
		{"messages", float64(s.Messages)}, {"keep_alive", float64(s.KeepAlive)},
		{"rate", s.Rate}, {"connect_rate", s.ConnectRate}, {"churn_rate", s.ChurnRate},
	} {
		bad(x.n < 0, x.name, `%q must not be negative`, x.name)
	}
	bad(s.Keys > 0 && s.Kind != KindQueue, "keys", `"keys" can only be used with kind "queue"`)
	bad(s.Keys > maxKeys, "keys", `"keys" must be at most %d`, maxKeys)
	bad(s.KeepAlive > 65535, "keep_alive", "keep_alive is %d seconds, but MQTT allows at most 65535", s.KeepAlive)
	bad(s.Events != "" && s.Kind != KindFleet, "events", `"events" can only be used with kind "fleet"`)
	bad(s.StormLimit < 0 || s.StormLimit > 0 && !slices.Contains(s.listEvents(), EventStorm), "storm_limit", `"storm_limit" must be positive, and can only be used if "events" includes "storm"`)
	bad(s.Persistent && s.Kind != KindFleet && s.Kind != KindFlow, "persistent", `"persistent" can only be used with kind "fleet" or "flow"`)
	switch s.Kind {
	case KindFleet:
		bad(s.Clients == 0 || s.Publishers == 0 || s.Subscribers == 0 || s.Rate == 0, "kind", `kind "fleet" requires "clients", "publishers", "subscribers" and "rate" to be set`)
		bad(s.QoS == 0, "qos", `kind "fleet" requires "qos" to be 1 or 2, because the scenario checks that every will message arrives`)
		bad(s.Messages > 0, "messages", `"messages" cannot be used with kind "fleet", because the publishers keep publishing until each event ends`)
		event := s.findInvalidEvent()
		bad(event != "", "events", `event %q is unknown or out of order; the first event must be "storm", "broadcast" or "disconnect". After "disconnect", use "reconnect" or "storm". After any other event, use "broadcast" or "disconnect"`, event)
	case KindIdle, KindConnect:
		bad(s.Clients == 0, "kind", `kind %q requires "clients" to be set`, s.Kind)
	case KindChurn, KindStorm:
		bad(s.Clients == 0 || s.Publishers == 0 || s.Subscribers == 0, "kind", `kind %q requires "clients", "publishers" and "subscribers" to be set`, s.Kind)
	case KindFlow:
		bad(s.Publishers == 0, "kind", `kind "flow" requires "publishers" to be set`)
	case KindRetained, KindOffline:
		bad(s.Publishers == 0 || s.Subscribers == 0 || s.Messages == 0, "kind", `kind %q requires "publishers", "subscribers" and "messages" to be set`, s.Kind)
		bad(s.Kind == KindOffline && s.QoS == 0, "qos", `kind "offline" requires "qos" to be 1 or 2, because QoS 0 messages are not queued for offline clients`)
		bad(s.Kind == KindRetained && s.Messages > 99_999_999, "messages", `"messages" must be at most 99999999 for kind "retained", because each topic ends in an 8-digit message number`)
	case KindQueue:
		bad(s.Publishers == 0, "kind", `kind "queue" requires "publishers" to be set`)
	}
	bad(s.Messages == 0 && s.Duration <= 0 && s.Kind != KindIdle, "duration", `either "messages" or "duration" must be set`)
	return errors.Join(errs...)
}

// payload returns the payload size in bytes, applying the default.
func (s *Scenario) payload() int {
	return cmp.Or(s.Payload, 64)
}

// topics returns the number of topics, applying the default.
func (s *Scenario) topics() int {
	if s.Topics == 0 {
		return max(1, s.Publishers)
	}
	return s.Topics
}

// Sockets returns the maximum number of connections that are open at the same time.
func (s *Scenario) Sockets() int {
	n := s.Clients + s.Publishers + s.Subscribers
	if s.Kind == KindFleet {
		n++ // the back end
	}
	return n
}
