package broker

import (
	"runtime"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// sysTree publishes the broker's statistics under $SYS/broker, using the same topics as Mosquitto.
// Unchanged values are not republished.
type sysTree struct {
	b     *Broker
	since time.Time
	last  map[string]string
	// loads holds the 1, 5 and 15 minute moving averages of each rate.
	loads    map[string]*insight.LoadAverage
	maximums map[string]uint64
}

func newSysTree(b *Broker) *sysTree {
	return &sysTree{b: b, since: time.Now(), last: map[string]string{}, loads: map[string]*insight.LoadAverage{}, maximums: map[string]uint64{}}
}

// run publishes the statistics once per interval until stop is closed.
func (s *sysTree) run(interval time.Duration, stop <-chan struct{}) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		s.publish(interval)
		select {
		case <-stop:
			return
		case <-tick.C:
		}
	}
}

func (s *sysTree) publish(interval time.Duration) {
	values := s.values()
	s.addRates(values, interval)
	s.b.poller.Turn(func(t *netpoll.Turn) {
		w := s.b.worker(t)
		for name, v := range values {
			if s.last[name] == v {
				continue
			}
			s.last[name] = v
			m := &message.Message{Topic: []byte("$SYS/broker/" + name), Payload: []byte(v), Retain: true}
			_, _ = w.Begin(m).publish() // if the retained store is full, the old value stays
		}
	})
}

func (s *sysTree) values() map[string]string {
	b := s.b
	v := map[string]string{
		"version": "millrace version " + b.o.Version,
		"node":    b.o.Node,
		"uptime":  strconv.FormatInt(int64(time.Since(s.since).Seconds()), 10) + " seconds",
	}
	set := func(name string, n uint64) { v[name] = strconv.FormatUint(n, 10) }
	total, connected := uint64(b.clients.count()), uint64(max(0, b.connected.Load()))
	set("clients/total", total)
	set("clients/connected", connected)
	set("clients/active", connected)
	set("clients/disconnected", total-min(total, connected))
	set("clients/inactive", total-min(total, connected))
	set("clients/expired", b.Count(SessionsExpired))
	s.updateMaximum(v, "clients/maximum", connected)
	set("subscriptions/count", uint64(b.router.Counts().Subscriptions))
	set("retained messages/count", uint64(b.Retained.store.Len()))
	set("store/messages/count", uint64(b.Retained.store.Len()))
	set("store/messages/bytes", uint64(b.Retained.store.Bytes()))
	set("messages/received", b.Count(PacketsReceived))
	set("messages/sent", b.Count(PacketsSent))
	set("bytes/received", b.Count(BytesReceived))
	set("bytes/sent", b.Count(BytesSent))
	set("publish/messages/received", b.Count(PublishReceived0)+b.Count(PublishReceived1)+b.Count(PublishReceived2))
	set("publish/messages/sent", b.Count(PublishSent0)+b.Count(PublishSent1)+b.Count(PublishSent2))
	set("publish/messages/dropped", b.drops.Total())
	set("publish/bytes/received", b.Count(PublishBytesReceived))
	set("publish/bytes/sent", b.Count(PublishBytesSent))
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	set("heap/current size", m.HeapAlloc)
	s.updateMaximum(v, "heap/maximum size", m.HeapAlloc)
	return v
}

func (s *sysTree) updateMaximum(v map[string]string, name string, n uint64) {
	s.maximums[name] = max(s.maximums[name], n)
	v[name] = strconv.FormatUint(s.maximums[name], 10)
}

// addRates adds the load/... topics to v. They are per-minute rates averaged over 1, 5 and 15
// minutes.
func (s *sysTree) addRates(v map[string]string, interval time.Duration) {
	b := s.b
	for name, total := range map[string]uint64{
		"messages/received": b.Count(PacketsReceived),
		"messages/sent":     b.Count(PacketsSent),
		"publish/received":  b.Count(PublishReceived0) + b.Count(PublishReceived1) + b.Count(PublishReceived2),
		"publish/sent":      b.Count(PublishSent0) + b.Count(PublishSent1) + b.Count(PublishSent2),
		"publish/dropped":   b.drops.Total(),
		"bytes/received":    b.Count(BytesReceived),
		"bytes/sent":        b.Count(BytesSent),
		"sockets":           b.Count(ConnectsAccepted) + b.Count(ConnectsRefused),
		"connections":       b.Count(ConnectsAccepted),
	} {
		avg := s.loads[name]
		if avg == nil {
			avg = new(insight.LoadAverage)
			s.loads[name] = avg
		}
		avg.Update(total, interval)
		for i, minutes := range insight.LoadWindows {
			v["load/"+name+"/"+strconv.Itoa(minutes)+"min"] = strconv.FormatFloat(avg.PerMinute[i], 'f', 2, 64)
		}
	}
}
