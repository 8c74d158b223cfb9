package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/tools/simbuild"
)

// plantedFault is a deliberate bug. It replaces a piece of correct code (correctCode) with faulty
// code (faultyCode) in one source file.
type plantedFault struct{ name, file, correctCode, faultyCode string }

const broker, routing, cluster = "internal/broker/", "internal/broker/routing/", "internal/cluster/mesh/"

// plantedFaults lists the bugs to inject. Each disables one mechanism that a guarantee in
// docs/messaging/guarantees.md depends on.
var plantedFaults = []plantedFault{
	{"a delayed message is never acknowledged", routing + "waitingmessages.go",
		"m.to.Done(0, err)", ""},
	{"retained messages are not sent to a node that was down", routing + "retainedsync.go",
		"if len(differing) == 0 {", "if len(differing) >= 0 {"},
	{"a node that changed its address is not rediscovered", cluster + "rediscover.go",
		"range m.probeTargets(round)", "range m.probeTargets(round)[:0]"},
	{"a backlog ends although the members of some shards were not counted", queues + "backlog.go",
		"isAnswered && shards == math.MaxUint64", "isAnswered || shards != math.MaxUint64"},
	{"messages are not buffered for a peer while its link is down", routing + "resendbuffer.go",
		"add(one outgoingMessage) {", "add(one outgoingMessage) { one.end(nil); return"},
	{"a node that was declared dead does not disconnect its clients", routing + "nodefailure.go",
		"n.b.DisconnectNonDurable(last)", ""},
	{"traffic is not relayed through other nodes", cluster + "relayvianode.go",
		"range p.relayCandidates() {", "range p.relayCandidates()[:0] {"},
	{"liveness: a DISCONNECT waits for a dead node, so its will is published", broker + "publisher.go",
		"isLeaving := kind == mqtt.DISCONNECT && k.isNormalDisconnect(w, b)",
		"isLeaving := false; if kind == mqtt.DISCONNECT && isAttached && k.b.peers.BuffersForLivePeer() { k.pause(); time.AfterFunc(time.Millisecond, func() { k.socket.Loop().Do(func(*netpoll.Turn) { k.resumeInput() }) }); return 0 }"},
	{"liveness: a SUBSCRIBE waits for a dead node", broker + "publisher_flush.go",
		"followsBuffers && k.awaitsBuffers()", "isBuffering && f.goal == flushReceived || followsBuffers && k.awaitsBuffers()"},
	{"liveness: the failure detector ignores the round trip", cluster + "roundtrip.go",
		" + int32(2*min(roundTrip, maxRoundTrip)/heartbeatInterval)", ""},
	{"access: a reattached client briefly has the groups that it had at CONNECT", broker + "handshake_login.go",
		"\tdefault:\n\t\trights, err := c.review(", `default:
		if h.reattach != nil && who != nil {
			atConnect := *who
			atConnect.Method, atConnect.Forwarded = access.ByHTTP, true
			who = &atConnect
			go func() { // the file does not import time
				ctx, cancel := access.NewLoginContext(milliseconds(20))
				defer cancel()
				<-ctx.Done()
				c.Post((*connectionReview)(c))
			}()
		}
		rights, err := c.review(`},
	{"space: logs are only trimmed by new writes", "internal/node/storage/reclaim.go",
		"hasEntries := r.discardDead()", "hasEntries := false"},
	{"space: tables are only compacted by new writes", "internal/store/sessionstore/compact.go",
		"shards := s.listWasteful(isFull); len(shards) > 0", "shards := s.listWasteful(isFull); len(shards) < 0"},
	{"space: a pending message keeps all later ones", "internal/queues/relocate.go",
		"if !isWork || live == 0", "if !isWork || live >= 0"},
	{"kept: an offline session keeps only 1,000 messages", "internal/protocol/session/limits.go",
		"if isDurable && l.IsMaxQueuedAuto {", "if false {"},
	{"kept: a backlog without subscribers ends after five minutes", queues + "backlog.go",
		"\tcase expiry != config.Auto:\n", "\tcase expiry == config.Auto:\n\t\treturn r.AbandonedAt + 300_000\n\tcase expiry != config.Auto:\n"},
	{"kept: a work queue drops the messages that no group matches", "internal/store/partition/unmatched.go",
		"m.settings.KeepsUnmatched != 0 && m.tracksPending()", "false"},
	{"kept: a QoS 0 consumer empties a work queue", broker + "queueing/qos0.go",
		"return c.presentSince", "return 0"},
	{"kept: removing a user withdraws its queued messages", broker + "accesscontrol_queued.go",
		"ac.awaitsSweep != nil && ac.awaitsSweep() && ac.IsRevoked(m)", "ac.IsRevoked(m)"},
	{"kept: another user's login deletes a session with messages", broker + "handshake_owner.go",
		"if count == 0 || w.b.Access.mayReplaceSession(", "if count >= 0 || w.b.Access.mayReplaceSession("},
	{"overload: a loop accepts every message that it can read", broker + "intake.go",
		"if w.closing == c || w.Outside() ||", "if w.closing == c || !w.Outside() ||"},
	{"overload: a quiet device waits behind those that flood", broker + "waitingline.go",
		"q.virtual + int64(cost) - credit", "q.virtual + visitIntake*10 - int64(cost)*10"},
	{"overload: a paused owner takes a moved client for a lost one", broker + "proxy/streamgroup.go",
		"if u.attached && u.group.moved &&", "if false && u.group.moved &&"},
	{"standby: a promotion applies the last settlements", "internal/cluster/replog/mirrorfinish.go",
		"m.apply(ends, true)", "m.apply(ends, false)"},
	{"standby: the recovery point is that of the catalog", "internal/cluster/standby/progress.go",
		"if g.completeAt.Before(point) {", "if g == nil {"},
	{"race: a retained message skips a subscription that its node does not know yet", broker + "peers.go",
		"false, to.Unmatched", "false, 0"},
	{"race: a late will replaces a newer retained message", broker + "publish_route.go",
		"if p.will != nil {", "if false {"},
	{"outcome: a peer's storage error is discarded", routing + "peerstream.go",
		"\t}\n\ts.end(err)", "\t}\n\ts.end(nil)"},
	{"outcome: live messages are kept only in memory during a history replay", broker + "history_live.go",
		"\tcase !qos0:\n\t\treturn false\n", ""},
	{"outcome: a message is delivered before a full queue rejects it", broker + "publish_admit.go",
		"return capture.Admit()", "return nil"},
	{"outcome: a message is delivered before a low disk rejects it", broker + "publish_admit.go",
		"if store.Full() && (", "if false && ("},
	{"outcome: a message for a shard that moved is resent after later ones", routing + "sessionshardroute.go",
		"s.retries = slices.Insert(s.retries, at, s.n.beginWait(l))", "s.waiting = append(s.waiting, s.n.beginWait(l))"},
}

