package sim

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/xdg-go/scram"

	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/support/wire"
)

const (
	tenantPort = 1884
	adminPort  = 18083
	adminToken = "token-of-the-simulation"
	// idleTime is how long a cluster without faults has to finish its work.
	idleTime = 500 * time.Millisecond
	// storeTime is how long it has to store a failed delivery: 20 ms until the next settle command
	// (see queues.md, "Acknowledgements, retries and redelivery"), and as much for the commit.
	storeTime = 40 * time.Millisecond
)

// listSettings returns the settings that a machine needs for the sequence.
func (q *Sequence) listSettings(m *Machine) []string {
	settings := []string{
		"access.anonymous=true", "queues.auto_create=true",
		"listeners.tenant.type=mqtt", "listeners.tenant.address=" + m.at(tenantPort), "listeners.tenant.tenant=" + sequenceTenant,
	}
	if q.AsksService {
		settings = append(settings, "access.authorization.http.url=http://"+serviceAddress.String())
	}
	if q.HasQueue {
		for key, value := range q.encodeSettings(q.Defaults) {
			if key != "capture" {
				settings = append(settings, fmt.Sprint("queues.defaults.", key, "=", value))
			}
		}
	}
	if q.HasLedger {
		settings = append(settings, m.listFile()...)
	}
	if q.ChecksFiles {
		settings = append(settings, q.listFileSettings()...)
	}
	slices.Sort(settings)
	return settings
}

// encodeSettings returns the settings of the queue by their names in the API.
func (q *Sequence) encodeSettings(s model.QueueSettings) map[string]any {
	return map[string]any{
		"partitions": q.Partitions, "dispatch": map[bool]string{false: "shared", true: "key_ordered"}[s.KeyOrdered],
		"retention": map[bool]string{false: "work", true: "log"}[s.Log], "capture": append([]string{}, strings.Fields(s.Capture)...),
		"max_age": s.MaxAge.String(), "max_deliveries": s.MaxDeliveries, "lease": s.Lease.String(),
		"backoff": s.Backoff.String(), "max_backoff": s.Backoff.String(), "max_message_size": "1MiB", "max_depth": q.MaxDepth,
		"max_bytes": q.MaxBytes,
	}
}

// sequenceRun is the state of one run of a Sequence.
type sequenceRun struct {
	*World
	*Sequence
	api     *http.Client
	scram   *scram.Client  // nil unless clients use it
	pending sync.WaitGroup // steps in progress
	readers sync.WaitGroup

	// Only the goroutine that starts the steps uses these fields.
	isRecovering  bool           // a fault has begun since the cluster was last idle
	hasOutage     bool           // one of these faults was more than a slow link
	down          *Machine       // the node that is down until a step starts it
	deletesTenant bool           // a deletion may have begun since the cluster was last idle
	stopping      sync.WaitGroup // counts the stop of the node that is down

	mu        sync.Mutex // guards the fields below, and the clients
	model     *model.Broker
	clients   []*scriptedClient
	abandoned []*scriptedSocket
	versions  []settingsVersion // oldest first
	hasImport bool              // an import has succeeded
	failedAt  time.Time         // when a consumer last responded with a failure
}

