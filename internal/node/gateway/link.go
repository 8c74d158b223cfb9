package gateway

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// idleTime is the least time for which an unused link stays open.
const idleTime = 5 * time.Second

// link is the MQTT connection of one Caller.
type link struct {
	g     *Gateway
	who   Caller
	token string // a topic level that only this link's generated topics contain

	// The fields client and err are set before connected is closed.
	connected chan struct{}
	client    *client.Client
	err       error
	// Only the goroutine in writeAll publishes, so that no request blocks in a network write.
	outgoing chan *transmission

	// These two fields are guarded by Gateway.mu.
	users   int
	wasUsed bool

	mu      sync.Mutex
	inboxes map[string]chan<- *mqtt.Publish // by topic
	filters map[string]*operation           // subscriptions that last as long as the link
}

func newLink(g *Gateway, who Caller) *link {
	return &link{
		g: g, who: who, token: randomLevel(10), connected: make(chan struct{}), outgoing: make(chan *transmission),
		inboxes: map[string]chan<- *mqtt.Publish{}, filters: map[string]*operation{},
	}
}

// run connects, and passes messages to their inboxes until the link is idle or closed.
func (l *link) run() {
	g := l.g
	defer g.retire(l, false)
	l.client, l.err = client.Dial(g.ctx, client.Options{
		URL: "mqtt://this", CleanStart: true, ClientID: l.who.ClientID, Username: l.who.User, NoWriteTimeout: true,
		Dial: func(context.Context, string, string) (net.Conn, error) { return g.o.Connect(l.who.User != "") },
	})
	close(l.connected)
	if l.err != nil {
		return
	}
	// Closing also ends a write that the broker does not read.
	defer context.AfterFunc(g.ctx, func() { l.client.Close() })()
	g.running.Go(l.writeAll) // exits when the connection ends
	for errors.Is(l.receiveFor(idleTime), context.DeadlineExceeded) && !g.retire(l, true) {
	}
	defer time.AfterFunc(idleTime, func() { l.client.Close() }).Stop()
	_ = l.client.Disconnect(nil) // the connection is closed in any case
}

// receiveFor passes messages to their inboxes, until the duration has passed or the connection has
// ended.
func (l *link) receiveFor(d time.Duration) error {
	ctx, cancel := context.WithTimeout(l.g.ctx, d)
	defer cancel()
	for {
		p, err := l.client.Receive(ctx)
		if err != nil {
			return err
		}
		l.mu.Lock()
		select {
		case l.inboxes[string(p.Topic)] <- p:
		default: // the request has ended, or already has more messages than it needs
		}
		l.mu.Unlock()
	}
}

func (l *link) awaitConnection(ctx context.Context) error {
	select {
	case <-l.connected:
		return l.err
	case <-ctx.Done():
		return errors.New("the broker did not accept the connection in time")
	}
}

func (l *link) hasEnded() bool {
	select {
	case <-l.connected:
		return l.err != nil || l.client.Err() != nil
	default:
		return false
	}
}

// transmission is a list of publishes that go to the broker in order.
type transmission struct {
	ctx     context.Context
	packets []*mqtt.Publish
	// The results of client.Client.StartAll are set before started is closed.
	started chan struct{}
	tokens  []*client.Token
	err     error
}

func (l *link) writeAll() {
	for {
		select {
		case t := <-l.outgoing:
			t.tokens, t.err = l.client.StartAll(t.ctx, t.packets)
			close(t.started)
		case <-l.client.Done():
			return
		}
	}
}

// send hands packets to the broker. It returns the tokens of the first ones, and the result for the
// rest.
func (l *link) send(ctx context.Context, packets []*mqtt.Publish) (tokens []*client.Token, rest Result) {
	const busy = "the message was not sent, because earlier messages are not acknowledged yet"
	t := &transmission{ctx: ctx, packets: packets, started: make(chan struct{})}
	select {
	case l.outgoing <- t:
	case <-l.client.Done():
		return nil, rejection(l.client.Err())
	case <-ctx.Done():
		return nil, Result{Outcome: Rejected, Detail: busy}
	}
	select {
	case <-t.started:
	case <-ctx.Done():
		return nil, resultOf(ctx.Err())
	}
	if t.err == nil || ctx.Err() != nil {
		return t.tokens, Result{Outcome: Rejected, Detail: busy}
	}
	return t.tokens, rejection(t.err)
}

// operation is a SUBSCRIBE or UNSUBSCRIBE in progress. err is set before done is closed.
type operation struct {
	done chan struct{}
	err  error
}

// start calls do on its own goroutine, because do may block in a network write.
func (l *link) start(do func(context.Context) error) *operation {
	o := &operation{done: make(chan struct{})}
	go func() { // exits when the connection ends, at the latest
		defer close(o.done)
		o.err = do(l.g.ctx)
	}()
	return o
}

func (o *operation) wait(ctx context.Context) error {
	select {
	case <-o.done:
		return o.err
	case <-ctx.Done():
		return errors.New("the broker did not confirm the subscription in time")
	}
}

// subscribe starts a subscription that gets neither retained messages nor the link's own.
func (l *link) subscribe(filter string) *operation {
	return l.start(func(ctx context.Context) error {
		const noRetained = 2
		one := mqtt.Subscription{Filter: []byte(filter), QoS: 1, NoLocal: true, RetainHandling: noRetained}
		if err := l.client.SubscribeAll(ctx, &mqtt.Subscribe{Subscriptions: []mqtt.Subscription{one}}); err != nil {
			l.mu.Lock()
			defer l.mu.Unlock()
			delete(l.filters, filter) // the permissions may change
			return fmt.Errorf("the message was not sent: %w", err)
		}
		return nil
	})
}

// listen directs the messages on a topic to inbox, through a subscription to filter. A filter that
// is the topic itself ends with the call of stop. Any other is shared, and stays. stop must be
// called after an error too.
func (l *link) listen(ctx context.Context, name, filter string, inbox chan<- *mqtt.Publish) (stop func(), err error) {
	isShared := filter != name
	l.mu.Lock()
	l.inboxes[name] = inbox
	subscription := l.filters[filter]
	if subscription == nil {
		subscription = l.subscribe(filter)
	}
	if isShared {
		l.filters[filter] = subscription
	}
	l.mu.Unlock()
	return func() {
		l.mu.Lock()
		delete(l.inboxes, name)
		l.mu.Unlock()
		if !isShared {
			l.unsubscribe(filter, subscription)
		}
	}, subscription.wait(ctx)
}

// unsubscribe ends a subscription before the next request can make the same one.
func (l *link) unsubscribe(filter string, subscription *operation) {
	ctx, cancel := context.WithTimeout(l.g.ctx, idleTime)
	defer cancel()
	_ = l.start(func(ctx context.Context) error { // after an error, it ends with the link
		<-subscription.done
		_, err := l.client.Unsubscribe(ctx, filter)
		return err
	}).wait(ctx)
}
