package connector

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/connector/driver"
)

// diagnosisRun drives a diagnosis in place of a sender, with a virtual clock.
type diagnosisRun struct {
	d   diagnosis
	b   bufferView
	now time.Time
}

// newDiagnosisRun buffers one message for each letter of keys.
func newDiagnosisRun(keys string) *diagnosisRun {
	r := &diagnosisRun{now: time.Unix(1, 0), b: bufferView{next: uint64(len(keys)), endOffset: uint64(len(keys))}}
	for i, key := range keys {
		r.b.ring = append(r.b.ring, &outgoingMessage{Offset: uint64(i), Key: uint64(key)})
	}
	return r
}

// apply handles an event such as "fail 01", whose digits are offsets, and describes the output.
func (r *diagnosisRun) apply(event string) string {
	verb, offsets, _ := strings.Cut(event, " ")
	var list []*outgoingMessage
	for _, digit := range offsets {
		m := r.b.ring[digit-'0']
		r.d.endTrial(m)
		list = append(list, m)
	}
	var v verdict
	switch verb {
	case "next", "next-scan", "next-scouted":
		return r.next(verb)
	case "accept":
		list[0].done = true
		r.d.recordAccepted(r.b, list[0])
		return ""
	case "fail", "reject":
		v = r.d.recordFailedRequest(r.b, failedRequest{&driver.RequestError{Err: io.EOF, Rejects: verb == "reject"}, list}, r.now)
	case "slow":
		v = r.d.recordFailedRequest(r.b, failedRequest{&driver.RequestError{Err: driver.ErrNoResponse, IsTransient: true}, list}, r.now)
	default:
		why := map[string]error{"close": io.EOF, "stall": driver.ErrNoResponse, "down": &driver.OutageError{Err: io.EOF}, "depose": driver.ErrNotLeader}[verb]
		v = r.d.recordFailedConnection(r.b, connectionFailure{why: why, messages: list, openedAt: r.now, lastActivity: r.now, mayBeSlow: true}, r.now)
	}
	switch {
	case v.deadLetter != nil:
		list[0].done = true
		return "dead letter"
	case v.pauses:
		return "pause"
	case v.doublesTimeout:
		return "double timeout"
	case v.reconnectsAtOnce:
		return "reconnect"
	}
	return "retry"
}

// next starts the next trial, or advances the clock to the end of its wait.
func (r *diagnosisRun) next(verb string) string {
	next := r.d.nextTrial(r.b, trialConditions{
		now: r.now, window: driver.MaxWindow, bound: driver.MaxWindow, canScan: verb == "next-scan", isScoutReady: verb == "next-scouted",
		jitter: func(d time.Duration) time.Duration { return d },
	})
	text := map[trialAction]string{
		trialWait: "wait", trialSend: "send ", trialSendScouted: "send scouted", trialScan: "scan",
		trialSleep: "sleep", trialBackOff: "back off", trialNewRound: "round ", trialResume: "resume",
	}[next.action]
	for _, m := range next.messages {
		r.d.beginTrial(m)
		text += fmt.Sprint(m.Offset)
	}
	if !next.wakeAt.IsZero() {
		r.now = next.wakeAt
	}
	return text
}

