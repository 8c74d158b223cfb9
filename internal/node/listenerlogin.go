package node

import (
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/rules"
	"github.com/millrace-mq/millrace/mqtt"
)

// listenerLogins are the listeners at which others have to say who they are than the section access
// says, by their names: see config.Listener.Login.
type listenerLogins map[string]string

func loginsOf(cfg *config.Config) listenerLogins {
	all := listenerLogins{adminDoor: ownLogin}
	for name, l := range cfg.Listeners {
		if l.Login != "auto" {
			all[name] = l.Login
		}
	}
	for name := range cfg.Connectors {
		all[connectorDoor(name)] = ownLogin
	}
	return all
}

// ownLogin is for connectors and the admin API: it is this node that comes there.
const ownLogin = "own"

// adminDoor is the listener by which the admin API seems to publish. None has a dot in its name.
const adminDoor = "admin.api"

// unasked lets a client in whom nobody asks who it is, and tells whether it did.
func (l listenerLogins) unasked(p *broker.Peer) bool {
	rule := rules.Rule{Allow: true, Actions: rules.Publish | rules.Subscribe | rules.Receive | rules.History, Place: "listeners." + p.Listener + ".login"}
	switch l[p.Listener] {
	case "off":
	case ownLogin:
		rule.Actions, rule.Place = rules.Publish, p.Listener
	default:
		return false
	}
	p.User = "" // which nobody has proven
	p.Rules = []*rules.Rule{&rule}
	return true
}

var errNameWanted = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "this listener wants a user name and a password"}

// check refuses a client that was let in without being anybody, where that is not enough.
func (l listenerLogins) check(p *broker.Peer) error {
	if l[p.Listener] == "required" && !p.Proven() {
		return errNameWanted
	}
	return nil
}