// runSequence runs the steps of the plan, and then has every client receive what is left for it.
func (w *World) runSequence() (wait func()) {
	r := &sequenceRun{World: w, Sequence: w.plan.Sequence}
	r.api = &http.Client{Timeout: time.Minute, Transport: &http.Transport{DialContext: w.clientProcess.DialContext, DisableKeepAlives: true}}
	r.model = model.New(func() time.Duration { return time.Since(w.report.began) }, func(rule, text string) {
		w.logEvent("", "  %s: %s", rule, text)
		w.reportViolation(rule, "", "%s", text)
	})
	r.model.MaxPublishDelay = w.plan.Sequence.MaxPublishDelay
	r.model.HashesGroups = w.plan.hashesGroups()
	for _, id := range r.Clients {
		r.addClient(id)
	}
	if r.HasLedger {
		r.setUpSettings()
	}
	stopService := r.setUpAccess()
	r.awaitMoves()
	if r.HasQueue { // the dead-letter queue must follow the change of max_message_size
		settings := r.encodeSettings(r.Queue)
		settings["max_message_size"] = "1KiB"
		r.request(0, http.MethodPost, "queues", map[string]any{"name": model.QueueName, "settings": settings})
		r.take(Step{Kind: configureQueue, Queue: r.Queue})
		r.pending.Wait()
		r.awaitMoves()
	}
	r.takeAll(r.Steps...)
	r.finish()
	return func() {
		for _, c := range r.clients {
			close(c.steps)
		}
		stopService()
		r.readers.Wait()
	}
}

// addClient starts a client, and returns its index.
func (r *sequenceRun) addClient(id SequenceClient) int {
	c := &scriptedClient{SequenceClient: id, run: r, steps: make(chan Step, 1000), result: model.Acknowledged}
	c.last = Step{Node: len(r.clients), Connect: model.Connect{Expiry: longExpiry}}
	r.clients = append(r.clients, c)
	r.readers.Go(func() {
		for s := range c.steps {
			r.mu.Lock()
			c.take(s)
			r.mu.Unlock()
			r.pending.Done()
		}
	})
	return len(r.clients) - 1
}

// takeAll takes steps until a rule is violated.
func (r *sequenceRun) takeAll(steps ...Step) {
	for _, s := range steps {
		if r.hasViolation() {
			return
		}
		r.take(s)
		if s.Gap == untilIdle {
			r.awaitIdle()
		} else if s.Gap > 0 {
			r.sleep(s.Gap)
		}
	}
}

func (w *World) hasViolation() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.report.Violations) > 0
}

func (r *sequenceRun) logStep(s Step) {
	named := Sequence{Clients: []SequenceClient{r.clients[s.Client].SequenceClient}}
	s.Client = 0
	r.logEvent("", "%s", named.describe(s))
}

// take starts a step. A step without a kind makes a client connect if it is offline.
func (r *sequenceRun) take(s Step) {
	switch {
	case s.Kind.isOfClient() || s.Kind == "":
		if s.Kind != "" {
			r.logStep(s)
		}
		r.pending.Add(1)
		r.clients[s.Client].steps <- s
	case s.Kind == makeMistake:
		r.logStep(s)
		r.pending.Go(func() { r.makeMistake(r.nodes[s.Node], s.Name) })
	case s.Kind == claimClientIDs:
		r.claimClientIDs(s)
	case s.Kind == matchManyFilters:
		r.logStep(s)
		r.pending.Go(func() { r.matchManyFilters(r.nodes[s.Node]) })
	case s.Kind == applySettings || s.Kind == rollBackSettings:
		r.logStep(s)
		r.pending.Go(func() { r.changeSettings(s) })
	case s.Kind == applyFile || s.Kind == reapplyExport || s.Kind == toggleSecret:
		r.logStep(s)
		r.pending.Go(func() { r.takeFileStep(s) })
	case s.Kind == editFile:
		r.logStep(s)
		r.pending.Go(func() { r.editFile(r.nodes[s.Node], s.Name) })
	case s.Kind == watchEvents:
		r.logStep(s)
		r.readers.Go(func() { r.watchEvents(r.nodes[s.Node]) })
	case s.Kind == checkRetained:
		r.awaitIdle()
		r.checkRetained()
	case slices.Contains([]stepKind{injectFault, drainNode, loseNode, stopNode, startNode, replaceNode}, s.Kind):
		r.disturb(s)
	default:
		r.logStep(s)
		r.deletesTenant = r.deletesTenant || s.Kind == deleteTenant
		r.mu.Lock()
		op, send := r.command(s)
		r.mu.Unlock()
		r.pending.Go(func() {
			outcome := send()
			r.mu.Lock()
			defer r.mu.Unlock()
			if op != nil {
				r.model.Answer(op, outcome)
			}
		})
	}
}

