package mqtt

import (
	"cmp"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/connector/progress"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

const (
	// maxFiltersPerSubscribe is the maximum number of filters in one SUBSCRIBE. The value is the
	// limit of AWS IoT Core.
	maxFiltersPerSubscribe = 8
	// refusedFilterRetry is the delay before a refused filter is requested again. The delay is ten
	// times as long if requesting the filter makes the remote broker close the connection.
	refusedFilterRetry = time.Minute
	// maxRefreshDelay is the longest time that a two-way bridge waits for its outbound backlog to
	// be sent before it does a refresh. A refresh subscribes again to fetch the remote broker's
	// retained messages.
	maxRefreshDelay = time.Minute
	// replayPeriod limits the time in which an incoming retained message can count as a response to
	// a refresh. The period starts when the refresh is requested; see isUnchangedReplay.
	replayPeriod = time.Minute
)

// subscriptions is the state of an inbound bridge's subscriptions. One SUBSCRIBE is in flight at a
// time.
type subscriptions struct {
	mu     sync.Mutex          // guards the fields below
	routes []routeSubscription // parallel to Instance.In
	// unanswered counts the consecutive connections that ended while a SUBACK was pending. Some
	// brokers refuse a filter by disconnecting. So after two such connections, filters are
	// requested one at a time to find the refused one.
	unanswered  int
	unsubscribe bool // the remote session may have filters that were removed from the settings
	// unsubacksDue counts the UNSUBSCRIBE packets that the remote broker may not have processed.
	unsubacksDue atomic.Int64

	// The remaining fields describe the current connection.
	began     time.Time
	pending   []int // routes in the SUBSCRIBE that is in flight
	sentAt    time.Time
	stall     progress.StallDetector
	timedOut  bool
	received  int64     // the connection is down until Instance.Received exceeds this
	refreshID uint32    // Subscription Identifier that marks messages after the refresh; 0 if none
	refreshed time.Time // when the last refresh was requested

	// While a connection is open, only the reading goroutine uses the fields below.
	//
	// refreshIDs holds the values of refreshID from recent connections, because the retained
	// messages that a refresh requested can still arrive on a later connection.
	refreshIDs   []uint32
	lastRetained map[uint64]relayedValue // by hash of the local topic
}

// routeSubscription is the state of the subscription for one inbound route.
type routeSubscription struct {
	granted  bool  // this node has subscribed in the current remote session
	refresh  bool  // the retained messages must be fetched again
	refusal  error // why the remote broker refused the filter
	retryAt  time.Time
	failures int // connections that ended after a SUBSCRIBE with only this filter
}

// relayedValue describes the last retained message that arrived on a topic.
type relayedValue struct {
	payload    uint64 // hash
	connection uint32 // refreshID of the connection on which it arrived
	refresh    uint32 // the last refresh whose Subscription Identifier it carried
}

// beginSubscriptions determines what a new connection must subscribe to. If awaitLocalAccept is
// true, the connection counts as down until the local broker accepts a message or the timeout
// passes.
func (b *inboundBridge) beginSubscriptions(awaitLocalAccept bool) {
	s, remote := &b.subscriptions, b.remote
	s.mu.Lock()
	defer s.mu.Unlock()
	// The recorded state of the subscriptions is valid only if the session was resumed and this
	// node has been the leader since the last connection. Another leader may have changed the
	// subscriptions.
	tenure := b.Partition().Tenure()
	known := remote.resumed && tenure == b.tenure
	unconfirmed := s.unsubacksDue.Swap(0) > 0
	s.unsubscribe, b.tenure = remote.resumed && (s.unsubscribe || unconfirmed || !known), tenure
	// Decide whether to refresh, that is, to fetch the remote retained messages again. The bridge
	// may have missed changes to them while it was offline, because a session does not queue
	// messages that were published at QoS 0. With exactly_once, a refresh requires Subscription
	// Identifiers, which let the bridge recognize unchanged values and avoid publishing them twice.
	refresh := remote.resumed && (remote.hidesRetain || b.c.Settings.Retained && remote.retain && (remote.subscriptionIDs || !b.c.Settings.ExactlyOnce))
	b.retainedCopy.begin((refresh || !remote.resumed) && !remote.announcedID)
	for i := range s.routes {
		r := &s.routes[i]
		r.granted, r.refresh = r.granted && known, refresh
		if r.failures < maxSubscribeFailures {
			r.retryAt = time.Time{}
		}
	}
	s.began, s.pending, s.timedOut, s.refreshID, s.received = time.Now(), nil, false, 0, -1
	s.stall, s.refreshed = progress.StallDetector{Traffic: remote.tcp.Traffic}, time.Time{}
	if refresh && remote.subscriptionIDs {
		s.refreshID = uint32(s.began.UnixMilli()%(1<<28-1)) + 1
		s.refreshIDs = append(s.refreshIDs[max(0, len(s.refreshIDs)-16):], s.refreshID)
	}
	if awaitLocalAccept {
		s.received = b.c.Received.Load()
	}
}

// maxSubscribeFailures is the number of connections that a subscription may end before its route is
// reported as refused.
const maxSubscribeFailures = 3

// endSubscriptions records that the connection ended for the given reason.
func (b *inboundBridge) endSubscriptions(why error) {
	s := &b.subscriptions
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.pending) == 0 || b.localFailed.Load() || errors.Is(why, driver.ErrNotLeader) {
		return
	}
	s.unanswered++
	if len(s.pending) == 1 {
		r := &s.routes[s.pending[0]]
		r.failures++
		if r.failures >= maxSubscribeFailures {
			r.refusal = fmt.Errorf("the subscription to %s fails repeatedly; check the permissions at the remote broker: %w", b.c.In[s.pending[0]].Filter, why)
			// Each failed attempt to subscribe ends the connection. If the connection also carries
			// other routes or outbound messages, delay the next attempt so that they are
			// interrupted less often. Otherwise the reconnect backoff is enough.
			if len(s.routes) > 1 || b.shared != nil {
				r.retryAt = time.Now().Add(10 * refusedFilterRetry)
			}
		}
	}
}

