package monitor

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/node/metrics"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/mqtt"
)

// alarms holds the active alarms and the state needed to detect new ones.
type alarms struct {
	active  []Alarm
	outages map[alarmKey]*Outage // of the active alarms
	led     map[alarmKey]bool    // active alarms about a queue that this node has led
	depths  map[string][]uint64  // per-minute depths of growing queues, oldest first
	minute  int64                // the minute when depths was last updated
	// backlogs holds the connected clients that had a backlog at the last measurement.
	backlogs map[string]slowClient
	limits   limitWatch
	overload overloadWatch
	losses   []lossRecord
}

// Alarm is a condition that needs an operator's attention.
type Alarm struct {
	Code     string // machine-readable identifier
	Severity string // critical or warning
	Subject  string // name of the affected resource; "" for this node
	Text     string
	Since    int64 // when the condition began, in milliseconds on the node's clock
}

// Alarm thresholds.
const (
	growthMinDepth = 1000 // shorter queues never raise a growth alarm
	// Consecutive minutes of queue growth that raise an alarm.
	growthMinutes = 5
	// How long before a certificate expires its alarm is raised.
	certificateWarningPeriod = 21 * 24 * time.Hour
	// Number of times that the same client error must occur to raise an alarm.
	repeatMinCount = 5
	// How long a client alarm lasts after the last error, in milliseconds.
	repeatAlarmMillis = 120_000
	// Repeated errors raise no alarm if their average interval exceeds this many milliseconds.
	repeatMaxIntervalMillis = 60_000
	// maxClientsPerCode limits how many clients get an alarm of their own for each alarm code.
	// Further clients are counted in a summary alarm.
	maxClientsPerCode = 10
	maxAlarms         = 100
)

// update recomputes the active alarms. An alarm that was already active keeps its start time.
func (a *alarms) update(p *Sources, s *metrics.Sample, now int64) {
	before := a.active
	a.active = nil
	a.limits.begin(now)
	a.checkDiskAndMemory(p, s)
	a.checkLoopLag(s)
	a.checkOverload(s, now)
	a.checkConnectQueue(p, s)
	a.checkDamage(p.Store.ReportDamage())
	troubles := p.Broker.Refusals().List("", netip.Addr{}, 1000)
	a.checkQueues(p, s, now, troubles)
	a.checkQueueLimits(p, now)
	a.checkLosses(p)
	a.checkBacklogs(p)
	a.checkWithheld(p)
	a.checkCertificates(p, p.Poller.Clock().Date(now))
	if err := p.StaleCRL(); err != nil {
		a.add("crl_stale", "critical", "", "the certificate revocation lists (CRLs) could not be reloaded, so newly revoked certificates are still accepted; fix the error and reload: %v", *err)
	}
	for _, source := range p.Access.SourceStatus() {
		if source.Err != nil {
			a.add("access_source_failing", "critical", source.Setting, "a request to %s has failed within the last minute, so clients that need its answer have to wait or reconnect: %v", source.Setting, source.Err)
		}
	}
	a.checkClients(now, troubles)
	a.checkSlowClients()
	a.checkConnectors(p.Connectors.Status(), p.Poller.Clock().Now())
	a.checkSettings(p.Settings())
	a.checkCluster(p)
	a.keepUnverifiable(p, before)
	for i := range a.active {
		x := &a.active[i]
		if x.Since != 0 {
			continue
		}
		x.Since = now
		for _, old := range before {
			if old.Code == x.Code && old.Subject == x.Subject {
				x.Since = old.Since
			}
		}
	}
	a.reportChanges(p, before)
}

// keepUnverifiable keeps the previous alarms about a queue, backlog or connector that has lost its
// leader. The checks cannot see their cause then, which does not mean that it has gone.
func (a *alarms) keepUnverifiable(p *Sources, before []Alarm) {
	for _, old := range before {
		q := p.findQueueOf(old)
		isActive := slices.ContainsFunc(a.active, func(x Alarm) bool { return x.Code == old.Code && x.Subject == old.Subject })
		if q != nil && !isActive && slices.ContainsFunc(q.Partitions(), (*queues.Partition).LacksLeader) {
			a.active = append(a.active, old)
		}
	}
}