// command begins an operator's step in the model. The function sends it to the cluster.
func (r *sequenceRun) command(s Step) (*model.Operation, func() model.Outcome) {
	m, c := r.model, r.clients[s.Client]
	queue, id := "queues/"+model.QueueName, c.Name
	if c.Tenant != "" {
		id = url.PathEscape("$tenants/" + c.Tenant + "/" + id)
	}
	call := func(method, path string, body any) func() model.Outcome {
		return func() model.Outcome {
			outcome, _ := r.request(s.Node, method, path, body)
			return outcome
		}
	}
	switch s.Kind {
	case purgeQueue:
		return m.PurgeQueue(), call(http.MethodPost, queue+"/purge", nil)
	case seekEarliest:
		return m.Seek(s.Name, true), call(http.MethodPost, queue+"/groups/"+s.Name+"/seek", map[string]any{"to": cmp.Or(s.Position, "earliest")})
	case seekLatest:
		return m.Seek(s.Name, false), call(http.MethodPost, queue+"/groups/"+s.Name+"/seek", map[string]any{"to": "latest"})
	case deleteGroup:
		return m.DeleteGroup(s.Name), call(http.MethodDelete, queue+"/groups/"+s.Name, nil)
	case redrive:
		return m.Redrive(), call(http.MethodPost, queue+".dlq/redrive", map[string]any{})
	case pauseQueue:
		return m.PauseQueue(true), call(http.MethodPost, queue+"/pause", nil)
	case resumeQueue:
		return m.PauseQueue(false), call(http.MethodPost, queue+"/resume", nil)
	case deleteQueue:
		return m.DeleteQueue(r.Defaults), call(http.MethodDelete, queue, nil)
	case configureQueue:
		return m.ConfigureQueue(s.Queue), func() model.Outcome {
			if outcome := call(http.MethodPatch, queue+"?confirm=true", r.encodeSettings(s.Queue))(); outcome != model.Rejected {
				return outcome
			}
			return call(http.MethodPost, "queues?confirm=true", map[string]any{"name": model.QueueName, "settings": r.encodeSettings(s.Queue)})()
		}
	case deleteSession:
		return m.DeleteSession(c.Tenant, c.Name), call(http.MethodDelete, "sessions/"+id, nil)
	case kickClient:
		return m.Command(), call(http.MethodDelete, "clients/"+id, nil)
	case clearRetained:
		topics := slices.DeleteFunc(slices.Concat(sequenceTopics, quietTopics), func(topic string) bool { return !matchTopic(s.Name, topic) })
		return m.ClearRetained("", topics), call(http.MethodDelete, "retained?filter="+url.QueryEscape(s.Name), nil)
	case deleteTenant:
		var names []string
		for _, c := range r.clients {
			names = append(names, c.Name)
		}
		return m.DeleteTenant(sequenceTenant, names, slices.Concat(sequenceTopics, quietTopics)), call(http.MethodDelete, "tenants/"+sequenceTenant+"?wait=50s&keep_suspended=false", nil)
	case setRules:
		return m.SetRules(s.Denial), func() model.Outcome { return r.setRules(s.Denial) }
	case publishToAPI:
		p := s.Publish
		if levels, ok := strings.CutPrefix(p.Topic, model.QueueTopic+"/"); ok {
			return m.PublishThroughAPI(p), call(http.MethodPost, queue+"/messages", map[string]any{"levels": levels, "payload": p.Payload})
		}
		return m.PublishThroughAPI(p), call(http.MethodPost, "messages", map[string]any{"topic": p.Topic, "payload": p.Payload, "retain": p.Retain})
	case publishToLedger:
		return m.PublishToLedger(), call(http.MethodPost, "queues/ledger/messages", map[string]any{"payload": "entry"})
	case purgeClient:
		return m.PurgeClient(c.Name), func() model.Outcome {
			defer r.sleep(3 * time.Second)
			return call(http.MethodPut, "bans/client/"+id, map[string]any{"duration": "2s", "purge": true})()
		}
	case suspendTenant:
		return m.Command(), func() model.Outcome { return r.suspendTenant(s.Node) }
	case importSessions:
		return nil, func() model.Outcome { return r.importSessions(s.Node) }
	}
	words := strings.SplitN(strings.ReplaceAll(s.Name, "{client}", id), " ", 3)
	if len(words) == 3 {
		return nil, call(words[0], words[1], json.RawMessage(words[2]))
	}
	return nil, call(words[0], words[1], nil)
}