// maintainSubscriptions sends the next SUBSCRIBE if one is due, and updates the connection's state.
// It returns an error if a SUBACK is overdue.
func (b *inboundBridge) maintainSubscriptions() error {
	s := &b.subscriptions
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.pending) == 0 {
		b.subscribeNext()
	} else {
		s.timedOut = s.stall.StalledFor(s.sentAt, driver.MaxBytes) > b.c.Settings.Timeout
		if s.timedOut {
			return fmt.Errorf("%w to the SUBSCRIBE for %s within %s", driver.ErrNoResponse, b.c.In[s.pending[0]].Filter, b.c.Settings.Timeout)
		}
	}
	var refusal error
	complete := true
	for _, r := range s.routes {
		refusal, complete = cmp.Or(refusal, r.refusal), complete && (r.granted || r.refusal != nil)
	}
	if complete && s.unsubscribe { // after subscribing, so that an overlapping filter has no gap
		s.unsubscribe = false
		s.unsubacksDue.Add(b.c.unsubscribeRemoved(b.remote, b.c.firstControlID(b.Partition())+1))
	}
	switch confirmed := b.c.Received.Load() > s.received || time.Since(s.began) > b.c.Settings.Timeout; {
	case refusal != nil && refusal.Error() != b.LastError():
		b.RecordFailure(refusal)
	case refusal == nil && complete && confirmed && !b.localFailed.Load():
		b.RecordConnected()
	}
	return nil
}

// subscribeNext sends a SUBSCRIBE for the next routes that need one. The caller must hold
// subscriptions.mu.
func (b *inboundBridge) subscribeNext() {
	s, now := &b.subscriptions, time.Now()
	// On a two-way bridge, postpone the refresh while there is an outbound backlog, for at most
	// maxRefreshDelay. The remote broker's retained values are outdated until it has received that
	// backlog.
	mayRefresh := sync.OnceValue(func() bool {
		return b.c.Settings.LoopingRoute() == "" || now.Sub(s.began) > maxRefreshDelay || !driver.HasBacklog(b.Partition())
	})
	request := mqtt.Subscribe{PacketID: packetID(b.c.firstControlID(b.Partition()))}
	for i := range s.routes {
		r, route := &s.routes[i], &b.c.In[i]
		refresh := r.refresh && mayRefresh()
		if r.granted && !refresh || now.Before(r.retryAt) {
			continue
		}
		if !b.remote.wildcards && strings.ContainsAny(route.Filter, "+#") {
			r.refusal = fmt.Errorf("cannot subscribe to %s, because the remote broker does not support wildcards", route.Filter)
			continue
		}
		one := mqtt.Subscription{Filter: []byte(route.Filter), QoS: b.subscriptionQoS(route.Topic), RetainAsPublished: true, RetainHandling: 1}
		if refresh {
			one.RetainHandling = 0
			r.refresh = false
			s.refreshed = now
			if s.refreshID != 0 {
				request.Properties.SubscriptionIDs = []uint32{s.refreshID}
				request.Properties.Has = request.Properties.Has.With(mqtt.PropSubscriptionID)
			}
		}
		request.Subscriptions, s.pending = append(request.Subscriptions, one), append(s.pending, i)
		if len(s.pending) == maxFiltersPerSubscribe || s.unanswered >= 2 {
			break
		}
	}
	if len(s.pending) > 0 {
		s.sentAt = now
		b.remote.bufferControl(&request)
		b.remote.requestFlush()
	}
}

