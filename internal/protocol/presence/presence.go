// Package presence defines the topics and the payload of the retained status that the broker keeps
// for each client. See docs/design/presence.md. All functions are pure.
package presence

import (
	"bytes"
	"encoding/json"
	"net/url"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// Prefix begins the topic of a status. In a tenant, it begins the local form of the topic.
const Prefix = message.PresencePrefix

// Filters together match the global topics of all statuses.
var Filters = [...]string{Prefix + "+", tenant.SysPrefix + "+/" + Prefix + "+"}

// AppendTopic appends the global topic of a client's status to dst. clientID is the global ID. The
// result can exceed topic.MaxLength.
func AppendTopic(dst []byte, clientID string) []byte {
	t, id := tenant.Split(clientID)
	return message.AppendTopicLevel(t.AppendTopic(dst, []byte(Prefix)), id)
}

// ClientID reverses AppendTopic.
func ClientID(name []byte) string {
	var t tenant.ID
	if rest, ok := bytes.CutPrefix(name, []byte(tenant.SysPrefix)); ok {
		id, _, _ := bytes.Cut(rest, []byte("/"))
		t = tenant.ID(id)
	}
	id, _ := url.PathUnescape(string(name[bytes.LastIndexByte(name, '/')+1:])) // cannot fail
	return t.Qualify(id)
}

// IsTopic reports whether a global topic name is that of a status.
func IsTopic(name []byte) bool { return len(name) > 0 && name[0] == '$' && hasPrefix(name) }

// IsFilter reports whether a global topic filter can match the topic of a status.
func IsFilter(filter string) bool {
	rest, inTenant := strings.CutPrefix(filter, tenant.SysPrefix)
	if !inTenant {
		return strings.HasPrefix(filter, Prefix)
	}
	_, local, _ := strings.Cut(rest, "/")
	return rest == "#" || local == "#" || strings.HasPrefix(local, "+/") || strings.HasPrefix(local, Prefix)
}

func hasPrefix(name []byte) bool {
	if local, underRoot := tenant.ParseTopic(name); underRoot {
		name = local
	}
	return bytes.HasPrefix(name, []byte(Prefix))
}

// The values of Status.State.
const (
	Online  = "online"
	Offline = "offline"
)

// TimeLayout is the layout of Status.Since for package time. Its results have a fixed length.
const TimeLayout = "2006-01-02T15:04:05.000Z"

// Status is the payload of a status message. Summarize depends on the order of the fields.
type Status struct {
	State   string `json:"status"`
	Since   string `json:"since"` // in UTC
	Order   Order  `json:"order"`
	Client  string `json:"client"`           // the local ID in a tenant
	Reason  string `json:"reason,omitempty"` // why the client is offline
	Address string `json:"address,omitempty"`
	User    string `json:"user,omitempty"` // only for an authenticated client
	Node    string `json:"node"`           // the node that accepted the connection
}

// Encode returns the status as JSON.
func (s *Status) Encode() []byte {
	payload, _ := json.Marshal(s) // cannot fail for these field types
	return payload
}

// Decode reverses Status.Encode.
func Decode(payload []byte) (s Status, err error) {
	err = json.Unmarshal(payload, &s)
	return s, err
}

// Summary holds the fields of a status that can be read without decoding it.
type Summary struct {
	Online bool
	Since  []byte // aliases the payload
	Order  Order
}

// Summarize returns the summary of a result of Status.Encode, and the zero value for other input.
func Summarize(payload []byte) (s Summary) {
	const beforeOrder = `","order":"`
	rest, online := bytes.CutPrefix(payload, []byte(`{"status":"online","since":"`))
	rest, offline := bytes.CutPrefix(rest, []byte(`{"status":"offline","since":"`))
	at := len(TimeLayout) + len(beforeOrder)
	if online == offline || len(rest) < at+orderDigits || s.Order.UnmarshalText(rest[at:at+orderDigits]) != nil {
		return Summary{}
	}
	s.Online, s.Since = online, rest[:len(TimeLayout)]
	return s
}

// Order ranks the statuses of one client: the highest is the current one. It has the layout of a
// cluster's connection numbers, and serves as the version of the retained message. The low NodeBits
// identify the publishing node, and the other bits count microseconds.
type Order uint64

const (
	// NodeBits is the number of bits of an Order that identify a node.
	NodeBits    = 8
	orderDigits = 20
)

// Node returns the low bits of the number of the node that published the status.
func (o Order) Node() uint8 { return uint8(o) }

// Plus returns the order that the given node uses for a status that is n microseconds later.
func (o Order) Plus(n uint64, node uint8) Order {
	return Order((uint64(o)>>NodeBits+n)<<NodeBits | uint64(node))
}

// MarshalText returns 20 decimal digits, so that orders can be compared as strings.
func (o Order) MarshalText() ([]byte, error) {
	text := make([]byte, orderDigits)
	for i := len(text) - 1; i >= 0; i, o = i-1, o/10 {
		text[i] = '0' + byte(o%10)
	}
	return text, nil
}

// UnmarshalText reverses MarshalText.
func (o *Order) UnmarshalText(text []byte) error {
	n, err := strconv.ParseUint(string(text), 10, 64)
	*o = Order(n)
	return err
}
