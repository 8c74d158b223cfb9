package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// addRaces adds subscriptions that race with retained messages, clients that return under a new ID,
// and in some plans a large message with many subscribers.
func (c combiner) addRaces() {
	for range 2 {
		c.addClient("racer", PlannedClient{Role: racer, QoS: 1 + byte(c.r.IntN(2)), Topic: "race/", Persistent: !c.oneIn(4), Interval: c.between(time.Second, 3*time.Second)})
	}
	for range 2 + c.r.IntN(3) {
		c.addClient("stranger", PlannedClient{Role: presenceClient, QoS: 1, Topic: "is/", NewIDs: true, Persistent: c.oneIn(2), OfflineFor: c.between(0, 6*time.Second)})
	}
	c.addClient("watcher", PlannedClient{Role: subscriber, QoS: 1, Topic: "is/#", Persistent: true})
	if c.Nodes < 5 {
		c.Faults = append(c.Faults, c.newFault(pick(c.r, kill, restart), c.between(0, 6*time.Second)))
	}
	if !c.oneIn(4) {
		return
	}
	// The subscribers share three shards, so that each copy has several of them.
	c.SegmentSize = 4 << 20
	qos := 1 + byte(c.r.IntN(2))
	for _, name := range namesInShards("device", 12, 3) {
		c.addClient("", withReconnects(c.r, 2, PlannedClient{Role: subscriber, QoS: qos, Topic: "firmware", Persistent: true}))
		c.Clients[len(c.Clients)-1].Name = name
	}
	c.addClient("publisher", PlannedClient{Role: publisher, QoS: qos, Topic: "firmware", Size: 270 << 10, Interval: answerTime / 2, Persistent: true, Window: 2})
}

// namesInShards returns count client IDs that belong to the first few session shards.
func namesInShards(prefix string, count, shards int) (names []string) {
	for i := 0; len(names) < count; i++ {
		name := fmt.Sprint(prefix, i)
		if sessionstore.ShardOf(name) < shards {
			names = append(names, name)
		}
	}
	return names
}

// missedRetained is a retained message that a connected subscriber did not get within answerTime.
type missedRetained struct {
	client *PlannedClient
	topic  string
	from   time.Time
}

// runRacer subscribes to new topics while a writer publishes their first retained message.
func (w *World) runRacer(p *PlannedClient) {
	for round := 0; w.publishCtx.Err() == nil; round++ {
		writer, _ := w.dial(&PlannedClient{Name: p.Name + "-writer", Node: round}, w.publishCtx, client.Options{CleanStart: true})
		reader, _ := w.dial(p, w.publishCtx, p.session(client.Options{}))
		if writer != nil && reader != nil {
			w.race(p, writer, reader, round)
		}
		for _, c := range []*client.Client{writer, reader} {
			if c != nil {
				c.Disconnect(nil)
			}
		}
		wait(w.publishCtx, p.Interval)
	}
}

func (w *World) race(p *PlannedClient, writer, reader *client.Client, round int) {
	topic, began := fmt.Sprint(p.Topic, p.Name, "/", round), time.Now()
	published := make(chan error, 1)
	time.AfterFunc(time.Duration(round%4)*usualDelay/2, func() {
		published <- writer.Publish(w.runCtx, &mqtt.Publish{Topic: []byte(topic), QoS: p.QoS, Retain: true, Payload: []byte("first")})
	})
	err := reader.SubscribeTo(w.runCtx, p.QoS, topic)
	if errors.Join(err, <-published) != nil {
		return
	}
	ctx, cancel := context.WithTimeout(w.runCtx, answerTime)
	defer cancel()
	for {
		m, err := reader.Receive(ctx)
		if err != nil {
			break
		}
		if string(m.Topic) == topic {
			return
		}
	}
	if reader.Err() == nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.missed = append(w.missed, missedRetained{p, topic, began})
	}
}

// checkRaces checks ruleRace. A subscription that is made during an outage can miss messages. The
// caller holds mu.
func (w *World) checkRaces() {
	for _, m := range w.missed {
		if w.findPropagation(m.from).Equal(m.from) {
			w.report.addViolation(ruleRace, m.client.Name, fmt.Sprintf("%s subscribes to %s at %s, and does not get its retained message", m.client.Name, m.topic, w.report.formatTime(m.from)))
		}
	}
}

// checkLastStatus checks that no subscriber has received a will after the status of the open
// connection s without receiving that status again. The caller holds mu.
func (w *World) checkLastStatus(s *presenceConnection) {
	received := map[*PlannedClient][]string{}
	for _, v := range w.connections {
		if v.client.Topic != "is/#" || !v.client.Persistent && !v.until.IsZero() {
			continue
		}
		for _, text := range v.status {
			if strings.HasPrefix(text, s.client.Name+" ") {
				received[v.client] = append(received[v.client], text)
			}
		}
	}
	for watcher, list := range received {
		last := list[len(list)-1]
		if slices.Contains(list, s.onlinePayload()) && strings.Contains(last, " is gone ") {
			w.report.addViolation(ruleWill, s.client.Name+" "+watcher.Name, fmt.Sprintf("%s is connected, but %s has received %q", s.client.Name, watcher.Name, list))
		}
	}
}