func TestDiagnosis(t *testing.T) {
	type steps []struct {
		event, output string
		phase         phase
	}
	parked := steps{{"fail 0", "retry", phaseStarting}, {"fail 0", "retry", phaseControls}}
	control := steps{{"next", "send 1", phaseControls}, {"next", "wait", phaseControls}, {"accept 1", "", phaseSuspects}, {"next", "send 0", phaseSuspects}}
	strikes := func(event, output string, n int) steps {
		strike := steps{{event, output, phaseSuspects}, {"next", "sleep", phaseSuspects}, {"next", "send 0", phaseSuspects}}
		return slices.Concat(slices.Repeat(strike, n-1), steps{{event, "dead letter", phaseSuspects}, {"next", "resume", phaseFlowing}})
	}
	failedRound := steps{
		{"next", "send 1", phaseControls}, {"fail 1", "retry", phaseControls}, {"next", "back off", phaseOutage},
		{"next", "round 01", phaseControls}, {"fail 01", "retry", phaseControls},
		{"next", "send 0", phaseControls}, {"fail 0", "retry", phaseControls},
	}
	closed := steps{{"close 0", "retry", phaseStarting}, {"close 0", "retry", phaseStarting}, {"close 0", "reconnect", phaseControls}}
	for _, c := range []struct {
		name, keys string
		steps      steps
	}{
		{"a batch is repeated once", "ab", steps{{"fail 01", "pause", phaseStarting}, {"fail 01", "retry", phaseStarting}, {"accept 0", "", phaseFlowing}}},
		{"only a single message is rejected", "ab", steps{{"reject 01", "retry", phaseStarting}, {"reject 0", "dead letter", phaseStarting}}},
		{"a message fails requests", "ab", slices.Concat(parked, control, strikes("fail 0", "retry", 8))},
		{"a message times out requests", "ab", slices.Concat(parked, control, strikes("slow 0", "retry", 3))},
		{"a message closes connections", "ab", slices.Concat(closed, control, strikes("close 0", "reconnect", 2))},
		{"a suspect is accepted", "ab", slices.Concat(parked, control, steps{{"accept 0", "", phaseSuspects}, {"next", "resume", phaseFlowing}})},
		{"an outage dead-letters nothing", "ab", slices.Concat(parked, slices.Repeat(failedRound, 50))},
		{"a key keeps its order", "aa", slices.Concat(parked, steps{{"next", "back off", phaseOutage}})},
		{"the newest key is the control", "abcc", slices.Concat(parked, steps{{"next", "send 2", phaseControls}})},
		{"the scout finds a control", "aa", slices.Concat(parked, steps{{"next-scan", "scan", phaseControls}, {"next-scouted", "send scouted", phaseControls}})},
		{"the scout gets half of a round", "abcdefghij", slices.Concat(parked, steps{
			{"next-scan", "send 9", phaseControls}, {"fail 9", "retry", phaseControls},
			{"next-scan", "send 8", phaseControls}, {"fail 8", "retry", phaseControls},
			{"next-scan", "send 7", phaseControls}, {"fail 7", "retry", phaseControls},
			{"next-scan", "scan", phaseControls}, {"next", "send 6", phaseControls},
		})},
		{"a stalled connection blames nothing", "a", slices.Repeat(steps{{"stall 0", "double timeout", phaseStarting}}, 20)},
		{"a known cause blames nothing", "a", slices.Repeat(steps{{"down 0", "retry", phaseStarting}, {"depose 0", "retry", phaseStarting}}, 20)},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newDiagnosisRun(c.keys)
			for i, s := range c.steps {
				output := r.apply(s.event)
				if output != s.output || r.d.phase != s.phase {
					t.Fatalf("step %d (%s): got %q in phase %d, want %q in phase %d", i, s.event, output, r.d.phase, s.output, s.phase)
				}
			}
		})
	}
}

func TestDiagnosisOfEmptyWrites(t *testing.T) {
	failure := &driver.RequestError{Err: io.EOF, Rejects: true, Answer: "400"}
	var d diagnosis
	for _, c := range []struct {
		name            string
		result          error
		rejects, isDown bool
	}{
		{"same response", failure, false, false},
		{"other response", &driver.RequestError{Err: io.EOF, Answer: "422"}, true, false},
		{"outage", &driver.OutageError{Err: io.EOF}, true, true},
		{"accepted", nil, true, false},
		{"refused after one was accepted", failure, true, true},
	} {
		rejects, outage := d.recordEmptyWrite(failure, c.result)
		if rejects != c.rejects || (outage != nil) != c.isDown {
			t.Errorf("%s: got %v and %v", c.name, rejects, outage)
		}
		d.reset() // keeps the record of the endpoint
	}
}
