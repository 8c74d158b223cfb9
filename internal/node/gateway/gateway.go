// Package gateway publishes and sends requests over MQTT on behalf of the admin API's callers.
//
// Each caller has one in-process connection to the broker, a link, which all of its concurrent HTTP
// requests share. The broker thus applies to them the rules of any other client. A link opens with
// the first request, and closes when it has been idle for some seconds.
package gateway

import (
	"context"
	"crypto/rand"
	"errors"
	"net"
	"strings"
	"sync"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// Options configures a Gateway.
type Options struct {
	// Connect opens an in-process connection. The broker must accept the user name of a connection
	// with asUser without a password, and must not apply ACL rules to any other.
	Connect func(asUser bool) (net.Conn, error)
	// MaxTopicLevels returns the current value of limits.max_topic_levels.
	MaxTopicLevels func() int
}

// Caller identifies the owner of a link.
type Caller struct {
	ClientID string
	User     string // the user whose permissions apply; "" for an unrestricted caller
}

// Gateway holds the links of a node. It is safe for concurrent use.
type Gateway struct {
	o       Options
	suffix  string // makes client IDs unique in the cluster
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu    sync.Mutex
	links map[Caller]*link
}

// New returns a Gateway, which must be closed.
func New(o Options) *Gateway {
	g := &Gateway{o: o, suffix: randomLevel(6), links: map[Caller]*link{}}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	return g
}

// Close closes all links. Requests in progress end with the outcome Unknown.
func (g *Gateway) Close() {
	g.mu.Lock()
	g.cancel()
	g.mu.Unlock()
	g.running.Wait()
}

// Unrestricted returns the Caller for a name that has a role of the admin API. Its client ID is
// admin/NAME/ and six random characters, so the history shows who has published a message.
func (g *Gateway) Unrestricted(name string) Caller {
	return Caller{ClientID: "admin/" + message.EscapeText(name) + "/" + g.suffix}
}

// randomLevel returns a random topic level of at most 26 characters, with 5 bits in each.
func randomLevel(length int) string { return strings.ToLower(rand.Text()[:length]) }

var errStopping = errors.New("the node is stopping")

// acquire returns the connected link of a caller. The link stays open until release is called.
func (g *Gateway) acquire(ctx context.Context, who Caller) (*link, error) {
	g.mu.Lock()
	if g.ctx.Err() != nil {
		g.mu.Unlock()
		return nil, errStopping
	}
	l := g.links[who]
	if l == nil || l.hasEnded() {
		l = newLink(g, who)
		g.links[who] = l
		g.running.Go(l.run) // exits when the link is idle or closed
	}
	l.users, l.wasUsed = l.users+1, true
	g.mu.Unlock()
	err := l.awaitConnection(ctx)
	if err != nil {
		g.release(l)
		return nil, err
	}
	return l, nil
}

func (g *Gateway) release(l *link) {
	g.mu.Lock()
	defer g.mu.Unlock()
	l.users--
}

// retire removes a link, unless keepsBusy is true and the link was used since the previous call. It
// reports whether the link is gone.
func (g *Gateway) retire(l *link, keepsBusy bool) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if keepsBusy && (l.users > 0 || l.wasUsed) {
		l.wasUsed = false
		return false
	}
	if g.links[l.who] == l {
		delete(g.links, l.who)
	}
	return true
}
