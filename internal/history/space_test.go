package history

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

const testCapacity = 4 << 20

// spaceRig is a rig whose log has a capacity, and whose payloads are incompressible.
type spaceRig struct {
	*rig
	noise *rand.ChaCha8
}

func inSpaceRig(t *testing.T, test func(g spaceRig)) {
	inRig(t, func(g *rig) {
		s := spaceRig{g, rand.NewChaCha8([32]byte{})}
		g.start(1, Options{MaxAge: time.Hour, Usage: func() Usage { return Usage{Used: s.used(), Capacity: testCapacity} }})
		test(s)
	})
}

func (g spaceRig) used() int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return int64(g.log.BytesBetween(g.log.first, uint64(len(g.log.blocks))))
}

func (g spaceRig) publish(user string, client uint64, name string, size int) {
	m := &message.Message{Sender: client, Topic: []byte(name), Payload: make([]byte, size)}
	g.noise.Read(m.Payload)
	g.nodes[1].AddFrom(int(client%2), now(), "c", user, m, 0)
	time.Sleep(time.Millisecond)
	synctest.Wait()
}

// count returns the number of recorded messages on a topic.
func (g spaceRig) count(name string) int {
	g.Cut(g.t.Context())
	page, _ := g.Find(g.t.Context(), &Query{Filter: name, Until: now(), Limit: 1000})
	return len(page.List)
}

// No flood makes the log exceed its capacity, which would evict the messages of others. The others
// are still recorded, and the flood is recorded again once there is space.
func TestHeavyPublishersAreOmittedFirst(t *testing.T) {
	for name, c := range map[string]struct {
		user                    string
		size                    int
		newClients, otherTopics bool
	}{
		"camera":                  {"home", 100_000, true, true},
		"user with changing IDs":  {"cam", 4000, true, true},
		"client of the same user": {"home", 4000, false, true},
		"topic of the same user":  {"home", 4000, true, false},
	} {
		inSpaceRig(t, func(g spaceRig) {
			g.publish("home", 1, "door", 10)
			for i := range 3 * testCapacity / c.size {
				client, topic := uint64(2), "flood"
				if c.newClients {
					client += uint64(i)
				}
				if c.otherTopics {
					topic = fmt.Sprint("flood/", i)
				}
				if g.publish(c.user, client, topic, c.size); g.used() < testCapacity/2 && g.nodes[1].Counts()[dropped] > 0 {
					t.Fatalf("%s: messages are omitted while the log has space", name)
				}
			}
			g.publish("home", 1, "door", 10)
			if n := g.count("door"); n != 2 || g.used() > testCapacity {
				t.Errorf("%s: %d of 2 light messages, and %d bytes in the log", name, n, g.used())
			}
			g.mu.Lock()
			g.log.first = uint64(len(g.log.blocks))
			g.mu.Unlock()
			time.Sleep(2 * reviewInterval)
			if g.publish(c.user, 2, "flood", c.size); g.count("flood") != 1 {
				t.Errorf("%s: not recorded although the log is empty", name)
			}
		})
	}
}

// A client's small messages are recorded while its large ones are omitted.
func TestSmallMessagesOfCameraAreRecorded(t *testing.T) {
	inSpaceRig(t, func(g spaceRig) {
		for range 100 {
			g.publish("", 1, "frigate/snapshot", 150_000)
			g.publish("", 1, "frigate/events", 1500)
		}
		if n := g.count("frigate/events"); n != 100 || g.used() > testCapacity {
			t.Errorf("%d of 100 events, and %d bytes in the log", n, g.used())
		}
		if page, _ := g.Find(g.t.Context(), &Query{Filter: "frigate/events", Until: now(), Cut: g.Cut(g.t.Context())}); len(page.Gaps) > 0 {
			t.Errorf("the events have gaps: %v", page.Gaps)
		}
	})
}

// If there are no other messages to protect, everything is recorded.
func TestOnlyPublisherIsNeverOmitted(t *testing.T) {
	for _, size := range []int{4000, 100_000} {
		inSpaceRig(t, func(g spaceRig) {
			for range 2 * testCapacity / size {
				g.publish("", 1, "flood", size)
			}
			if g.Cut(g.t.Context()); g.nodes[1].Counts()[dropped] > 0 {
				t.Errorf("stored and dropped messages of %d bytes: %d", size, g.nodes[1].Counts())
			}
		})
	}
}
