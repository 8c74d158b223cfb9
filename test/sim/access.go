package sim

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// accessRules are the ACL rules of a plan with users. All other clients are anonymous.
const accessRules = "rules:\n  - {groups: staff, allow: all}\n  - {anonymous: true, allow: [all, history]}\n" +
	"  - {anonymous: true, allow: all, topics: ['$events/#', '$presence/#'], queues: ['*', 'connector.*']}\n"

func (p *Plan) hasUsers() bool {
	return slices.ContainsFunc(p.Clients, func(c PlannedClient) bool { return c.Role == demotedUser })
}

// addDemotedUsers adds users that leave their group, most of them just before or during a fault. It
// also stops a node, so that sessions move in every plan.
func (c combiner) addDemotedUsers() {
	if c.Nodes < 5 {
		c.Faults = append(c.Faults, c.newFault(pick(c.r, kill, restart), c.between(time.Second, 6*time.Second)))
	}
	for range 6 {
		at := c.between(warmupTime, c.Length)
		if len(c.Faults) > 0 && !c.oneIn(4) {
			at = min(pick(c.r, c.Faults...).At, c.Length) + pick(c.r, -time.Second, -20*time.Millisecond, -5*time.Millisecond, 100*time.Millisecond)
		}
		c.addClient("user", PlannedClient{Role: demotedUser, QoS: 1, Topic: "door", Persistent: true, Interval: c.between(2*time.Millisecond, 60*time.Millisecond), OnlineFor: at})
	}
}

// createUsers stores the users and ACL rules of the plan in the cluster, if it has any. Each user's
// password is its name.
func (w *World) createUsers() {
	if !w.plan.hasUsers() {
		return
	}
	var userLines strings.Builder
	for _, p := range w.plan.Clients {
		if p.Role == demotedUser {
			fmt.Fprintf(&userLines, "%s,%s,staff\n", p.Name, users.HashSecret([]byte(p.Name)))
		}
	}
	w.importUsers("upsert", "username,password_hash,groups\n"+userLines.String())
	w.applyRules(accessRules)
	w.sleep(time.Second)
}

// post repeats an idempotent request on the nodes in turn. It reports whether it succeeded before
// the publishing phase ended.
func (w *World) post(path, contentType, body string) bool {
	return w.request(http.MethodPost, path, contentType, body)
}

// request is like post, for any method.
func (w *World) request(method, path, contentType, body string) bool {
	const maxAttempts = 10_000
	api := &http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{DialContext: w.clientProcess.DialContext, DisableKeepAlives: true}}
	for i := 0; i < maxAttempts && w.publishCtx.Err() == nil; i++ {
		address := "http://" + w.nodes[i%len(w.nodes)].at(adminPort) + "/api/v1/" + path
		// The URL is valid.
		request, _ := http.NewRequestWithContext(w.publishCtx, method, address, strings.NewReader(body))
		request.Header = http.Header{"Authorization": {"Bearer " + adminToken}, "Content-Type": {contentType}}
		if response, err := api.Do(request); err == nil {
			text, _ := io.ReadAll(response.Body) // the status is enough
			response.Body.Close()
			switch status := response.StatusCode; {
			case status < http.StatusMultipleChoices:
				return true
			case status < http.StatusInternalServerError && status != http.StatusConflict:
				w.reportViolation(ruleAnswer, "", "%s %s returns %d %s", method, path, status, text)
				return false
			}
		}
		wait(w.publishCtx, 10*time.Millisecond)
	}
	return false
}

func (w *World) importUsers(mode, csv string) bool {
	return w.post("user-import?mode="+mode, "text/csv", csv)
}

func (w *World) applyRules(rules string) {
	w.post("config", "application/json", fmt.Sprintf(`{"set": {"access.rules": "rules.yaml"}, "rules": %q, "confirm_risks": true}`, rules))
}

// demote removes a user from its group.
func (w *World) demote(user string) bool {
	return w.importUsers("update", "username,groups\n"+user+",\n")
}

// runDemotedUser publishes until the run ends, and checks ruleAccess.
func (w *World) runDemotedUser(p *PlannedClient) {
	demoted := make(chan bool, 1)
	go func() { // exits when the publishing phase ends, at the latest
		wait(w.publishCtx, p.OnlineFor)
		demoted <- w.demote(p.Name)
		w.logEvent(p.Name, "%s leaves its group", p.Name)
	}()
	accepted := false // outcome of the last publish that had one
	for w.runCtx.Err() == nil {
		c, _ := w.dial(p, w.runCtx, p.session(client.Options{Username: p.Name, Password: []byte(p.Name)}))
		for denied := false; c != nil && w.runCtx.Err() == nil; {
			err := c.Publish(w.runCtx, &mqtt.Publish{QoS: p.QoS, Topic: []byte(p.Topic)})
			refusal, answered := errors.AsType[*client.PublishError](err)
			if err != nil && !answered {
				break
			}
			accepted = err == nil
			if accepted && denied {
				w.reportViolation(ruleAccess, p.Name, "a publish of %s is accepted after an earlier one was denied", p.Name)
			}
			denied = !accepted && (denied || refusal.Code == mqtt.NotAuthorized)
			wait(w.runCtx, p.Interval)
			if w.publishCtx.Err() != nil {
				wait(w.runCtx, time.Second)
			}
		}
		if c != nil {
			_ = c.Close() // the connection may have failed
		}
	}
	if <-demoted && accepted {
		w.reportViolation(ruleAccess, p.Name, "%s can still publish at the end of the run", p.Name)
	}
}
