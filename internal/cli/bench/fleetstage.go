package bench

import (
	"strconv"

	"github.com/millrace-mq/millrace/mqtt"
)

// stormPending is the number of concurrent connection attempts per worker in EventReconnect.
const stormPending = 5000

// eventOutcome is the result of a fleet event on one worker.
type eventOutcome struct {
	Completed uint64 `json:"completed"` // connections, broadcast deliveries or wills
	End       int64  `json:"end"`       // time of the last one
}

// latencySample is the scheduled time and the latency of a bystander's message, in nanoseconds.
type latencySample struct{ due, latency int64 }

func formatBroadcastTopic(base string) string { return base + "/all" }

func formatStatusTopic(base string, device int) string {
	return base + "/" + strconv.Itoa(device) + "/status"
}

// makeFleetPayload returns the payload of a device's will or of a broadcast.
func makeFleetPayload(g *clientGroupState, device int, due int64) []byte {
	b := make([]byte, stampSize)
	putStamp(b, uint32(device), 0, due)
	return append(b, g.readings.Of(uint32(device), 0)...)
}

// publishFromBackEnd publishes a message if the back end is connected.
func (e *eventLoop) publishFromBackEnd(head mqtt.PublishHead, topic string, payload []byte) {
	if c := &e.clients[0]; c.state == stateUp {
		head.Expiry = -1
		e.out = mqtt.AppendPublish(e.out[:0], e.plan.Target.Version, head, []byte(topic), nil, payload)
		e.write(c, e.out)
	}
}

// eventStage runs a fleet event on a worker that simulates devices or the back end. The stage
// reports its outcome, and then keeps its clients connected until the coordinator ends the event.
type eventStage struct {
	e        *eventLoop
	group    *clientGroupState // the only group of the worker
	start    int64
	dialler  dialler
	storm    *stormDialler // replaces dialler in EventStorm
	expected uint64
	seen     bitset // devices whose broadcast or will has arrived
	outcome  eventOutcome
	reported bool
}

// startEvent triggers the event of the current stage.
func startEvent(e *eventLoop, start int64) *eventStage {
	g := &e.groups[0]
	s := &eventStage{e: e, group: g, start: start}
	switch event := e.stage.Event; {
	case event == EventStorm:
		s.storm = newStormDialler(e, start)
		s.expected = uint64(len(s.storm.queue))
	case event == EventConnect, event == EventReconnect:
		s.dialler = newDialler(e, e.stage.Groups, e.stage.Rate, start)
		s.expected = uint64(len(s.dialler.list))
		if event == EventReconnect {
			s.dialler.maxPending = stormPending
		}
	case event == EventBroadcast && g.Role == roleBackEnd:
		e.publishFromBackEnd(mqtt.PublishHead{QoS: g.QoS, PacketID: e.nextPacketID()}, formatBroadcastTopic(g.Base), makeFleetPayload(g, 0, start))
	case event == EventBroadcast:
		s.expected = uint64(e.up)
	case event == EventDisconnect && g.Role == roleBackEnd:
		s.expected = uint64(e.plan.Devices)
	case event == EventDisconnect:
		for i := range e.clients {
			e.disconnect(&e.clients[i], true)
		}
	}
	s.outcome.End = max(e.clock.now(), start+int64(e.stage.Duration))
	return s
}

// nextPacketID counts a message of the back end as sent and returns its packet identifier.
func (e *eventLoop) nextPacketID() uint16 {
	e.counters.Sent++
	return uint16(e.counters.Sent%packetIDs + 1)
}

func (s *eventStage) step(now int64) (int64, bool) {
	e := s.e
	if s.reported {
		return farFuture, e.eventEnded
	}
	next := s.dialler.step(now)
	if s.storm != nil {
		next, s.reported = s.storm.step(now)
		if s.reported && s.outcome.Completed < s.expected {
			s.outcome.End = now
		}
	} else if len(s.dialler.list) > 0 {
		s.reported = s.dialler.next == len(s.dialler.list) && len(e.pending) == 0
	} else {
		s.reported = now >= s.outcome.End && (s.outcome.Completed >= s.expected || now-e.lastActivity > int64(e.stage.Drain))
	}
	if s.reported {
		e.reportEvent(s.outcome)
	}
	return next, false
}

// recordMessage counts a broadcast or a will, unless it is a duplicate or from an earlier event.
func (s *eventStage) recordMessage(c *client, payload []byte) {
	if !s.group.readings.isIntact(payload) {
		s.e.errors["received a corrupt broadcast message or will message"]++
		return
	}
	device, _, due := stamp(payload)
	current := s.e.stage.Event == EventDisconnect && int(device) < s.e.plan.Devices
	if s.group.Role == roleDevice {
		device, current = c.index, due == s.start
	}
	if current && s.seen.add(device) {
		s.outcome = eventOutcome{s.outcome.Completed + 1, s.e.now}
	}
}

func (s *eventStage) changed(c *client, up bool) {
	switch {
	case up && s.seen.add(c.index):
		s.outcome = eventOutcome{s.outcome.Completed + 1, s.e.now}
	case !up && s.storm != nil && !s.reported:
		s.storm.retry(c)
	}
}

func (s *eventStage) interrupt() bool {
	if !s.reported {
		s.e.reportEvent(eventOutcome{s.outcome.Completed, s.e.clock.now()})
	}
	return false
}

func (s *eventStage) progress(now int64) float64 {
	switch {
	case s.e.stage.Duration > 0:
		return timeProgress(s.e, now)
	case s.expected == 0:
		return 1
	}
	return float64(s.outcome.Completed) / float64(s.expected)
}

// takeEventLatency returns the latencies of the bystander messages that were scheduled before the
// event ended, and discards all samples.
//
// The samples cannot be filtered as they arrive, because the end of the event is known only in
// hindsight. The event ends with its last completed connection or delivery, but a worker may keep
// waiting after that for a message that never arrives.
func (e *eventLoop) takeEventLatency() histogram {
	if len(e.samples) == 0 {
		return histogram{}
	}
	h := newHistogram()
	for _, s := range e.samples {
		if s.due < e.to {
			h.record(s.latency)
		}
	}
	e.samples = e.samples[:0]
	return h
}

// clearWindow is the number of unacknowledged messages in a clearWillsStage. It is below
// Mosquitto's default Receive Maximum.
const clearWindow = 16

// clearWillsStage makes the back end delete the retained wills of all devices.
type clearWillsStage struct {
	e    *eventLoop
	next int
}

func (s *clearWillsStage) step(now int64) (int64, bool) {
	e := s.e
	if e.plan.Worker != backEndWorker || e.up == 0 {
		return now, true
	}
	for g := &e.groups[0]; s.next < e.plan.Devices && e.counters.Sent-e.counters.Acked < clearWindow; s.next++ {
		e.publishFromBackEnd(mqtt.PublishHead{QoS: g.QoS, Retain: true, PacketID: e.nextPacketID()}, formatStatusTopic(g.Base, s.next), nil)
	}
	if now-e.lastActivity > int64(e.stage.Drain) {
		e.errors["the broker did not acknowledge the deletion of the retained will messages"]++
		return now, true
	}
	return farFuture, e.counters.Sent == e.counters.Acked
}

func (s *clearWillsStage) changed(*client, bool) {}

func (s *clearWillsStage) interrupt() bool { return false }

func (s *clearWillsStage) progress(int64) float64 {
	if s.e.plan.Worker != backEndWorker {
		return 1
	}
	return float64(s.next) / float64(s.e.plan.Devices)
}
