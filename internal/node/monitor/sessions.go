package monitor

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/config"
)

// checkSessions raises the alarms of the sessions that approach a limit, together or alone.
func (a *alarms) checkSessions(s broker.ShareStatus) {
	if s.HeaviestSession != "" {
		user := "the anonymous clients"
		if s.HeaviestUser != "" {
			user = fmt.Sprintf("user %q", s.HeaviestUser)
		}
		h := holderUse{
			Code: "sessions_full", Subject: "sessions", Holder: "the store of persistent sessions", Used: s.Disk, Limit: "its share of the disk",
			Consequence: fmt.Sprintf("the longest queues of %s lose as much as is added, beginning with the session %q", user, s.HeaviestSession),
			Advice:      "connect or delete that session, or add disk space",
		}
		if s.Memory > s.Disk {
			h.Used, h.Limit, h.Advice = s.Memory, "its part of node.memory_limit", "connect or delete that session, or add memory"
		}
		a.watchLimit(h)
	}
	if s.OldestSession != "" {
		const week = 7 * 24 * time.Hour
		a.watchLimit(holderUse{
			Code: "sessions_full", Subject: "offline sessions", Holder: fmt.Sprintf("the session %q", s.OldestSession),
			Used: min(0.99, 1-float64(s.GivesUpIn)/float64(week)), Left: max(s.GivesUpIn, time.Second),
			Limit: "the week that a session may be offline on a nearly full disk", Consequence: "it may be deleted with its messages",
			Advice: "connect the client, or free disk space",
		})
	}
	for _, f := range s.Filling {
		h := holderUse{
			Code: "client_backlog", Subject: f.ClientID, Holder: "the session", Used: f.Used, Left: f.Left,
			Consequence: "messages are dropped", Advice: "make the client receive its messages, or remove the limit",
		}
		switch f.Limit {
		case broker.LimitOfMessages:
			h.Limit = fmt.Sprintf("max_queued_messages (%d)", f.Value)
		case broker.LimitOfBytes:
			h.Limit = fmt.Sprintf("max_queued_bytes (%v)", config.Size(f.Value))
		case broker.LimitOfExpiry:
			h.Limit = fmt.Sprintf("max_session_expiry or mqtt3_session_expiry (%s)", config.FormatDuration(time.Duration(f.Value)*time.Second))
			h.Consequence = "it is deleted with its messages"
		}
		a.watchLimit(h)
	}
}
