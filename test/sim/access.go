package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/store/datadir"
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
			fmt.Fprintf(&userLines, "%s:%s:staff\n", p.Name, users.HashSecret([]byte(p.Name)))
		}
	}
	w.editDocument(datadir.Users, "", func(string) string { return userLines.String() })
	w.editDocument(datadir.Rules, ".yaml", func(string) string { return accessRules })
	w.sleep(time.Second)
}

// editDocument changes a document in the catalog through the first node that can, as a reload does.
// It reports whether it succeeded before the publishing phase ended.
func (w *World) editDocument(name, form string, edit func(string) string) bool {
	for i := 0; w.publishCtx.Err() == nil; i++ {
		m := w.nodes[i%len(w.nodes)]
		m.mu.Lock()
		n := m.node
		m.mu.Unlock()
		if n != nil {
			ctx, cancel := context.WithTimeout(w.publishCtx, time.Second)
			_, err := n.Replicas().UpdateDocument(ctx, name, func(d catalog.ConfigDocument) (catalog.ConfigDocument, error) {
				return catalog.ConfigDocument{Form: form, Text: edit(d.Text)}, nil
			})
			cancel()
			if err == nil {
				return true
			}
		}
		wait(w.publishCtx, 10*time.Millisecond)
	}
	return false
}

// demote removes a user from its group.
func (w *World) demote(user string) bool {
	return w.editDocument(datadir.Users, "", func(text string) string {
		lines := strings.Split(text, "\n")
		for i, line := range lines {
			if strings.HasPrefix(line, user+":") {
				lines[i] = strings.TrimSuffix(line, ":staff")
			}
		}
		return strings.Join(lines, "\n")
	})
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