// request sends a valid request to the admin API, and returns the body of the response.
func (r *sequenceRun) request(node int, method, path string, body any) (model.Outcome, []byte) {
	switch status, text := r.sendRequest(node, method, path, body); {
	case status == 0 || status >= http.StatusInternalServerError:
		return model.Unknown, text
	case status < http.StatusMultipleChoices:
		return model.Accepted, text
	case status == http.StatusNotFound || status == http.StatusConflict:
		return model.Rejected, text
	default:
		r.reportViolation(ruleAnswer, "", "%s %s returns %d %s", method, path, status, text)
		return model.Unknown, text
	}
}

// sendRequest sends a request to the admin API of the first node that is up, and returns the status
// and the body of the response. The status is 0 if there is no response.
func (r *sequenceRun) sendRequest(node int, method, path string, body any) (int, []byte) {
	m := r.nodes[node%len(r.nodes)]
	for i := 1; !m.isUp() && i < len(r.nodes); i++ {
		m = r.nodes[(node+i)%len(r.nodes)]
	}
	text, isFile := body.([]byte)
	if body != nil && !isFile {
		text, _ = json.Marshal(body) // cannot fail for maps of plain values
	}
	address := "http://" + m.at(adminPort) + "/api/v1/" + path
	request, _ := http.NewRequestWithContext(r.runCtx, method, address, bytes.NewReader(text))
	request.Header = http.Header{"Authorization": {"Bearer " + adminToken}, "Content-Type": {"application/json"}}
	if isFile {
		request.Header.Set("Content-Type", "application/octet-stream")
	}
	response, err := r.api.Do(request)
	if err != nil {
		r.logEvent("", "  %s %s fails: %v", method, path, err)
		return 0, nil
	}
	defer response.Body.Close()
	text, _ = io.ReadAll(response.Body) // the status is enough
	if method != http.MethodGet || response.StatusCode != http.StatusOK {
		r.logEvent("", "  %s %s returns %d %.150s", method, path, response.StatusCode, bytes.TrimSpace(text))
	}
	return response.StatusCode, text
}

// disturb starts a step that moves sessions and partitions. Outages do not overlap, and there is
// none while a node is down, so a majority is always available afterwards.
func (r *sequenceRun) disturb(s Step) {
	isSlowLink, ends := s.Kind == injectFault && s.Fault.Kind == slow, s.Kind == startNode || s.Kind == replaceNode
	if !isSlowLink && ends != (r.down != nil) {
		return
	}
	if r.hasOutage {
		r.awaitIdle()
	}
	if ends == (r.down != nil) || isSlowLink { // awaitIdle may have started the node
		r.beginDisturbance(s, isSlowLink)
	}
}

