package chaos

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// LoadOptions say what a Load does.
type LoadOptions struct {
	// Dial connects a client to a node, counted from 0, and does not wait long. It completes the
	// options with where that is.
	Dial  func(ctx context.Context, node int, as client.Options) (*client.Client, error)
	Nodes int

	// and what topics begin with; it is made by the first message, where no other settings are
	// wanted
	Queue      string
	Partitions int // that it has
	// connections, spread over the nodes; each keeps one message on its way to each partition. 0:
	// the queue is not used
	Publishers int
	Consumers  int // connections, all in one group
	Rate       int // messages per second in all; 0: as many as are acknowledged
	Payload    int // bytes, at least
	Burst      int // messages that a publisher to sessions sends before it waits; 0: one

	// Topics has ordinary messages published too, as many as go to the queue of each kind: at QoS 1
	// and 2 to durable sessions, and retained ones.
	Topics bool
	// Connected has messages published to subscribers too who keep no session and are connected all
	// the time, and people retain whether they are there.
	Connected bool
	// Shared has messages published to groups of durable sessions.
	Shared bool
	// Bridged, of two names, has messages of QoS 1 and 2 published to durable sessions at another
	// broker: Far connects to that, and FarNodes is how many nodes it has.
	Bridged  string
	Far      func(ctx context.Context, node int, as client.Options) (*client.Client, error)
	FarNodes int

	patience time.Duration // with a node that has old retained messages; 0: lookTime
}

// Load publishes to a queue and consumes from it while things are done to the cluster, and records
// what comes of it. A message without an answer is sent again with the same dedup-id, as clients
// do.
type Load struct {
	*Ledger     // of the queue
	o           LoadOptions
	kinds       int             // of messages, each with its part of the rate
	others      []workload      // beside the queue
	publishing  context.Context // ends with Drain: no new messages
	consuming   context.Context
	stop, end   context.CancelFunc
	publishers  sync.WaitGroup
	connections []*reconnectingClient // that belong to a node
	keeping     []string              // identifiers of clients whose sessions are durable
	consumers   sync.WaitGroup
	rate        atomic.Int64
}

// StartLoad begins. It goes on until Drain or until ctx ends, and Close has to be called in any
// case.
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
			own[partition] = l.settler(i, client.Options{CleanStart: true})
		}
		l.publishers.Go(func() { l.publish(own) })
	}
	for i := range o.Consumers {
		l.consumers.Go(func() { l.consume(i) })
	}
	for qos := byte(1); o.Topics && qos <= 2; qos++ {
		l.others = append(l.others, startSessionLoad(l, "kept", qos, [...]deliveryGuarantee{1: atLeast, 2: exactly}[qos], 2, (*sessionLoad).read))
	}
	if o.Topics {
		l.others = append(l.others, startRetainedLoad(l))
	}
	for qos := byte(1); o.Connected && qos <= 2; qos++ {
		l.others = append(l.others, startSessionLoad(l, "connected", qos, connected, 1, (*sessionLoad).listen))
	}
	if o.Connected {
		l.others = append(l.others, startPresenceLoad(l))
	}
	for qos := byte(1); o.Shared && qos <= 2; qos++ {
		l.others = append(l.others, startSessionLoad(l, "shared", qos, [...]deliveryGuarantee{1: anyone, 2: oneAlone}[qos], 3, (*sessionLoad).read))
	}
	for qos := byte(1); o.Bridged != "" && qos <= 2; qos++ {
		l.others = append(l.others, startSessionLoad(l, o.Bridged, qos, [...]deliveryGuarantee{1: atLeast, 2: exactly}[qos], 1, (*sessionLoad).read))
	}
	return l
}

// workload is messages of one kind, with those who send and get them.
type workload interface {
	Outage(cause string) *Outage
	latest() *Outage
	quiet()
	Counts() MessageCounts
	// finish waits, when no more are sent, until what is owed has come or nothing does any more.
	// Judge comes after it.
	finish(ctx context.Context)
	Judge() *Result
}

// settler makes a connection that Spread brings back. It is for StartLoad.
func (l *Load) settler(node int, as client.Options) *reconnectingClient {
	c := &reconnectingClient{load: l, node: node, as: as}
	l.connections = append(l.connections, c)
	return c
}