// findQueueOf returns the queue that an alarm about a queue, backlog or connector concerns. It
// returns nil for other alarms.
func (s *Sources) findQueueOf(x Alarm) *queues.Queue {
	name := x.Subject
	if strings.HasPrefix(x.Code, "connector_") {
		name = connector.QueueOf(name)
	}
	return cmp.Or(s.Store.Queues.Find([]byte(name)), s.Store.Queues.FindBacklog(name))
}

func (a *alarms) add(code, severity, subject, format string, args ...any) {
	a.active = append(a.active, Alarm{Code: code, Severity: severity, Subject: subject, Text: secrets.Mask(fmt.Sprintf(format, args...))})
}

func (a *alarms) checkCluster(p *Sources) {
	a.checkRecovery(p)
	a.checkStandbys(p)
	m := p.Store.Member
	if m.Mesh() == nil {
		return
	}
	for _, address := range m.ListForeignContacts() {
		a.add("other_cluster", "critical", address, "this address in cluster.join belongs to another cluster; correct the list, or empty the data directory of the node that should join")
	}
	for _, n := range m.Nodes() {
		switch trip := m.Mesh().RoundTrip(n.Number); {
		case !m.Mesh().Up(n.Number) && p.Store.Replicas.HasStopped(n.Number):
			a.add("node_down", "warning", n.Name, "the node was stopped")
		case m.Mesh().IsFlapping(n.Number):
			a.add("node_down", "critical", n.Name, "the links to the node keep failing; check the network, or raise cluster.failure_timeout if it stalls")
		case !m.Mesh().Up(n.Number):
			a.add("node_down", "critical", n.Name, "the node is unreachable")
		case m.Mesh().IsSlow(n.Number):
			a.add("link_slow", "warning", n.Name, "a round trip to the node takes %v, which delays connects, subscriptions and retained messages; if you expect that, raise cluster.failure_timeout above it", trip.Round(time.Millisecond))
		}
		diskLow, lagging := p.Store.Replicas.NodeHealth(n.Number)
		if diskLow && n.Number != m.ID().Node {
			a.add("disk_full", "critical", n.Name, "free disk space is below storage.min_free; the node has stopped replicating")
		}
		if p.Store.Replicas.HasSlowDisk(n.Number) {
			a.add("disk_slow", "warning", n.Name, "disk writes are very slow; the node is transferring leadership of its Raft groups to other nodes")
		}
		if lagging {
			a.add("node_lagging", "warning", n.Name, "the node's replicas are behind their leaders; do not stop another node until they have caught up")
		}
	}
	if logs := p.Store.Replicas.LogsWithoutQuorum(); len(logs) > 0 {
		a.add("no_quorum", "critical", "", "Raft groups without a quorum: %d (for example, %s); start any nodes that are down, or free disk space on nodes whose disks are full", len(logs), logs[0])
	}
}

func (a *alarms) checkDiskAndMemory(p *Sources, s *metrics.Sample) {
	switch {
	case p.Store.Err() != nil:
		a.add("disk_failed", "critical", "", "the disk failed and no more data can be stored; see the log for details")
	case s.LogFull == 1:
		a.add("disk_full", "critical", "", "free disk space is below storage.min_free; messages that need to be stored are rejected. %s", describeDiskUsage(p.Store.Usage()))
	case s.DiskFree < 2*s.DiskMinFree:
		a.add("disk_low", "warning", "", "free disk space is low: less than twice storage.min_free. %s", describeDiskUsage(p.Store.Usage()))
	}
	if s.TablesFailing == 1 {
		a.add("tables_failing", "critical", "", "failed to write session state to disk; retrying")
	}
	if s.MemoryLimit > 0 && s.MemoryInUse > s.MemoryLimit/4*3 {
		a.add("memory", "critical", "", "memory use is above three quarters of node.memory_limit; the broker closes the connections that use the most, and above seven eighths rejects messages for persistent sessions")
	}
}