func (r *sequenceRun) beginDisturbance(s Step, isSlowLink bool) {
	r.isRecovering, r.hasOutage = true, !isSlowLink
	r.mu.Lock()
	r.model.BeginFault()
	if s.Fault.Kind == killAll || s.Fault.Kind == kill && len(r.nodes) == 1 {
		r.model.LoseAllNodes()
	}
	r.mu.Unlock()
	m := r.nodes[s.Node]
	if s.Kind != injectFault {
		r.logStep(s)
	}
	switch s.Kind {
	case injectFault:
		r.pending.Go(func() { r.injectFault(&s.Fault) })
	case drainNode:
		r.pending.Go(func() { r.drain(s.Node) })
	case loseNode:
		r.down = m
		m.busy <- struct{}{} // see restartOnFailure
		m.discardPacketsInFlight()
		m.Kill()
	case stopNode:
		r.down = m
		m.busy <- struct{}{}
		r.stopping.Go(func() { r.stop(m) })
	default:
		m, r.down = r.down, nil
		if s.Kind == replaceNode {
			m.replaceDisks()
		}
		r.pending.Go(func() {
			r.start(m)
			<-m.busy
		})
	}
}

// drain moves the leaderships of a node away, and then lets them return.
func (r *sequenceRun) drain(node int) {
	var cluster struct{ Node int }
	if _, body := r.request(node, http.MethodGet, "cluster", nil); json.Unmarshal(body, &cluster) == nil {
		path := fmt.Sprintf("cluster/nodes/%d/drain", cluster.Node)
		r.request(node, http.MethodPut, path, nil)
		r.awaitMoves()
		r.request(node, http.MethodDelete, path, nil)
	}
}

// awaitMoves waits until every session shard and partition has its preferred leader.
func (r *sequenceRun) awaitMoves() {
	if len(r.nodes) == 1 {
		return
	}
	var body []byte
	for end := time.Now().Add(startTime); time.Now().Before(end); r.sleep(idleTime) {
		var moves struct{ Leaderships, Replicas int }
		var outcome model.Outcome
		outcome, body = r.request(0, http.MethodGet, "cluster/moves", nil)
		if outcome == model.Accepted && json.Unmarshal(body, &moves) == nil && moves.Leaderships+moves.Replicas == 0 {
			r.sleep(idleTime)
			return
		}
	}
	r.reportViolation(ruleStart, "", "the cluster does not become balanced: %s", body)
}

// awaitIdle waits until all steps and faults have ended, and has the model check for lost messages.
func (r *sequenceRun) awaitIdle() {
	r.stopping.Wait()
	// The deletion of a tenant finishes only when all nodes are up; see tenants.md.
	if r.deletesTenant && r.down != nil {
		r.beginDisturbance(Step{Kind: startNode}, false)
	}
	r.deletesTenant = false
	r.pending.Wait()
	if r.hasOutage {
		r.sleep(recoveryTime)
		if r.down == nil {
			r.awaitMoves()
		}
	} else if r.isRecovering {
		r.sleep(answerTime)
	}
	r.isRecovering, r.hasOutage = false, false
	r.mu.Lock()
	defer r.mu.Unlock()
	// The broker need not close an abandoned socket if the connection that bypassed its session has
	// already ended. Close it here, so that it is not reported below.
	for _, s := range r.abandoned {
		if s.bypass != nil && s.bypass.isClosed {
			_ = s.Close()
		}
	}
	for end, isBusy := time.Now().Add(answerTime), true; isBusy && time.Now().Before(end); {
		isBusy = r.model.AwaitsResponse()
		r.mu.Unlock()
		r.sleep(idleTime / 5)
		r.mu.Lock()
	}
	r.mu.Unlock()
	r.sleep(idleTime)
	if r.HasLedger {
		r.checkSettings()
	}
	r.checkSpace(0) // the messages of a sequence are far smaller than the allowance
	r.mu.Lock()
	// Retries can outlast idleTime, but an idle cluster must have stored each failure.
	for end := time.Now().Add(answerTime); time.Since(r.failedAt) < storeTime && time.Now().Before(end); {
		r.mu.Unlock()
		r.sleep(storeTime)
		r.mu.Lock()
	}
	r.logEvent("", "the cluster is idle")
	r.model.Idle()
	for _, s := range r.abandoned {
		if !s.isClosed { // [MQTT-3.1.4-3]
			r.reportViolation(model.RuleSession, "", "%s has two connections", s.connection.Client)
		}
	}
	r.abandoned = nil
}

