package broker

import (
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// shareRig is a shard owner with the default limits. The test drives its SessionShare.
type shareRig struct {
	*sessionOwner
	share *SessionShare
	level atomic.Int64
	sent  map[string]int
}

func newShareRig(t *testing.T, level feature.Level) *shareRig {
	r := &shareRig{sessionOwner: newOwner(t), sent: map[string]int{}}
	r.share = &SessionShare{b: r.Broker}
	r.level.Store(int64(level))
	r.UseFeatureLevel(func() feature.Level { return feature.Level(r.level.Load()) })
	l := *r.limits.Load()
	s := &l.Session
	s.MaxQueued, s.MaxQueuedBytes = session.BaseMaxQueued, session.BaseMaxQueuedBytes
	s.IsMaxQueuedAuto, s.IsMaxQueuedBytesAuto, s.IsExpiryAuto = true, true, true
	r.SetLimits(&l)
	return r
}

// leaveSession creates an offline session that subscribes to its own client ID.
func (r *shareRig) leaveSession(id string, expiry uint32) {
	p := r.dial(r.t, mqtt.V5, id, func(c *mqtt.Connect) {
		keep(c)
		c.Properties.SessionExpiry = expiry
	})
	p.subscribe(id, 1)
	r.leave(id, p)
}

// send queues numbered messages of the given size for a session, and waits until they are stored.
func (r *shareRig) send(id string, count, size int) {
	for ; count > 0; count -= 1000 {
		r.poller.Turn(func(t *netpoll.Turn) {
			for range min(count, 1000) {
				m := &message.Message{Topic: []byte(id), QoS: 1, Payload: fmt.Appendf(nil, "%0*d", size, r.sent[id])}
				if _, err := r.worker(t).Begin(m).publish(); err != nil {
					r.t.Error(err)
				}
				r.sent[id]++
			}
		})
		r.awaitShard(r.sessions.Shard(sessionstore.ShardOf(id)))
	}
}

func (r *shareRig) expectQueued(when string, want map[string]int) {
	r.t.Helper()
	for id, n := range want {
		if got := r.Shards.findClient(id).load(); got != n {
			r.t.Errorf("%s: %s has %d messages, want %d", when, id, got, n)
		}
	}
}

func (r *shareRig) reopen(id string) {
	r.awaitShard(r.sessions.Shard(sessionstore.ShardOf(id)))
	r.open(r.shut(id))
}

func (r *shareRig) expiryOf(id string) uint32 {
	c := r.Shards.findClient(id)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sess.ExpiryInterval()
}

// At their share, the sessions drop as much as is added, from the longest queue. They drop nothing
// for a foreign file, a share that shrinks or a shard that opens.
func TestShareOnlyStopsGrowth(t *testing.T) {
	r := newShareRig(t, feature.Keep)
	r.leaveSession("dead", 3600)
	r.leaveSession("lamp", 3600)
	disk := func(free, taken int64) {
		r.share.enforce(diskShare{SessionRoom: SessionRoom{Free: free, Taken: taken}, size: 100}, 0, r.Now())
	}
	r.send("dead", 1000, 4996)
	disk(101, 0)
	r.send("dead", 100, 4996)
	disk(0, 101)
	disk(1, 0)
	disk(1, 0)
	r.expectQueued("without growth", map[string]int{"dead": 1100})
	r.send("dead", 7, 4996)
	r.send("lamp", 3, 4996)
	disk(1, 0)
	disk(1, 0)
	r.expectQueued("after growth", map[string]int{"dead": 1097, "lamp": 3})
	r.reopen("dead")
	disk(1, 0)
	r.until("the queue is loaded", func() bool { return r.Shards.findClient("dead").load() == 1097 })
	disk(1, 0)
	disk(1, 0)
	r.expectQueued("after a failover", map[string]int{"dead": 1097, "lamp": 3})
	if s := r.share.Status(); s.Disk < 1 || s.HeaviestSession != "dead" || r.drops.Count(drop.SessionShareFull) != 10 {
		t.Errorf("status %+v after %d drops", s, r.drops.Count(drop.SessionShareFull))
	}
	if first, _ := strconv.Atoi(string(r.resume("dead").next().Payload)); first != 10 {
		t.Errorf("the first message is number %d", first)
	}
}

// A device that was connected recently keeps its commands, although it has the longest queue.
func TestRecentSessionIsSpared(t *testing.T) {
	r := newShareRig(t, feature.Keep)
	for i := range 50 {
		r.leaveSession(fmt.Sprint("gone", i), 3600)
		r.send(fmt.Sprint("gone", i), 2, 50_000)
	}
	left := r.Now()
	r.until("the clock has advanced", func() bool { return r.Now() > left+10 })
	r.leaveSession("lamp", 3600)
	r.share.enforce(diskShare{size: 1}, 0, r.Now())
	r.send("lamp", 6, 50_000)
	r.share.enforce(diskShare{size: 1}, 0, r.Now())
	r.expectQueued("at the share", map[string]int{"lamp": 6})
	if n := r.drops.Count(drop.SessionShareFull); n == 0 {
		t.Error("no other session has given way")
	}
}

func TestMemoryBudgetStopsGrowth(t *testing.T) {
	const budget = 50_000
	r := newShareRig(t, feature.Keep)
	r.leaveSession("dead", 3600)
	for range 10 {
		r.share.enforce(diskShare{}, budget, r.Now())
		r.send("dead", 2000, 8)
	}
	r.share.enforce(diskShare{}, budget, r.Now())
	r.share.enforce(diskShare{}, budget, r.Now())
	if used := r.share.Status().Memory; used < 0.9 || used > 1.05 {
		t.Errorf("%.2f of the budget is used", used)
	}
}

func TestHeaviestUserGivesWay(t *testing.T) {
	var queues []sharedQueue
	for i, bytes := range []int64{500, 400, 300, 100} {
		queues = append(queues, sharedQueue{owner: queueOwner{user: fmt.Sprint(i == 0)}, bytes: bytes})
	}
	for excess, want := range map[int64][]int64{50: {0, 50, 0, 0}, 200: {0, 150, 50, 0}, 500: {100, 250, 150, 0}} {
		if got := planCuts(queues, excess, bytesOf, true); !slices.Equal(got, want) {
			t.Errorf("an excess of %d cuts %v, want %v", excess, got, want)
		}
	}
}

// Only a disk that stays short ends sessions: those that were offline for a week, oldest first.
func TestAbandonedSessionsGiveWay(t *testing.T) {
	r := newShareRig(t, feature.Keep)
	ids := []string{"first", "second", "third"}
	for _, id := range ids {
		r.leaveSession(id, session.Never)
		r.send(id, 2, 600_000)
	}
	now := r.Now()
	step := func(after time.Duration, isShort bool, ended int) {
		t.Helper()
		now += after.Milliseconds()
		r.share.enforce(diskShare{SessionRoom: SessionRoom{IsShort: isShort}}, 0, now)
		for i, id := range ids {
			if isGone := r.find(id) == nil; isGone != (i < ended) {
				t.Fatalf("%s is gone: %v", id, isGone)
			}
		}
	}
	step(0, true, 0)
	step(6*24*time.Hour, true, 0)
	if s := r.share.Status(); s.OldestSession != "first" || s.GivesUpIn.Round(time.Hour) != 24*time.Hour {
		t.Errorf("status %+v", s)
	}
	step(30*24*time.Hour, false, 0)
	step(time.Second, true, 0)
	step(time.Minute, true, 1)
	step(time.Second, true, 1)
	step(time.Minute, true, 2)
	step(time.Minute, false, 2)
	if n := r.drops.Count(drop.SessionAbandoned); n != 4 {
		t.Errorf("%d drops were reported", n)
	}
}

// The old limits apply until the feature level rises. Then they end for existing sessions too,
// loaded or not, but a client can still ask for exactly the old expiry.
func TestLimitsFollowFeatureLevel(t *testing.T) {
	r := newShareRig(t, feature.Base)
	r.leaveSession("loaded", session.Never)
	r.leaveSession("stored", session.Never)
	r.send("loaded", 1010, 8)
	r.expectQueued("at level 0", map[string]int{"loaded": 1000})
	if got := r.expiryOf("loaded"); got != session.BaseExpiry {
		t.Errorf("the expiry at level 0 is %d", got)
	}
	shard := r.shut("stored")
	r.level.Store(int64(feature.Keep))
	r.open(shard)
	r.send("loaded", 10, 8)
	r.expectQueued("at level 1", map[string]int{"loaded": 1010})
	r.leaveSession("exact", session.BaseExpiry)
	for id, want := range map[string]uint32{"loaded": session.Never, "stored": session.Never, "exact": session.BaseExpiry} {
		before := r.expiryOf(id)
		if r.reopen(id); before != want || r.expiryOf(id) != want {
			t.Errorf("%s has the expiry %d, and %d after a failover", id, before, r.expiryOf(id))
		}
	}
}

// A shard serves a long session before it has loaded the queue. Nothing is lost or reordered.
func TestLongSessionLoadsInBackground(t *testing.T) {
	const stored = 20_000
	r := newShareRig(t, feature.Keep)
	r.leaveSession("backend", 3600)
	r.send("backend", stored, 8)
	r.queueReads <- struct{}{} // holds back the background load
	r.reopen("backend")
	r.send("backend", 10, 8)
	if n := r.find("backend").load(); n > stored/4 {
		t.Errorf("%d messages were loaded before the shard was served", n)
	}
	p := r.resume("backend")
	for i := range stored + 10 {
		if i == 100 {
			<-r.queueReads
		}
		if got, _ := strconv.Atoi(string(p.next().Payload)); got != i {
			t.Fatalf("got message %d, want %d", got, i)
		}
	}
}

// A long session that ends, loaded or not, reports all its messages and never returns.
func TestLongSessionEnds(t *testing.T) {
	const stored = session.LongQueue + 100
	for _, isLoading := range []bool{false, true} {
		r := newShareRig(t, feature.Keep)
		r.leaveSession("backend", 3600)
		r.send("backend", stored, 8)
		r.queueReads <- struct{}{}
		if isLoading {
			r.reopen("backend")
		}
		if found, err := r.Disconnect(t.Context(), "backend", true); !found || err != nil {
			t.Fatal(found, err)
		}
		<-r.queueReads
		r.until("all messages are reported", func() bool { return r.drops.Count(drop.SessionEnded) == stored })
		shard := sessionstore.ShardOf("backend")
		r.Shards.Close([]*sessionstore.Shard{r.sessions.Shard(shard)}, nil)
		if r.open(shard); r.Shards.findClient("backend") != nil {
			t.Error("the session has returned")
		}
	}
}

func TestSessionNearExplicitLimitIsListed(t *testing.T) {
	r := newShareRig(t, feature.Base)
	r.leaveSession("full", 3600)
	r.send("full", 800, 8)
	r.leaveSession("capped", session.Never)
	r.send("capped", 1, 8)
	r.share.enforce(diskShare{}, 0, r.Now()+(6*24*time.Hour).Milliseconds())
	got := r.share.Status().Filling
	if len(got) != 2 || got[0].Limit != LimitOfExpiry || got[0].Left.Round(time.Hour) != 24*time.Hour || got[1] != (FillingSession{"full", LimitOfMessages, 1000, 0.8, 0}) {
		t.Errorf("got %+v", got)
	}
}
