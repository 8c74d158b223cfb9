package chaos

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// LoadOptions configures a Load.
type LoadOptions struct {
	// Dial connects a client to the node with the given zero-based index. It must fill in the
	// node's URL and use a short timeout.
	Dial  func(ctx context.Context, node int, as client.Options) (*client.Client, error)
	Nodes int

	// Queue is the queue name and the prefix of all other topics. If the queue does not exist, the
	// first message creates it with default settings.
	Queue      string
	Partitions int // number of queue partitions
	// Publishers is the number of queue publishers, spread over the nodes. Each keeps one message
	// in flight per partition. A value of 0 disables the queue workload.
	Publishers int
	Consumers  int // queue consumers, all in one consumer group
	Rate       int // total messages per second; 0 means no limit
	Payload    int // minimum payload size in bytes
	Burst      int // messages in flight per topic publisher; 0 means 1

	// Topics adds three workloads: QoS 1 and QoS 2 messages to durable sessions, and retained
	// messages. Each has the same rate as the queue workload.
	Topics bool
	// Connected adds workloads for subscribers that have a clean session and stay connected. It
	// also adds a workload that tracks presence with retained messages and wills.
	Connected bool
	// Statuses adds clients whose retained statuses are checked. It needs presence.enabled.
	Statuses bool
	// Shared adds messages to shared subscription groups of durable sessions.
	Shared bool
	// Bridged, if not empty, adds QoS 1 and QoS 2 workloads whose subscribers have durable sessions
	// on a second broker. The value of Bridged becomes part of the workloads' names, so each
	// direction of a bridge must use a different value.
	//
	// The Far field is the function that connects to the second broker, and FarNodes is the number
	// of nodes of that broker.
	Bridged  string
	Far      func(ctx context.Context, node int, as client.Options) (*client.Client, error)
	FarNodes int

	staleLimit time.Duration // overrides staleTimeout if not 0
}

// Load publishes to a queue and consumes from it while faults are injected, and records the outcome
// of each message. Like a real client, it resends an unacknowledged message with the same dedup-id.
type Load struct {
	*Ledger          // ledger of the queue workload
	o                LoadOptions
	kinds            int             // number of workloads that the total rate is divided among
	workloads        []workload      // workloads other than the queue
	presence         *presenceLoad   // one of the workloads, or nil
	publishing       context.Context // canceled by Drain to stop new messages
	consuming        context.Context
	stop, end        context.CancelFunc
	publishers       sync.WaitGroup
	connections      []*reconnectingClient // clients that RebalanceClients moves back
	durableClientIDs []string              // client IDs of durable sessions
	consumers        sync.WaitGroup
	rate             atomic.Int64
}

// StartLoad starts the workloads. They run until Drain is called or ctx is done. The caller must
// always call Close.
func StartLoad(ctx context.Context, o LoadOptions) *Load {
	l := &Load{Ledger: NewLedger(o.Partitions), o: o}
	if o.Publishers > 0 {
		l.kinds++
	}
	if o.Topics {
		l.kinds += 3
	}
	if o.Connected {
		l.kinds += 2
	}
	if o.Shared {
		l.kinds += 2
	}
	if o.Bridged != "" {
		l.kinds += 2
	}
	l.SetRate(o.Rate)
	l.consuming, l.end = context.WithCancel(ctx)
	l.publishing, l.stop = context.WithCancel(l.consuming)
	for i := range o.Publishers {
		own := make([]*reconnectingClient, o.Partitions)
		for partition := range own {
			own[partition] = l.newPinnedClient(i, client.Options{CleanStart: true})
		}
		l.publishers.Go(func() { l.publish(own) })
	}
	for i := range o.Consumers {
		l.consumers.Go(func() { l.consume(i) })
	}
	for qos := byte(1); o.Topics && qos <= 2; qos++ {
		l.workloads = append(l.workloads, startSessionLoad(l, "kept", qos, [...]deliveryGuarantee{1: atLeastOnce, 2: exactlyOnce}[qos], 2, (*sessionLoad).read))
	}
	if o.Topics {
		l.workloads = append(l.workloads, startRetainedLoad(l))
	}
	for qos := byte(1); o.Connected && qos <= 2; qos++ {
		l.workloads = append(l.workloads, startSessionLoad(l, "connected", qos, connected, 1, (*sessionLoad).listen))
	}
	if o.Connected {
		l.presence = startPresenceLoad(l)
		l.workloads = append(l.workloads, l.presence)
	}
	if o.Statuses { // first, because its time limit counts from the end of the faults
		l.workloads = slices.Insert(l.workloads, 0, workload(startStatusLoad(l)))
	}
	for qos := byte(1); o.Shared && qos <= 2; qos++ {
		l.workloads = append(l.workloads, startSessionLoad(l, "shared", qos, [...]deliveryGuarantee{1: sharedAtLeastOnce, 2: sharedExactlyOnce}[qos], 3, (*sessionLoad).read))
	}
	for qos := byte(1); o.Bridged != "" && qos <= 2; qos++ {
		l.workloads = append(l.workloads, startSessionLoad(l, o.Bridged, qos, [...]deliveryGuarantee{1: atLeastOnce, 2: exactlyOnce}[qos], 1, (*sessionLoad).read))
	}
	return l
}

