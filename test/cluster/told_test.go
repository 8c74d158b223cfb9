package cluster

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// told is what publishers heard of messages, by payload.
type told struct {
	c       *nodes
	mu      sync.Mutex
	heard   map[string]answer // guarded by mu
	refused int               // guarded by mu
	unknown int               // guarded by mu
}

// answer is what became of a message, as its publisher knows.
type answer struct {
	least, most int // how often it is there
}

// publish sends messages, one after the other, until ctx ends. One of which nobody knows what
// became of it is sent again until it has an answer.
func (a *told) publish(ctx context.Context, publisher int, version mqtt.Version) {
	var conn *client.Client
	for number := 0; ctx.Err() == nil; number++ {
		name := fmt.Sprint("v", version, "/", publisher, "/", number)
		p := mqtt.Publish{Topic: []byte("$queue/orders/" + name), Payload: []byte(name), QoS: 1}
		if version == mqtt.V5 {
			p.Properties.AddUser("dedup-id", name)
		}
		limit, cancel := context.WithTimeout(context.Background(), patience)
		for sent := 0; limit.Err() == nil; {
			var err error
			if conn == nil {
				if conn, err = a.c.connect(limit, publisher, client.Options{Version: version, CleanStart: true}); err != nil {
					conn = nil
					time.Sleep(time.Millisecond)
					continue
				}
			}
			again := p // the client fills in the packet identifier
			err = conn.Publish(limit, &again)
			if sent++; a.note(name, version, sent, err) {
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

// note notes an answer, and gives false if it says nothing about the message.
func (a *told) note(name string, version mqtt.Version, sent int, err error) (final bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	failed := new(client.PublishError)
	switch {
	case err == nil && version == mqtt.V5:
		a.heard[name] = answer{1, 1}
	case err == nil:
		a.heard[name] = answer{1, sent}
	case errors.As(err, &failed):
		a.refused++
		if sent > 1 {
			return false // this time; nobody knows about the time before
		}
		a.heard[name] = answer{0, 0}
	default:
		a.unknown++
		return false
	}
	return true
}

func (a *told) refusals() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.refused
}

// What publishers hear is true when nodes die. A message that was acknowledged is there, one that
// was refused is not, and where nobody knows the connection ends: with its dedup-id the message can
// be sent again, and is there once. 3.1.1 has neither refusals nor a dedup-id, so that the
// connection ends in both cases, and the message may be there as often as it was sent.
func TestPublishersHearTheTruth(t *testing.T) {
	c := start(t, 3, "queues.defaults.partitions=3")
	a := &told{c: c, heard: map[string]answer{}}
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
	// after some seconds without a majority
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
		if n := got[name]; n < want.least || n > want.most {
			t.Errorf("message %s is there %d times, and its publisher heard that it is there %d to %d times", name, n, want.least, want.most)
		}
	}
}

// consume takes all messages, until a last one that is sent now to each partition.
func (a *told) consume(ctx context.Context) map[string]int {
	t := a.c.t
	conn, err := a.c.dial(ctx, 0)
	if err == nil {
		err = conn.SubscribeTo(ctx, 1, "$queue/orders")
	}
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	const keys = 30 // that reach all partitions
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
