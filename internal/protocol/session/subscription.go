package session

import (
	"iter"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// FilterPermission specifies whether the client is authorized to receive all, some or none of the
// messages that match a subscription's filter. The session does not use this value. The broker
// checks it before calling Deliver.
type FilterPermission uint8

// The filter permissions, from widest to narrowest.
const (
	ReachAll  FilterPermission = iota
	ReachSome                  // each message must be authorized individually
	ReachNone
)

// SubOptions holds the options that control delivery for a subscription (3.8.3.1).
type SubOptions struct {
	QoS byte // maximum QoS
	// When to send retained messages: 0 always, 1 if the subscription is new, 2 never.
	RetainHandling    byte
	NoLocal           bool // the client's own messages are not sent to it
	RetainAsPublished bool // the publisher's retain flag is forwarded unchanged
	// Retained marks the delivery of a retained message to a new subscription, which is sent with
	// the retain flag set ([MQTT-3.3.1-8]).
	Retained bool
	// Reach is the client's permission for the filter. It is not persisted, and is recomputed when
	// the session is loaded and when the client connects.
	Reach FilterPermission
	// IsCounted is for the broker's count of queue subscriptions.
	IsCounted bool
	// ID is the subscription identifier, or 0 for none.
	ID uint32
	// More holds rarely used options and is usually nil. Queued and in-flight messages share the
	// value that it points to, so that value must not be modified until the session has ended.
	More *RareSubOptions
}

// RareSubOptions holds the options that few subscriptions have.
type RareSubOptions struct {
	// IDs holds multiple subscription identifiers for one message ([MQTT-3.3.4-4]) and overrides
	// SubOptions.ID if it is not empty.
	IDs []uint32
	// Source identifies the shared subscription group or durable queue that tracks the deliveries
	// of this subscription. It is returned by TakeShared and in SettledDelivery. It is nil for
	// ordinary subscriptions.
	Source any
	// Claim is set only in the options of one QoS 2 delivery.
	Claim *Claim
}

// source returns Source, or nil if the receiver is nil.
func (o *RareSubOptions) source() any {
	if o == nil {
		return nil
	}
	return o.Source
}

// Subscription is one client's subscription to one topic filter. The caller allocates it and may
// also add it to a router, so that the session and the router share one 64-byte value. Once it has
// been passed to Subscribe, its Filter must not change, and its SubOptions may change only with the
// session's lock held.
type Subscription struct {
	Filter string // as sent by the client, including any $share/<group>/ prefix
	// Owner is for the caller's use. When the router finds the subscription, Owner leads to the
	// client that it belongs to.
	Owner any
	SubOptions

	next *Subscription
}

// Shared reports whether this is a shared subscription (4.8.2).
func (s *Subscription) Shared() bool { return strings.HasPrefix(s.Filter, message.SharePrefix) }

// sharedFilter returns the filter of a shared subscription without its $share/<group>/ prefix.
func (s *Subscription) sharedFilter() string {
	_, filter, _ := strings.Cut(s.Filter[len(message.SharePrefix):], "/")
	return filter
}

// WantsRetained reports whether retained messages must be sent for the subscription
// ([MQTT-3.3.1-9], [MQTT-3.3.1-10], [MQTT-3.3.1-11]; 4.8.2 for shared subscriptions). The parameter
// existed specifies whether the client already had a subscription with the same filter.
func (s *Subscription) WantsRetained(existed bool) bool {
	return !s.Shared() && (s.RetainHandling == 0 || s.RetainHandling == 1 && !existed)
}

var (
	errSharedNoLocal = newMQTTError(mqtt.ProtocolError, "No Local is not allowed on a shared subscription")
	errSubscription  = newMQTTError(mqtt.SubscriptionIdentifiersNotSupported, "subscription identifiers are disabled on this server")
)

// subIndexFrom is the threshold for indexing subscriptions: a session builds an index when it has
// more subscriptions than this. Below the threshold, a linked list is faster and needs no extra
// memory.
const subIndexFrom = 16

// subscriptionIndex provides lookup by filter, and the totals needed to enforce limits, for a
// session with many subscriptions.
type subscriptionIndex struct {
	list   []*Subscription
	at     map[string]int // index in list, by filter
	groups map[string]int // number of shared subscription groups joined, by filter
	forms  wildcardPatternCounts
	bytes  int // total length of all filters
}

// Subscribe adds a subscription, whose filter must be valid (see package topic). If the session
// already has a subscription with the same filter, Subscribe updates the options of that existing
// subscription in place, and returns it as the second result ([MQTT-3.8.4-3]). The router then
// needs no update, so no message is lost or duplicated ([MQTT-3.8.4-4]).
//
// code is the reason code for SUBACK. On success, it is the granted QoS, and sub.QoS is lowered to
// that value. On failure, the session is unchanged. For MQTT 3.1.1, the codec converts failure
// codes to 0x80. If err is not nil, the caller must close the connection.
func (s *Session) Subscribe(sub *Subscription) (code mqtt.ReasonCode, old *Subscription, err error) {
	l := s.limits
	shared := sub.Shared()
	switch {
	case shared && sub.NoLocal:
		return 0, nil, errSharedNoLocal // [MQTT-3.8.3-4]
	case sub.ID != 0 && !l.SubscriptionIDAvailable:
		return 0, nil, errSubscription // 3.2.2.3.12
	case shared && !l.SharedAvailable:
		return mqtt.SharedSubscriptionsNotSupported, nil, nil
	case !l.WildcardAvailable && strings.ContainsAny(sub.Filter, "+#"):
		return mqtt.WildcardSubscriptionsNotSupported, nil, nil
	}
	sub.QoS = min(sub.QoS, l.MaximumQoS)
	if s.flags&bridge != 0 && s.version != mqtt.V5 {
		sub.NoLocal, sub.RetainAsPublished = !shared, true // see mqtt.Connect.Bridge
	}
	link := s.find(sub.Filter)
	if link != nil {
		old = *link
		// IsCounted is broker state, so a repeated SUBSCRIBE must not reset it.
		sub.IsCounted = old.IsCounted
		old.SubOptions = sub.SubOptions
		s.detectBridge(sub)
		return mqtt.ReasonCode(sub.QoS), old, nil
	}
	if s.FindExceededLimit(sub) != NoLimit {
		return mqtt.QuotaExceeded, nil, nil
	}
	s.add(sub)
	return mqtt.ReasonCode(sub.QoS), nil, nil
}

// SubscriptionLimit identifies a limit on a session's subscriptions.
type SubscriptionLimit uint8

// SubscriptionLimit values.
const (
	NoLimit           SubscriptionLimit = iota
	SubscriptionCount                   // Limits.MaxSubscriptions
	SubscriptionBytes                   // Limits.MaxSubscriptionBytes
	GroupsPerFilter                     // Limits.MaxGroups
	FilterForms                         // Limits.MaxFilterForms
)

// FindExceededLimit returns the limit that adding sub as a new subscription would exceed, or
// NoLimit. If it would exceed several, the result is the first in the order of the constants. The
// session is not modified.
func (s *Session) FindExceededLimit(sub *Subscription) SubscriptionLimit {
	switch l, x := s.limits, s.readRare().index; {
	case l.MaxSubscriptions > 0 && s.Subscriptions() >= l.MaxSubscriptions:
		return SubscriptionCount
	case l.MaxSubscriptionBytes > 0 && s.FilterBytes()+len(sub.Filter) > l.MaxSubscriptionBytes:
		return SubscriptionBytes
	case l.MaxGroups > 0 && sub.Shared() && s.groupsOn(sub.sharedFilter()) >= l.MaxGroups:
		return GroupsPerFilter
	case l.MaxFilterForms > 0 && x != nil && x.formsWith(sub) > max(l.MaxFilterForms, len(x.forms)):
		return FilterForms
	}
	return NoLimit
}

// detectBridge marks the client as a bridge if sub has both No Local and Retain As Published set.
func (s *Session) detectBridge(sub *Subscription) {
	if sub.NoLocal && sub.RetainAsPublished {
		s.flags |= bridgeSubscription
	}
}

// add appends a subscription with a filter that the session does not have yet.
func (s *Session) add(sub *Subscription) {
	s.detectBridge(sub)
	x := s.readRare().index
	if x == nil {
		n, end := 0, &s.subs
		for *end != nil {
			end = &(*end).next
			n++
		}
		if n < subIndexFrom {
			*end = sub
			return
		}
		x = &subscriptionIndex{at: make(map[string]int, 2*n), forms: wildcardPatternCounts{}}
		for e := s.subs; e != nil; {
			next := e.next
			e.next = nil
			x.add(e)
			e = next
		}
		s.subs, s.mutableRare().index = nil, x
	}
	x.add(sub)
}

func (i *subscriptionIndex) add(sub *Subscription) {
	i.at[sub.Filter] = len(i.list)
	i.list = append(i.list, sub)
	i.bytes += len(sub.Filter)
	if !sub.Shared() {
		i.forms.add(sub.Filter, 0)
		return
	}
	if i.groups == nil {
		i.groups = make(map[string]int)
	}
	filter := sub.sharedFilter()
	i.groups[filter]++
	i.forms.add(filter, i.groups[filter])
}

func (i *subscriptionIndex) subtractTotals(sub *Subscription) {
	i.bytes -= len(sub.Filter)
	if !sub.Shared() {
		i.forms.remove(sub.Filter, 0)
		return
	}
	filter := sub.sharedFilter()
	i.forms.remove(filter, i.groups[filter])
	i.groups[filter]--
	if i.groups[filter] == 0 {
		delete(i.groups, filter)
	}
}

// formsWith returns the number of wildcard patterns that the index would have after adding sub.
func (i *subscriptionIndex) formsWith(sub *Subscription) int {
	if sub.Shared() {
		return i.forms.lenWith(sub.sharedFilter(), i.groups[sub.sharedFilter()]+1)
	}
	return i.forms.lenWith(sub.Filter, 0)
}

// groupsOn returns the number of shared subscription groups that the session has joined on filter.
func (s *Session) groupsOn(filter string) int {
	if x := s.readRare().index; x != nil {
		return x.groups[filter]
	}
	n := 0
	for e := s.subs; e != nil; e = e.next {
		if e.Shared() && e.sharedFilter() == filter {
			n++
		}
	}
	return n
}

// FilterBytes returns the total length of the session's filters.
func (s *Session) FilterBytes() int {
	if x := s.readRare().index; x != nil {
		return x.bytes
	}
	n := 0
	for e := s.subs; e != nil; e = e.next {
		n += len(e.Filter)
	}
	return n
}

// find returns a pointer to the list link or index element that holds the subscription to filter,
// or nil.
func (s *Session) find(filter string) **Subscription {
	if x := s.readRare().index; x != nil {
		if i, ok := x.at[filter]; ok {
			return &x.list[i]
		}
		return nil
	}
	for link := &s.subs; *link != nil; link = &(*link).next {
		if (*link).Filter == filter {
			return link
		}
	}
	return nil
}

// Unsubscribe removes and returns the subscription to filter. It returns nil if there is none,
// which UNSUBACK reports as No subscription existed (0x11). Messages that are already in flight or
// queued are still delivered (3.10.4).
func (s *Session) Unsubscribe(filter string) *Subscription {
	link := s.find(filter)
	if link == nil {
		return nil
	}
	sub := *link
	x := s.readRare().index
	if x == nil {
		*link, sub.next = sub.next, nil
		return sub
	}
	// Move the last element into the freed position.
	i, last := x.at[filter], len(x.list)-1
	x.list[i] = x.list[last]
	x.at[x.list[i].Filter] = i
	x.list[last] = nil
	x.list = x.list[:last]
	delete(x.at, filter)
	x.subtractTotals(sub)
	if last == 0 {
		s.rare.index = nil
	}
	return sub
}

// Subscription returns the subscription to filter, or nil.
func (s *Session) Subscription(filter string) *Subscription {
	if link := s.find(filter); link != nil {
		return *link
	}
	return nil
}

// Subscriptions returns the number of subscriptions.
func (s *Session) Subscriptions() int {
	if x := s.readRare().index; x != nil {
		return len(x.list)
	}
	n := 0
	for e := s.subs; e != nil; e = e.next {
		n++
	}
	return n
}

// All returns an iterator over the subscriptions. They must not be added or removed during
// iteration.
func (s *Session) All() iter.Seq[*Subscription] {
	return func(yield func(*Subscription) bool) {
		if x := s.readRare().index; x != nil {
			for _, e := range x.list {
				if !yield(e) {
					return
				}
			}
			return
		}
		for e := s.subs; e != nil; e = e.next {
			if !yield(e) {
				return
			}
		}
	}
}