// loopLagThreshold is the mean event loop lag that raises an alarm.
const loopLagThreshold = 250 * time.Millisecond

func (a *alarms) checkLoopLag(s *metrics.Sample) {
	if lag := time.Duration(s.LoopWait) * time.Microsecond; lag >= loopLagThreshold {
		a.add("loop_lag", "warning", "", "packets wait %s for an event loop; check the node's CPU use and CPU limit, or add nodes", lag.Round(time.Millisecond))
	}
}

func (a *alarms) checkConnectQueue(p *Sources, s *metrics.Sample) {
	if p.Poller.CPUSlots().Overloaded() {
		a.add("connect_overload", "warning", "", "clients connect faster than the node can accept them; %d are waiting for a free CPU core, and %d are waiting for authentication", s.ConnectQueue, s.LoginsPending)
	} else if pacer := p.Broker.Overload.Stats(); pacer.Overloaded {
		a.add("connect_overload", "warning", "", "clients connect faster than the node can accept them; %d are waiting so that connected clients are not delayed", pacer.WaitingConnects)
	}
}

// repairAlarmPeriod is how long the alarm about repaired damage lasts.
const repairAlarmPeriod = 24 * time.Hour

func (a *alarms) checkDamage(r storage.DamageReport) {
	switch {
	case len(r.Problems) > 0 && len(r.Logs) > 0:
		a.add("data_damaged", "critical", "", "stored data is corrupt, and no intact copy of %s is available: %v", r.Logs[0], r.Problems[0])
	case len(r.Problems) > 0:
		a.add("data_damaged", "critical", "", "stored data is corrupt and has not been repaired yet: %v", r.Problems[0])
	case r.Repairs > 0 && time.Since(r.LastRepair) < repairAlarmPeriod:
		a.add("data_repaired", "warning", "", "corrupt data was repaired without loss; check the disk")
	}
	if len(r.Quarantined) > 0 {
		a.add("data_quarantined", "warning", "", "corrupt data was quarantined so that the node could be rebuilt from its peers; check the disk. Once the node is ready, delete the quarantined directories (%s) from node.data_dir. If disk space is low, move them elsewhere now", strings.Join(r.Quarantined, ", "))
	}
}

func (a *alarms) checkQueues(p *Sources, s *metrics.Sample, now int64, troubles []insight.Refusal) {
	depths := map[string]uint64{}
	maps.Copy(depths, s.OneQueueDepth)
	maps.Copy(depths, s.SharedDepth)
	a.trackGrowth(depths, now/60_000)
	for name, depth := range s.OneQueueDepth {
		if d := a.depths[name]; len(d) > growthMinutes && !catalog.IsDeadLetterQueue(name) {
			a.add("queue_grows", "warning", name, "%s; %s", describeGrowth(depth, d), adviseOnGrowth(p.Store.Queues.Find([]byte(name)), now))
		}
		if letters := s.OneQueueDeadLetters[name]; letters > 0 {
			unit := "dead letters"
			if letters == 1 {
				unit = "dead letter"
			}
			a.add("dead_letters", "warning", name, "%d %s%s", letters, unit, describeLastRejection(name, troubles))
		}
	}
	for group, members := range s.GroupMembers {
		q := p.Store.Queues.Find([]byte(group[0]))
		// Only a node that leads one of the queue's partitions knows how many members the consumer
		// group has. Other nodes must not raise the alarm.
		leads := q != nil && leadsAny(q)
		if lag := s.GroupLag[group]; members == 0 && lag > 0 && leads && !catalog.IsDeadLetterQueue(group[0]) {
			a.add("no_members", "warning", group[0], "%s", describeNoMembers(group[1], lag))
		}
	}
}