// subscriptionQoS returns the QoS to request for the route with the given local topic.
func (b *inboundBridge) subscriptionQoS(local string) byte {
	switch {
	case slices.ContainsFunc(b.c.Settings.LiveOnly, func(filter string) bool { return config.FilterCovers(filter, local) }):
		return 0
	case b.c.Settings.ExactlyOnce:
		return min(2, b.remote.qos)
	}
	return min(1, b.remote.qos)
}

// handleSuback records the result for each requested filter. A refused filter does not affect the
// others.
func (b *inboundBridge) handleSuback(head mqtt.Header, body []byte) error {
	var ack mqtt.Suback
	if err := ack.Decode(b.remote.version, head.Flags, body); err != nil {
		return err
	}
	s := &b.subscriptions
	s.mu.Lock()
	if len(ack.Codes) != len(s.pending) {
		defer s.mu.Unlock()
		return fmt.Errorf("the remote broker sent a SUBACK with %d results for %d filters", len(ack.Codes), len(s.pending))
	}
	for at, i := range s.pending {
		r := &s.routes[i]
		*r = (routeSubscription{granted: !ack.Codes[at].IsError(), refresh: r.refresh})
		if !r.granted {
			r.refusal = fmt.Errorf("the remote broker rejected the subscription to %s: %w", b.c.In[i].Filter, &client.PublishError{Code: ack.Codes[at]})
			r.retryAt = time.Now().Add(refusedFilterRetry)
		}
	}
	s.pending = nil
	s.mu.Unlock()
	return b.maintainSubscriptions()
}

// firstControlID returns a queue offset that packetID converts to a packet identifier for SUBSCRIBE
// or UNSUBSCRIBE. Further identifiers come from the following offsets. The offset is chosen so that
// these identifiers do not collide with those of the in-flight outbound messages of p.
func (c *connector) firstControlID(p *queues.Partition) uint64 {
	if c.Settings.ExactlyOnce && !c.broker.downgraded.Load() {
		return driver.GroupStatus(p, queues.ConnectorGroup).Floor + packetIDs/2
	}
	return packetIDs / 2
}

// unsubscribeRemoved unsubscribes from the inbound filters that were removed from the settings. The
// packet identifiers are derived from consecutive offsets, starting at firstOffset. It returns the
// number of packets.
func (c *connector) unsubscribeRemoved(conn *brokerConnection, firstOffset uint64) (packets int64) {
	for i, filter := range c.RemovedFilters {
		conn.bufferControl(&mqtt.Unsubscribe{PacketID: packetID(firstOffset + uint64(i)), Filters: [][]byte{[]byte(filter)}})
	}
	conn.requestFlush()
	return int64(len(c.RemovedFilters))
}

var hashSeed = maphash.MakeSeed()

// isUnchangedReplay reports whether p is a replay whose payload the local topic b.topic already
// has. Subscribers need not receive such a message twice.
//
// A replay is a retained message that the remote broker sends in response to a refresh, that is,
// when the bridge subscribes again. On each topic, the first message that carries the Subscription
// Identifier of that SUBSCRIBE counts as the replay.
func (b *inboundBridge) isUnchangedReplay(p *mqtt.Publish) bool {
	s := &b.subscriptions
	if !p.Retain || s.refreshID == 0 {
		return false
	}
	s.mu.Lock()
	expired := !s.refreshed.IsZero() && time.Since(s.refreshed) > replayPeriod
	s.mu.Unlock()
	name, payload := maphash.Bytes(hashSeed, b.topic), maphash.Bytes(hashSeed, p.Payload)
	last, seen := s.lastRetained[name]
	if !seen && len(s.lastRetained) == maxRetainedTopics {
		return false
	}
	now := relayedValue{payload, s.refreshID, last.refresh}
	for _, id := range p.Properties.SubscriptionIDs {
		if slices.Contains(s.refreshIDs, id) {
			now.refresh = id
		}
	}
	s.lastRetained[name] = now
	if expired || now.refresh == last.refresh || len(p.Payload) == 0 {
		return false
	}
	if last.connection == s.refreshID { // the local broker may not have applied that message yet
		return last.payload == payload
	}
	return b.c.IsRetainedValue(b.topic, p.Payload)
}
