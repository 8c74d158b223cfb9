package broker

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file keeps one user's login from deleting the messages of another user's offline session.
// See "Session ownership" in docs/design/access.md.

// errSessionHeld omits the name of the session's user, which only operators may see.
var errSessionHeld = &mqtt.Error{Code: mqtt.ClientIdentifierNotValid, Reason: "another user's session with this client identifier holds undelivered messages"}

// maxNameInRefusal is the length in bytes at which two names still fit into a recorded refusal.
const maxNameInRefusal = 50

// checkHeldSession returns an error if the CONNECT would end another user's session that holds
// undelivered messages. A message that arrives after the check is concurrent with the CONNECT, and
// counts as published after the end of the session.
func (h *handshake) checkHeldSession(w *Worker, client *Client) error {
	client.mu.Lock()
	defer client.mu.Unlock()
	if !h.ownedByOtherUser(client) || client.hasFlag(dead) || client.durable != nil && client.durable.ending || client.hasExpired(w.turn.Awake()) {
		return nil
	}
	w.deliverBroadcasts(client)
	var newcomer *ClientIdentity
	if h.c.rare != nil {
		newcomer = h.c.rare.peer
	}
	count := client.sess.Undelivered()
	if count == 0 || w.b.Access.mayReplaceSession(client.identity(), newcomer) {
		return nil
	}
	who := "an anonymous client"
	if user := h.loginUser(); user != "" {
		who = "user " + insight.Truncate(user, maxNameInRefusal)
	}
	cause := fmt.Sprintf("%s was refused, because the session of user %s holds undelivered messages (%d)", who, insight.Truncate(client.user(), maxNameInRefusal), count)
	return &access.RefusalError{Public: errSessionHeld, Cause: cause}
}

// storedIdentity returns the last login of a stored session.
func storedIdentity(n *session.Snapshot) *ClientIdentity {
	return access.StoredIdentity(n.ClientID, n.User, n.HasPasswordUser)
}

// holdsStoredSession is the equivalent of checkHeldSession for a session that is being loaded while
// another user is connected with its client ID. The times of n are awake times. The caller must
// hold the newcomer's mutex.
func (ac *AccessControl) holdsStoredSession(n *session.Snapshot, newcomer *Client) bool {
	hasExpired := n.EndsAt != 0 && n.EndsAt <= ac.b.awake()
	return !hasExpired && len(undeliveredNumbers(n)) > 0 && !ac.mayReplaceSession(storedIdentity(n), newcomer.identity())
}

// mayReplaceSession reports whether newcomer may end a session of another user although it holds
// undelivered messages. owner is the session's last login. newcomer may be nil.
func (ac *AccessControl) mayReplaceSession(owner, newcomer *ClientIdentity) bool {
	if ac.IsUserBanned(owner.User) {
		return true
	}
	check, ok := ac.b.o.Access.(SessionOwnerCheck)
	return ok && (check.IsUserGone(owner) || newcomer != nil && check.IsBoundToClientID(newcomer, owner.User))
}