// describeGrowth returns the text of the queue_grows alarm. d holds the depths of recent minutes.
func describeGrowth(depth uint64, d []uint64) string {
	return fmt.Sprintf("the backlog is %d messages and has grown by %d in the last %d minutes", depth, d[len(d)-1]-d[0], len(d)-1)
}

// describeNoMembers returns the text of the no_members alarm.
func describeNoMembers(group string, backlog uint64) string {
	if backlog == 1 {
		return fmt.Sprintf("consumer group %s has no consumers and a backlog of 1 message", group)
	}
	return fmt.Sprintf("consumer group %s has no consumers and a backlog of %d messages", group, backlog)
}

// describeLastRejection returns an alarm text suffix that names the last consumer on this node to
// reject a message from the queue. It returns "" if no rejection is recorded.
func describeLastRejection(queue string, troubles []insight.Refusal) string {
	for _, r := range troubles {
		if r.What == insight.MessagesRejected && r.About == queues.Prefix+queue {
			count := fmt.Sprint(r.Times, " messages")
			if r.Times == 1 {
				count = "1 message"
			}
			return fmt.Sprintf("; client %s rejected %s with reason code 0x%x (%s)", r.Client, count, int(r.Code), r.Code)
		}
	}
	return ""
}

// trackGrowth records queue depths once a minute. A queue's record is reset when the queue stops
// growing.
func (a *alarms) trackGrowth(depths map[string]uint64, minute int64) {
	if minute == a.minute {
		return
	}
	a.minute = minute
	next := make(map[string][]uint64)
	for name, depth := range depths {
		if depth < growthMinDepth {
			continue
		}
		d := a.depths[name]
		if len(d) > 0 && d[len(d)-1] >= depth {
			d = nil
		}
		if len(d) > growthMinutes {
			d = d[1:]
		}
		next[name] = append(d, depth)
	}
	a.depths = next
}

func (a *alarms) checkCertificates(p *Sources, today time.Time) {
	for _, l := range p.Listeners.Listeners() {
		ends := l.CertificateExpiry()
		if left := ends.Sub(today); !ends.IsZero() && left < certificateWarningPeriod {
			severity, verb := "warning", "expires"
			if left < 0 {
				severity, verb = "critical", "expired"
			}
			a.add("certificate", severity, l.Name(), "the TLS certificate %s on %s", verb, ends.UTC().Format(time.DateOnly))
		}
	}
}

// checkClients raises alarms for clients that hit the same error repeatedly.
func (a *alarms) checkClients(now int64, troubles []insight.Refusal) {
	type about struct{ code, client string }
	seen, named := map[about]bool{}, map[string]int{}
	for _, r := range troubles {
		code, text := clientAlarm(&r)
		often := r.Times >= repeatMinCount && r.Last-r.First < int64(r.Times)*repeatMaxIntervalMillis || r.What == insight.NotAcknowledged || r.What == insight.SessionHeld
		if code == "" || r.Client == "" || !often || now-r.Last >= repeatAlarmMillis || seen[about{code, r.Client}] {
			continue
		}
		seen[about{code, r.Client}] = true
		named[code]++
		if named[code] <= maxClientsPerCode {
			a.add(code, "warning", r.Client, "%s", text)
			a.active[len(a.active)-1].Since = r.First
		}
	}
	for code, n := range named {
		if n > maxClientsPerCode {
			a.add(code, "warning", "", "%d more clients have the same problem", n-maxClientsPerCode)
		}
	}
}

