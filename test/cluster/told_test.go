package cluster

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// outcomeLog records the outcomes that publishers saw, by payload.
type outcomeLog struct {
	c       *nodes
	mu      sync.Mutex
	heard   map[string]answer // guarded by mu
	refused int               // guarded by mu
	unknown int               // guarded by mu
}

// answer is the outcome of a message as seen by its publisher.
type answer struct {
	least, limit int // bounds on the number of stored copies
}

// publish sends messages sequentially until ctx is canceled. A message with an unknown outcome is
// resent until it is answered.
func (l *outcomeLog) publish(ctx context.Context, publisher int, version mqtt.Version) {
	var conn *client.Client
	for number := 0; ctx.Err() == nil; number++ {
		name := fmt.Sprint("v", version, "/", publisher, "/", number)
		p := mqtt.Publish{Topic: []byte("$queue/orders/" + name), Payload: []byte(name), QoS: 1}
		if version == mqtt.V5 {
			p.Properties.AddUser("dedup-id", name)
		} else {
			// When a leader fails, the node itself may repeat a QoS 1 message without a dedup-id.
			p.QoS = 2
		}
		limit, cancel := context.WithTimeout(context.Background(), testTimeout)
		for sent := 0; limit.Err() == nil; {
			var err error
			if conn == nil {
				if conn, err = l.c.connect(limit, publisher, client.Options{Version: version, CleanStart: true}); err != nil {
					conn = nil
					time.Sleep(time.Millisecond)
					continue
				}
			}
			again := p // the client fills in the packet identifier
			err = conn.Publish(limit, &again)
			if sent++; l.record(name, version, sent, err) {
				break
			}
			if failed := new(client.PublishError); !errors.As(err, &failed) {
				_ = conn.Close()
				conn = nil
			}
		}
		cancel()
	}
	if conn != nil {
		_ = conn.Close()
	}
}

// record records the result of a publish. It returns false if the outcome is unknown.
func (l *outcomeLog) record(name string, version mqtt.Version, sent int, err error) (final bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	failed := new(client.PublishError)
	switch {
	case err == nil && version == mqtt.V5:
		l.heard[name] = answer{1, 1}
	case err == nil:
		l.heard[name] = answer{1, sent}
	case errors.As(err, &failed):
		l.refused++
		if sent > 1 {
			return false // this attempt was rejected, but an earlier one may have been stored
		}
		l.heard[name] = answer{0, 0}
	default:
		l.unknown++
		return false
	}
	return true
}

func (l *outcomeLog) refusals() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.refused
}

// Publish outcomes stay accurate when nodes die. An acknowledged message is stored, and a rejected
// one is not. An unknown outcome closes the connection; the message can be resent with its dedup-id
// and is stored once. MQTT 3.1.1 has neither rejections nor a dedup-id, so the connection closes in
// both cases, and a message may be stored as often as it was sent.
func TestPublishOutcomesAreAccurate(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "queues.defaults.partitions=3")
	a := &outcomeLog{c: c, heard: map[string]answer{}}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var publishing sync.WaitGroup
	for i := range 9 {
		publishing.Go(func() { a.publish(ctx, i, []mqtt.Version{mqtt.V5, mqtt.V5, mqtt.V311}[i/3]) })
	}
	for i := range 3 {
		time.Sleep(200 * time.Millisecond)
		c.kill(i)
		time.Sleep(200 * time.Millisecond)
		c.up(i)
	}
	c.kill(1, 2)
	// Publishes are rejected after a few seconds without a quorum.
	for limit := within(t); a.refusals() < 3; time.Sleep(20 * time.Millisecond) {
		if limit.Err() != nil {
			t.Fatal("nothing was refused while two of three nodes were down")
		}
	}
	c.up(1, 2)
	stop()
	publishing.Wait()
	t.Logf("%d messages; %d answers said no, and %d times there was none", len(a.heard), a.refused, a.unknown)
	got := a.consume(within(t))
	for name, want := range a.heard {
		if n := got[name]; n < want.least || n > want.limit {
			t.Errorf("message %s is there %d times, and its publisher heard that it is there %d to %d times", name, n, want.least, want.limit)
		}
	}
}

// consume sends a final marker to each partition and receives all messages up to the markers.
func (l *outcomeLog) consume(ctx context.Context) map[string]int {
	t := l.c.t
	conn, err := l.c.dial(ctx, 0)
	if err == nil {
		err = conn.SubscribeTo(ctx, 1, "$queue/orders")
	}
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	const keys = 30 // enough to cover all partitions
	for i := range keys {
		if err := conn.Publish(ctx, &mqtt.Publish{Topic: []byte("$queue/orders/last/" + strconv.Itoa(i)), Payload: []byte("last"), QoS: 1}); err != nil {
			t.Fatal(err)
		}
	}
	got := map[string]int{}
	for got["last"] < keys {
		m, err := conn.Receive(ctx)
		if err != nil {
			t.Fatal(err)
		}
		got[string(m.Payload)]++
	}
	return got
}