// checkRetained has a new subscriber on each node read the retained messages.
func (r *sequenceRun) checkRetained() {
	for _, tenant := range r.listTenants() {
		for _, m := range r.nodes {
			if !m.isUp() {
				continue
			}
			s, _, err := r.open(m, tenant, wire.Connect{Version: wire.V5, Clean: true})
			if err != nil {
				r.reportViolation(ruleConnect, "", "%s refuses a client: %v", m.Name, err)
				continue
			}
			s.send(wire.Subscribe(wire.V5, 1, []wire.Sub{{Filter: "t/#"}}))
			_ = s.SetReadDeadline(time.Now().Add(idleTime / 5))
			payloads := map[string]string{}
			for p, err := s.read(); err == nil; p, err = s.read() {
				payloads[p.Topic] = strings.TrimSpace(string(p.Payload))
			}
			_ = s.Close()
			r.mu.Lock()
			for _, topic := range sequenceTopics {
				r.model.CheckRetained(m.Name, tenant, topic, payloads[topic])
			}
			r.mu.Unlock()
		}
	}
}

// finish has all clients connect and acknowledge. A new message from each node shows which
// subscriptions are in effect.
func (r *sequenceRun) finish() {
	steps := []Step{{Kind: checkRetained}}
	if r.down != nil {
		steps = append(steps, Step{Kind: startNode, Gap: untilIdle})
	}
	for i := range r.clients {
		steps = append(steps, Step{Kind: responds, Client: i, Result: model.Acknowledged}, Step{Client: i})
	}
	if r.HasQueue {
		for _, s := range r.Steps {
			if s.Kind == subscribes && s.Subscription.Filter == narrowFilter {
				steps = append(steps, Step{Kind: unsubscribes, Client: s.Client, Subscription: s.Subscription, Gap: idleTime})
			}
		}
		steps = append(steps, Step{Kind: resumeQueue}, readDeadLetters)
		for _, group := range groupNames {
			steps = append(steps, Step{Kind: subscribes, Client: r.addClient(SequenceClient{Name: group}), Subscription: model.Subscription{Filter: groupFilter(group), QoS: 1}})
		}
	}
	steps[len(steps)-1].Gap = untilIdle
	for _, tenant := range r.listTenants() {
		for node, m := range r.nodes {
			probe := r.addClient(SequenceClient{tenant, tenant + "probe-" + m.Name})
			steps = append(steps, Step{Kind: connects, Client: probe, Node: node})
			for _, topic := range sequenceTopics {
				steps = append(steps, Step{Kind: publishes, Client: probe, Publish: model.Publish{Topic: topic, Payload: r.clients[probe].Name + "-" + topic, QoS: 2}})
			}
		}
	}
	r.takeAll(steps...)
	r.checkImport()
	r.mu.Lock()
	delay := r.model.QueueDelay()
	r.mu.Unlock()
	wait(r.runCtx, delay)
	r.takeAll(Step{Kind: checkRetained})
	r.pending.Wait()
	if r.hasViolation() {
		return
	}
	if r.plan.History {
		r.checkExplanations()
	}
	dropped := 0
	for _, m := range r.nodes {
		for _, count := range m.node.ReadMetrics().Dropped {
			dropped += int(count)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.model.CheckDrops(dropped)
}

// listTenants returns the tenants of the clients. The first is "".
func (q *Sequence) listTenants() []string {
	all := []string{""}
	if slices.ContainsFunc(q.Clients, func(c SequenceClient) bool { return c.Tenant != "" }) {
		all = append(all, sequenceTenant)
	}
	return all
}