// Outage notes that something is done to the cluster now. What it gives is over when the queue
// takes messages again.
func (l *Load) Outage(cause string) *Outage {
	for _, r := range l.others {
		r.Outage(cause)
	}
	return l.Ledger.Outage(cause)
}

// Recovered waits until everything that is not of the queue is taken again too.
func (l *Load) Recovered(ctx context.Context) error {
	for _, r := range l.others {
		select {
		case <-r.latest().Over():
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// Acknowledged counts messages of all kinds.
func (l *Load) Acknowledged() int {
	n := l.Counts().Acknowledged
	for _, r := range l.others {
		n += r.Counts().Acknowledged
	}
	return n
}

// SetRate changes LoadOptions.Rate.
func (l *Load) SetRate(rate int) { l.rate.Store(int64(rate)) }

// Close ends everything at once.
func (l *Load) Close() {
	l.end()
	l.publishers.Wait()
	l.consumers.Wait()
}

// Spread has clients that belong to a node connect to it again, after they went to others as it was
// away. With all of them on one node nobody would notice how the others do.
func (l *Load) Spread() {
	for _, k := range l.others {
		k.quiet()
	}
	for _, c := range l.connections {
		c.comeHome()
	}
}

// Drain lets each publisher have the answer to its last message, waits until all that was
// acknowledged was delivered, or ctx ends, and judges.
func (l *Load) Drain(ctx context.Context) *Result {
	l.stop()
	stop := context.AfterFunc(ctx, l.end)
	l.publishers.Wait()
	unanswered := ctx.Err() != nil
	l.rest(ctx)
	for _, k := range l.others {
		k.finish(ctx)
	}
	select {
	case <-ctx.Done():
	case <-time.After(lateTime):
	}
	stop()
	l.Close()
	r := l.Judge()
	for _, k := range l.others {
		r.Others = append(r.Others, k.Judge())
	}
	for _, k := range append([]*Result{r}, r.Others...) {
		if unanswered {
			k.Unanswered = k.Sent - k.Acknowledged
		}
	}
	return r
}

// rest waits until everything that was acknowledged has been delivered, or nothing comes any more:
// what is missing then is the verdict.
func (r *Ledger) rest(ctx context.Context) {
	for last := -1; ctx.Err() == nil; {
		c := r.Counts()
		if c.Delivered >= c.Acknowledged || c.Delivered == last {
			return
		}
		last = c.Delivered
		more, cancel := context.WithTimeout(ctx, overdue)
		_ = r.Until(more, func(c MessageCounts) bool { return c.Delivered >= c.Acknowledged })
		cancel()
	}
}

const (
	// lateTime is how long consumers go on when they have everything: something may come that
	// should not.
	lateTime = 300 * time.Millisecond
	// answerTime is how long a publisher waits for an answer before it connects anew; longer than a
	// node lets a message wait for a leader.
	answerTime = 8 * time.Second
	retryTime  = 2 * time.Millisecond
	// lateSend is how far behind its rate a publisher may be and catch up.
	lateSend = 50 * time.Millisecond
)

// reconnectingClient is one to the cluster, which its users make again when it is lost.
type reconnectingClient struct {
	load *Load
	node int  // where it connects first
	far  bool // to LoadOptions.Far
	as   client.Options
	each func() // nil, or called before each attempt: it may change as

	mu   sync.Mutex
	conn *client.Client // guarded by mu; nil: none
	at   int            // guarded by mu: the node that conn is to
}

// get gives the connection that there is, or makes one, to the next node if the first does not
// answer.
func (c *reconnectingClient) get(ctx context.Context) (*client.Client, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn != nil && c.conn.Err() == nil {
		return c.conn, nil
	}
	c.drop()
	err := errors.New("there are no nodes")
	dial, nodes := c.load.o.Dial, c.load.o.Nodes
	if c.far {
		dial, nodes = c.load.o.Far, c.load.o.FarNodes
	}
	for i := range nodes {
		c.at = (c.node + i) % nodes
		if c.each != nil {
			c.each()
		}
		if c.conn, err = dial(ctx, c.at, c.as); err == nil {
			return c.conn, nil
		}
		c.conn = nil
	}
	return nil, err
}

// drop is called with mu held.
func (c *reconnectingClient) drop() {
	if c.conn != nil {
		_ = c.conn.Close() // it is of no use any more
		c.conn = nil
	}
}

// comeHome closes a connection to another node than the first: the next one is to that.
func (c *reconnectingClient) comeHome() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.at != c.node%c.load.o.Nodes {
		c.drop()
	}
}

// lost closes a connection that did not answer, unless there is another one already.
func (c *reconnectingClient) lost(conn *client.Client) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn == conn {
		c.drop()
	}
}

// publish finds a key for each partition, and sends messages with each of them, by a connection of
// its own: acknowledgements come in the order of the messages, so one partition that takes none
// would hold up the others.
func (l *Load) publish(own []*reconnectingClient) {
	defer func() {
		for _, c := range own {
			c.lost(c.conn)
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
			sending.Go(func() { l.row(c, lane) })
		}
	}
}

// row sends the messages of a lane, each when the one before it was acknowledged.
func (l *Load) row(c *reconnectingClient, lane int) {
	for due := time.Now(); l.wait(&due, l.o.Publishers*l.o.Partitions); {
		if _, ok := l.send(c, lane); !ok {
			return
		}
	}
}

// wait returns when the next message of one of so many equal senders is due, after the one before;
// false: there are to be no more.
func (l *Load) wait(due *time.Time, senders int) bool {
	if rate := l.rate.Load(); rate > 0 {
		*due = due.Add(time.Duration(l.kinds*senders) * time.Second / time.Duration(rate))
		if late := time.Since(*due); late > lateSend {
			// what was not sent while nobody took it is not made up for
			*due = due.Add(late - lateSend)
		}
		select {
		case <-time.After(time.Until(*due)):
		case <-l.publishing.Done():
		}
	}
	return l.publishing.Err() == nil
}

// send sends a lane's next message until it was acknowledged; false: the load has ended before.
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
			if partition, offset, err = l.try(conn, p); err == nil {
				l.acknowledged(lane, number, partition, offset, sent)
				return partition, true
			}
			l.failed(l.Ledger, c, conn, err)
		}
		l.pause(retryTime)
	}
	return 0, false
}

