package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// modelFaults lists the bugs that the reference model must detect. They are all built into one
// binary, where the condition PLANTED is true for the bug that plantedVariable names. Entries with
// the same name form one bug.
var modelFaults = []plantedFault{
	{"workers: a backlog ends with its last subscription", queues + "backlog.go",
		"	case expiry == 0:", "	case expiry == 0 || PLANTED:"},
	{"workers: a member that raises its QoS gets nothing until the backlog exists", broker + "subscribe.go",
		"ok && !c.NeedsBacklog(old) {\n\t\t\tfrom.needsBacklog.Store(false)", "ok && (PLANTED || !c.NeedsBacklog(old)) {\n\t\t\tfrom.needsBacklog.Store(c.NeedsBacklog(old))"},
	{"workers: a member leaves before its last acknowledgements are settled", broker + "queueing/backlog.go",
		"w.all.b.Post(cs.client, (*finishingMember)(cs))", "if PLANTED { cs.leaveIfFinished() } else { w.all.b.Post(cs.client, (*finishingMember)(cs)) }"},
	{"workers: a stored message precedes the SUBACK", broker + "queueing/deliver.go",
		"case cs.awaitedSuback != 0:", "case !PLANTED && cs.awaitedSuback != 0:"},
	{"a revocation withdraws queued messages", broker + "accesscontrol_queued.go",
		"return ac.isPurged(m) ||", "return PLANTED && ac.IsRevoked(m) || ac.isPurged(m) ||"},
	{"another user ends a session that holds messages", broker + "handshake_owner.go",
		"if count == 0 ||", "if PLANTED || count == 0 ||"},
	{"a later publish overtakes a QoS 2 message", broker + "publish.go",
		"if c.awaitsEarlierPublishes(", "if !PLANTED && c.awaitsEarlierPublishes("},
	{replacedConnection, broker + "publish.go", "if client.hasFlag(takenOver) {", "if !PLANTED && client.hasFlag(takenOver) {"},
	{replacedConnection, broker + "publish.go", "if w.peers != nil && !w.work.isMember {", "if (!PLANTED || p.QoS > 0) && w.peers != nil && !w.work.isMember {"},
	{replacedConnection, routing + "watermark.go", "o != nil && includes(o) {", "!PLANTED && o != nil && includes(o) {"},
	{"the survivors of a lost node keep different retained messages", routing + "nodefailure.go",
		"if survivor != o {", "if !PLANTED && survivor != o {"},
	{"only the first SUBACK waits for a commit", broker + "durable.go",
		"waits := d != nil && !d.isCommitted()", "waits := d != nil && !d.isCommitted() && !(PLANTED && len(d.actions()) > 0)"},
	{"equal subscription identifiers give two copies", broker + "publish_overlap.go",
		"case i >= 0:", "case !PLANTED && i >= 0:"},
	{"a new leader forgets delivery counts", partition + "failures.go",
		"g != nil && !g.stream && offset < m.end", "!PLANTED && g != nil && !g.stream && offset < m.end"},
	{"a dead-letter queue gets the default settings", queues + "queueset_changes.go",
		"if !isDeadLetterQueue {", "if PLANTED || !isDeadLetterQueue {"},
	{"a recreated queue begins without its consumer groups", queues + "recreation.go",
		"\tfitting := ", "if PLANTED {\nreturn catalog.Subscribers{IsComplete: true}\n}\nfitting := "},
	{"a message outside all group filters is not counted", partition + "append.go",
		"m.countExcluded(nil, offset)", "if !PLANTED {\nm.countExcluded(nil, offset)\n}"},
	{"a session that is resumed without an expiry interval leaves its shard", broker + "durable_lifecycle.go",
		"\tif expiry == 0 && c.durable == nil {", `if d := c.durable; PLANTED && expiry == 0 && d != nil {
			d.shard.DeleteSession(sessionstore.CommitWaiters{}, d.sid, c.pendingMessageNumbers())
			d.ending, c.durable = true, nil
			c.sess.SetJournal(nil, nil)
			c.setFlag(isDurable, false)
		}
		if expiry == 0 && c.durable == nil {`},
	{"a reattachment repeats a SUBSCRIBE after its UNSUBSCRIBE", broker + "proxy/tracker.go",
		"if h.Type == mqtt.UNSUBACK {", "if !PLANTED && h.Type == mqtt.UNSUBACK {"},
	{"an offline member keeps its unacknowledged messages", "internal/protocol/session/requeue.go",
		"return ended || leased", "return ended || leased && !PLANTED"},
	{"an outbox message ranks at the time of its routing", broker + "outbox.go",
		"if !p.m.Retain || p.w.peers == nil", "if PLANTED || !p.m.Retain || p.w.peers == nil"},
	{"a replaced connection is reattached", broker + "handshake_unprobed.go",
		"r != nil && h.refusal == nil", "!PLANTED && r != nil && h.refusal == nil"},
	{"a former owner gives back a message that the next one has sent", broker + "durable_claim.go",
		"isFinal: isRestored}", "isFinal: isRestored && !PLANTED}"},
	{"a message that fails again after a seek gets no dead letter", queues + "deadletter.go",
		"l.Time, l.GroupID))", "l.Time, map[bool]any{false: l.GroupID, true: l.Group}[PLANTED]))"},
	{wrongShard, broker + "subscribe.go", "w.b.router.Touch(routingFilter(old.Filter))", "w.b.router.Touch(routingFilter(old.Filter))\nold.IsCounted = PLANTED"},
	{wrongShard, broker + "subscribe.go", "if d := owner(s).durable; d == nil ||",
		"if PLANTED && s.IsCounted {\nb.peers.Subscribed(0, s.Filter, delta)\nreturn\n}\nif d := owner(s).durable; d == nil ||"},
	{"a moved session keeps its leases", broker + "queueing/consumer.go",
		"member.Detach(c.reason == broker.SessionOffline)", "member.Detach(c.reason == broker.SessionOffline || PLANTED && c.reason == broker.SessionMoved)"},
}

const (
	queues, partition = "internal/queues/", "internal/store/partition/"

	replacedConnection = "a replaced connection overwrites a retained message"
	wrongShard         = "removing a repeated subscription cancels another session's route"

	firstSequenceSeed = 200_000_000 // as in test/sim

	plantedVariable = "MILLRACE_PLANTED_BUG"
)

// plantModelFaults returns the source files with all modelFaults, by absolute path. root is the
// repository root.
func plantModelFaults(root string) (map[string]string, error) {
	files := map[string]string{}
	for _, f := range modelFaults {
		path, err := filepath.Abs(filepath.Join(root, f.file))
		if err != nil {
			return nil, err
		}
		text, ok := files[path]
		if !ok {
			data, err := os.ReadFile(path)
			if err != nil {
				return nil, err
			}
			text = string(data)
		}
		f.faultyCode = strings.ReplaceAll(f.faultyCode, "PLANTED", "(plantedBug == "+strconv.Quote(f.name)+")")
		if files[path], err = f.apply(text); err != nil {
			return nil, err
		}
		dir := filepath.Dir(path)
		files[filepath.Join(dir, "plantedbug.go")] = fmt.Sprintf("package %s\nimport \"os\"\nvar plantedBug = os.Getenv(%q)\n", filepath.Base(dir), plantedVariable)
	}
	return files, nil
}