// workload is one kind of traffic, with its own publishers, receivers and ledger.
type workload interface {
	Outage(cause string) *Outage
	latest() *Outage
	markRecovered()
	Counts() MessageCounts
	// finish waits until all expected messages have arrived or deliveries have stopped. It is
	// called after publishing has ended and before Check.
	finish(ctx context.Context)
	Check() *Result
}

// newPinnedClient returns a client that prefers the given node, called its home node. After a
// failover, RebalanceClients moves the client back to that node. newPinnedClient may only be called
// during StartLoad.
func (l *Load) newPinnedClient(node int, as client.Options) *reconnectingClient {
	c := &reconnectingClient{load: l, node: node, opts: as}
	l.connections = append(l.connections, c)
	return c
}

// Outage records in all workloads that a fault is being injected now. The returned outage ends when
// the queue accepts messages again.
func (l *Load) Outage(cause string) *Outage {
	for _, r := range l.workloads {
		r.Outage(cause)
	}
	return l.Ledger.Outage(cause)
}

// WaitRecovered waits until all workloads other than the queue have recovered from the latest
// outage.
func (l *Load) WaitRecovered(ctx context.Context) error {
	for _, r := range l.workloads {
		select {
		case <-r.latest().Over():
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// Acknowledged returns the number of acknowledged messages across all workloads.
func (l *Load) Acknowledged() int {
	n := l.Counts().Acknowledged
	for _, r := range l.workloads {
		n += r.Counts().Acknowledged
	}
	return n
}

// SetRate changes LoadOptions.Rate.
func (l *Load) SetRate(rate int) { l.rate.Store(int64(rate)) }

// Close stops all publishers and consumers without waiting for outstanding messages.
func (l *Load) Close() {
	l.end()
	l.publishers.Wait()
	l.consumers.Wait()
}

// RebalanceClients marks the cluster as recovered and moves clients that failed over back to their
// original nodes. Otherwise the clients would gather on one node, and failures of the other nodes
// would go untested.
func (l *Load) RebalanceClients() {
	for _, k := range l.workloads {
		k.markRecovered()
	}
	for _, c := range l.connections {
		c.returnToHomeNode()
	}
}

// Drain stops publishing, waits until the outstanding messages have been acknowledged and delivered
// or ctx is done, and returns the checked results.
func (l *Load) Drain(ctx context.Context) *Result {
	l.stop()
	stop := context.AfterFunc(ctx, l.end)
	l.publishers.Wait()
	unanswered := ctx.Err() != nil
	l.waitDelivered(ctx)
	for _, k := range l.workloads {
		k.finish(ctx)
	}
	clock.Sleep(ctx, lateTime)
	stop()
	l.Close()
	r := l.Check()
	for _, k := range l.workloads {
		r.Others = append(r.Others, k.Check())
	}
	for _, k := range append([]*Result{r}, r.Others...) {
		if unanswered {
			k.Unacknowledged = k.Sent - k.Acknowledged
		}
	}
	return r
}

// waitDelivered waits until all acknowledged messages have been delivered or deliveries have
// stopped. Messages that are still missing then count as lost.
func (ledger *Ledger) waitDelivered(ctx context.Context) {
	for last := -1; ctx.Err() == nil; {
		c := ledger.Counts()
		if c.Delivered >= c.Acknowledged || c.Delivered == last {
			return
		}
		last = c.Delivered
		more, cancel := context.WithTimeout(ctx, overdue)
		_ = ledger.WaitUntil(more, func(c MessageCounts) bool { return c.Delivered >= c.Acknowledged })
		cancel()
	}
}

const (
	// lateTime is how long consumers keep receiving after the last expected message, to catch
	// duplicates and other unexpected messages.
	lateTime = 300 * time.Millisecond
	// ackTimeout is how long a publisher waits for an acknowledgement before it reconnects. It is
	// longer than the time a node holds a message while waiting for a leader.
	ackTimeout = 8 * time.Second
	retryTime  = 2 * time.Millisecond
	// lateSend is the maximum time by which a publisher may lag behind its schedule. The publisher
	// catches up on a shorter lag by sending faster. If the lag is longer, the schedule is shifted
	// to reduce the lag to lateSend.
	lateSend = 50 * time.Millisecond
)

// reconnectingClient is a connection to the cluster that is re-established on demand after it is
// lost.
type reconnectingClient struct {
	load       *Load
	node       int  // home node, which is tried first
	far        bool // connect with LoadOptions.Far
	opts       client.Options
	beforeDial func() // optional; called before each dial and may modify opts

	mu   sync.Mutex
	conn *client.Client // guarded by mu; nil if not connected
	at   int            // guarded by mu; index of the connected node
}

// get returns the current connection or dials a new one. It tries the home node first and then the
// other nodes in order.
func (c *reconnectingClient) get(ctx context.Context) (*client.Client, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn != nil && c.conn.Err() == nil {
		return c.conn, nil
	}
	c.drop()
	err := errors.New("no nodes to connect to")
	dial, nodes := c.load.o.Dial, c.load.o.Nodes
	if c.far {
		dial, nodes = c.load.o.Far, c.load.o.FarNodes
	}
	for i := range nodes {
		c.at = (c.node + i) % nodes
		if c.beforeDial != nil {
			c.beforeDial()
		}
		c.conn, err = dial(ctx, c.at, c.opts)
		if err == nil {
			return c.conn, nil
		}
		c.conn = nil
	}
	return nil, err
}

// drop closes the current connection. It must be called with mu held.
func (c *reconnectingClient) drop() {
	if c.conn != nil {
		_ = c.conn.Close() // the connection is being discarded
		c.conn = nil
	}
}

// returnToHomeNode closes the connection if it is not to the home node, so that the next call to
// get reconnects there.
func (c *reconnectingClient) returnToHomeNode() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.at != c.node%c.load.o.Nodes {
		c.drop()
	}
}

// discard closes conn unless it has already been replaced by a newer connection.
func (c *reconnectingClient) discard(conn *client.Client) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn == conn {
		c.drop()
	}
}

// publish runs one queue publisher, which sends to every partition. It tries new keys until it has
// found one key for each partition, and then publishes with each of those keys on a separate
// connection.
//
// Separate connections are needed because acknowledgements arrive in publish order. On a shared
// connection, one unavailable partition would block the acknowledgements for all other partitions.
func (l *Load) publish(own []*reconnectingClient) {
	defer func() {
		for _, c := range own {
			c.discard(c.conn)
		}
	}()
	var sending sync.WaitGroup
	defer sending.Wait()
	covered := make([]bool, l.o.Partitions)
	for next := 0; next < len(own) && l.publishing.Err() == nil; {
		c, lane := own[next], l.newLane()
		partition, ok := l.send(c, lane)
		if ok && !covered[partition] {
			covered[partition] = true
			next++
			sending.Go(func() { l.publishLane(c, lane) })
		}
	}
}

// publishLane sends an ordered sequence of messages with one key, each after the previous one was
// acknowledged.
func (l *Load) publishLane(c *reconnectingClient, lane int) {
	for due := time.Now(); l.pace(&due, l.o.Publishers*l.o.Partitions); {
		if _, ok := l.send(c, lane); !ok {
			return
		}
	}
}

// pace advances *due to the next send time and sleeps until then. The interval is chosen so that
// the given number of senders together publish at the workload's rate. It returns false once
// publishing has stopped.
func (l *Load) pace(due *time.Time, senders int) bool {
	if rate := l.rate.Load(); rate > 0 {
		*due = due.Add(time.Duration(l.kinds*senders) * time.Second / time.Duration(rate))
		if late := time.Since(*due); late > lateSend {
			// The sender is far behind, for example after an outage. Shift its schedule forward, so
			// that it does not send all the missed messages in a burst.
			*due = due.Add(late - lateSend)
		}
		clock.Sleep(l.publishing, time.Until(*due))
	}
	return l.publishing.Err() == nil
}

// send publishes the next message of the given lane (message sequence) and retries until it is
// acknowledged. The ok result is false if the load ends first.
func (l *Load) send(c *reconnectingClient, lane int) (partition int, ok bool) {
	number := l.next(lane)
	name := nameOf(lane, number)
	payload := append(make([]byte, 0, max(len(name)+1, l.o.Payload)), name...)
	payload = append(payload, ' ')
	p := &mqtt.Publish{Topic: []byte("$queue/" + l.o.Queue), Payload: payload[:max(len(payload), l.o.Payload)], QoS: 1}
	p.Properties.AddUser("dedup-id", name)
	p.Properties.AddUser("partition-key", strconv.Itoa(lane))
	for l.consuming.Err() == nil {
		conn, err := c.get(l.consuming)
		if err == nil {
			sent := time.Now()
			var offset uint64
			partition, offset, err = l.publishOnce(conn, p)
			if err == nil {
				l.recordAck(lane, number, partition, offset, sent)
				return partition, true
			}
			l.handlePublishError(l.Ledger, c, conn, err)
		}
		l.pause(retryTime)
	}
	return 0, false
}

// handlePublishError records a rejected publish. For any other error it closes the connection.
func (l *Load) handlePublishError(r *Ledger, c *reconnectingClient, conn *client.Client, err error) {
	if failed, ok := errors.AsType[*client.PublishError](err); ok {
		r.recordRejection(failed.Error())
	} else {
		c.discard(conn)
	}
}

// pause sleeps for d. It returns false if the load has ended.
func (l *Load) pause(d time.Duration) bool {
	return clock.Sleep(l.consuming, d)
}

// publishOnce makes one attempt to publish p and returns the position from its acknowledgement.
func (l *Load) publishOnce(conn *client.Client, p *mqtt.Publish) (partition int, offset uint64, err error) {
	limit, cancel := context.WithTimeout(l.consuming, ackTimeout)
	defer cancel()
	again := *p // copy, because the client sets the packet identifier
	token, err := conn.Start(limit, &again)
	if err == nil {
		err = token.Wait(limit)
	}
	if err != nil {
		return 0, 0, err
	}
	return parsePosition(token.Properties())
}

// parsePosition reads a message's partition and offset from its user properties.
func parsePosition(p *mqtt.Properties) (partition int, offset uint64, err error) {
	if p == nil {
		return 0, 0, errors.New("acknowledgement has no partition and offset properties")
	}
	first, _ := p.User.Get("partition")
	second, _ := p.User.Get("offset")
	partition, err = strconv.Atoi(string(first))
	if err == nil {
		offset, err = strconv.ParseUint(string(second), 10, 64)
	}
	return partition, offset, err
}

// consume receives queue messages until the load ends. It connects to the given node and fails over
// to the other nodes.
func (l *Load) consume(node int) {
	c := &reconnectingClient{load: l, node: node, opts: client.Options{CleanStart: true}}
	for l.consuming.Err() == nil {
		conn, err := c.get(l.consuming)
		if err == nil {
			err = conn.SubscribeTo(l.consuming, 1, "$share/trial/$queue/"+l.o.Queue)
		}
		for err == nil {
			var m *mqtt.Publish
			m, err = conn.Receive(l.consuming)
			if err == nil {
				l.handleQueueMessage(m)
			}
		}
		c.discard(conn)
		l.pause(retryTime)
	}
}

func (l *Load) handleQueueMessage(m *mqtt.Publish) {
	partition, offset, err := parsePosition(&m.Properties)
	if err != nil {
		partition = -1
	}
	name, _, _ := strings.Cut(string(m.Payload), " ")
	l.recordQueueDelivery(name, partition, offset)
}
