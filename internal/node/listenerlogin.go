package node

import (
	"strings"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/mqtt"
)

// listenerLogins holds, by name, the listeners that override who has to log in: see
// config.Listener.Login.
type listenerLogins map[string]string

func loginsOf(cfg *config.Config) listenerLogins {
	all := listenerLogins{adminDoor: ownLogin}
	for name, l := range cfg.Listeners {
		if l.Login != "auto" {
			all[name] = l.Login
		}
	}
	return all
}

// ownLogin is for the admin API: it is this node that comes there, as by the doors of connectors.
const ownLogin = "own"

// adminDoor is the listener by which the admin API seems to publish. None has a dot in its name.
const adminDoor = "admin.api"

// unasked lets a client in whom nobody asks who it is, and tells whether it did.
func (l listenerLogins) unasked(p *broker.ClientIdentity) bool {
	actions, place := rules.Publish, p.Listener
	switch login := l[p.Listener]; {
	case login == "off":
		actions, place = rules.Publish|rules.Subscribe|rules.Receive|rules.History, "listeners."+p.Listener+".login"
	case login != ownLogin && !strings.HasPrefix(p.Listener, connectorDoor("")):
		return false
	}
	p.User = "" // which nobody has proven
	p.Rules = []*rules.Rule{{Allow: true, Actions: actions, Place: place}}
	return true
}

var errNameWanted = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "this listener wants a user name and a password"}

// check refuses a client that was let in without being anybody, where that is not enough.
func (l listenerLogins) check(p *broker.ClientIdentity) error {
	if l[p.Listener] == "required" && !p.Proven() {
		return errNameWanted
	}
	return nil
}