// plantedSeeds is the number of seeds to run before a planted fault counts as undetected.
const plantedSeeds = 1000

// source returns the content of the fault's file with the fault applied. root is the repository
// root.
func (f plantedFault) source(root string) (string, error) {
	text, err := os.ReadFile(filepath.Join(root, f.file))
	if err != nil {
		return "", err
	}
	return f.apply(string(text))
}

// apply returns the content of the fault's file, text, with the fault applied.
func (f plantedFault) apply(text string) (string, error) {
	if n := strings.Count(text, f.correctCode); n != 1 {
		return "", fmt.Errorf("%s contains %q %d times, expected once; update the fault %q in tools/simulate", f.file, f.correctCode, n, f.name)
	}
	return strings.Replace(text, f.correctCode, f.faultyCode, 1), nil
}

// build compiles the simulation with one of the plantedFaults.
func (f plantedFault) build(dir string) (*simbuild.Binary, error) {
	source, err := f.source(".")
	if err != nil {
		return nil, err
	}
	path, err := filepath.Abs(f.file)
	if err != nil {
		return nil, err
	}
	return build(dir, simbuild.Options{Replace: map[string]string{path: source}})
}

// findPlanted injects one fault at a time and prints a table of how many seeds it took to detect
// each. It injects only the faults whose name contains the second argument, and returns an error if
// any of them goes undetected. The seed selects plantedFaults or modelFaults. The repository is not
// modified.
func findPlanted(dir, only string, s search) (missed error) {
	s.seeds, s.schedules = cmp.Or(s.seeds, plantedSeeds), 1
	faults, prepare := plantedFaults, func(f plantedFault) (*simbuild.Binary, error) { return f.build(dir) }
	if s.first.Seed >= firstSequenceSeed {
		files, err := plantModelFaults(".")
		if err != nil {
			return err
		}
		binary, err := build(dir, simbuild.Options{Replace: files})
		if err != nil {
			return err
		}
		faults = slices.CompactFunc(slices.Clone(modelFaults), func(a, b plantedFault) bool { return a.name == b.name })
		prepare = func(f plantedFault) (*simbuild.Binary, error) { return binary, os.Setenv(plantedVariable, f.name) }
	}
	fmt.Println("| Planted bug | Seeds until detection | Seed | Detecting rule |\n| --- | --- | --- | --- |")
	for _, f := range faults {
		if !strings.Contains(f.name, only) {
			continue
		}
		binary, err := prepare(f)
		if err != nil {
			return err
		}
		var first *simbuild.Result
		s.run(binary, func(r simbuild.Result) bool {
			if len(r.Rules) > 0 && (first == nil || r.Seed < first.Seed) {
				first = &r
			}
			return first == nil
		})
		if first == nil {
			missed = errors.Join(missed, fmt.Errorf("planted fault %q violated no invariant in %d seeds", f.name, s.seeds))
			continue
		}
		fmt.Printf("| %s | %d | %d | `%s` |\n", f.name, first.Seed-s.first.Seed+1, first.Seed, strings.Join(first.Rules, "`, `"))
	}
	return missed
}