// clientAlarm returns the alarm code and text for a repeated client error. The code is "" if the
// error does not warrant an alarm.
func clientAlarm(r *insight.Refusal) (code, text string) {
	switch {
	case r.What == insight.TakenOver:
		return "contested_client", fmt.Sprintf("two clients share this client ID and have disconnected each other %d times; latest takeover: %s", r.Times, r.Why)
	case r.What == insight.SessionHeld:
		return "contested_client", r.Why + ". Give each user its own client ID, or delete the session"
	case r.What == insight.NotAcknowledged:
		return "stuck_client", fmt.Sprintf("the client is connected but has stopped acknowledging messages (%s). The client must reconnect. Set limits.ack_timeout to disconnect such clients automatically", r.Why)
	case r.What == insight.MessagesDropped && (r.Drop.Routine() || !r.To.IsClient()):
		return "", ""
	case r.What == insight.MessagesDropped:
		return "losing_client", fmt.Sprintf("%d messages for this client were dropped: %s", r.Times, r.Why)
	case r.Code == mqtt.NotAuthorized || r.Code == mqtt.BadUserNameOrPassword:
		text = fmt.Sprintf("%s %d times", r.What, r.Times)
		if r.About != "" {
			text += ", most recently for " + r.About
		}
		return "denied_client", text + ": " + cmp.Or(r.Why, r.Code.String())
	}
	return "", ""
}

// list returns up to maxAlarms active alarms, most severe first.
func (a *alarms) list() []Alarm {
	slices.SortFunc(a.active, func(x, y Alarm) int {
		return cmp.Or(cmp.Compare(x.Severity, y.Severity), cmp.Compare(x.Code, y.Code), cmp.Compare(x.Subject, y.Subject))
	})
	return slices.Clone(a.active[:min(maxAlarms, len(a.active))])
}

// connectorDownThreshold is how long a connector may be disconnected before an alarm is raised.
const connectorDownThreshold = 25 * time.Second

func (a *alarms) checkSettings(s Settings) {
	if s.Error != "" {
		a.add("config_not_in_effect", "critical", "", "the current cluster settings are not in effect on this node; fix the error and reload: %s", s.Error)
	}
	for feature, text := range s.Unavailable {
		a.add("feature_unavailable", "critical", feature, "a secret or file cannot be used; restore it, or change the settings: %s", text)
	}
	if s.ReloadError != "" {
		a.add("config_unapplied", "warning", "", "the node's own configuration is not in effect, because the last reload has failed: %s", s.ReloadError)
	} else if len(s.Unapplied) > 0 {
		a.add("config_unapplied", "warning", "", "the node's own configuration has edits that are not in effect (%s); run \"millrace config apply FILE\", or revert them and reload; if the file is older than the cluster's settings, run \"millrace reload --ignore-edits\"", listKeys(s.Unapplied))
	}
	if len(s.RestartRequired) > 0 {
		a.add("restart_required", "warning", "", "changed settings take effect when the node restarts: %s", listKeys(s.RestartRequired))
	}
}

// listKeys lists the first few keys.
func listKeys(keys []string) string {
	const shown = 5
	if len(keys) > shown {
		return fmt.Sprintf("%s and %d more", strings.Join(keys[:shown], ", "), len(keys)-shown)
	}
	return strings.Join(keys, ", ")
}

func (a *alarms) checkConnectors(all []connector.ConnectorStatus, now int64) {
	isRecent := func(at int64) bool { return at != 0 && now-at < (24*time.Hour).Milliseconds() }
	for _, c := range all {
		if isRecent(c.LostAt) {
			a.add("connector_lost_rows", "critical", c.Name, "%s has lost the rows of %d messages that the queue no longer has, so they cannot be written again; see keep_written", c.Address, c.Lost)
		}
		if isRecent(c.ForkedAt) {
			a.add("connector_shared_progress", "warning", c.Name, "another writer has used this connector's progress row in %s, or this node's disk was reverted; nothing was skipped. If the data directory is a copy, stop the node and run `millrace data new-identity`", c.Address)
		}
		for _, p := range c.Connections() {
			if p.Sends && !p.Up && time.Since(p.Since) > connectorDownThreshold {
				a.add("connector_waits", "warning", c.Name, "cannot exchange messages with %s (down for %s): %s", c.Address, time.Since(p.Since).Round(time.Second), p.Error)
				a.active[len(a.active)-1].Since = now - time.Since(p.Since).Milliseconds()
				break
			}
		}
	}
}