// failed notes a publish that was refused, and ends a connection that gave no answer.
func (l *Load) failed(r *Ledger, c *reconnectingClient, conn *client.Client, err error) {
	if failed := new(client.PublishError); errors.As(err, &failed) {
		r.refused(failed.Error())
	} else {
		c.lost(conn)
	}
}

// pause waits for some time; false: the load has ended meanwhile.
func (l *Load) pause(d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-l.consuming.Done():
	}
	return l.consuming.Err() == nil
}

// try sends a message once.
func (l *Load) try(conn *client.Client, p *mqtt.Publish) (partition int, offset uint64, err error) {
	limit, cancel := context.WithTimeout(l.consuming, answerTime)
	defer cancel()
	again := *p // the client fills in the packet identifier
	token, err := conn.Start(limit, &again)
	if err == nil {
		err = token.Wait(limit)
	}
	if err != nil {
		return 0, 0, err
	}
	return placeOf(token.Properties())
}

// placeOf reads where a message is stored.
func placeOf(p *mqtt.Properties) (partition int, offset uint64, err error) {
	if p == nil {
		return 0, 0, errors.New("an answer without properties")
	}
	first, _ := p.User.Get("partition")
	second, _ := p.User.Get("offset")
	if partition, err = strconv.Atoi(string(first)); err == nil {
		offset, err = strconv.ParseUint(string(second), 10, 64)
	}
	return partition, offset, err
}

// consume takes messages through a node, or the next one that answers, until the load ends.
func (l *Load) consume(node int) {
	c := &reconnectingClient{load: l, node: node, as: client.Options{CleanStart: true}}
	for l.consuming.Err() == nil {
		conn, err := c.get(l.consuming)
		if err == nil {
			err = conn.SubscribeTo(l.consuming, 1, "$share/trial/$queue/"+l.o.Queue)
		}
		for err == nil {
			var m *mqtt.Publish
			if m, err = conn.Receive(l.consuming); err == nil {
				l.arrived(m)
			}
		}
		c.lost(conn)
		l.pause(retryTime)
	}
}

func (l *Load) arrived(m *mqtt.Publish) {
	partition, offset, err := placeOf(&m.Properties)
	if err != nil {
		partition = -1
	}
	name, _, _ := strings.Cut(string(m.Payload), " ")
	l.delivered(name, partition, offset)
}
