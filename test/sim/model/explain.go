package model

import (
	"slices"
	"strings"
)

// A Question asks the broker what has happened to a message for one client.
type Question struct {
	Tenant, Client string
	*Message
}

// ListQuestions returns a question for each client and each message on an ordinary topic of its
// tenant. It omits the messages that the broker may have accepted more than once.
func (b *Broker) ListQuestions() (all []Question) {
	for _, m := range b.messages {
		if m.Payload == "" || m.isWill || m.wasResent() || strings.HasPrefix(m.Topic, "$") {
			continue
		}
		for _, s := range b.sessions {
			if q := (Question{s.tenant, s.name, m}); s.tenant == m.from.Tenant && len(s.filters) > 0 && !slices.Contains(all, q) {
				all = append(all, q)
			}
		}
	}
	return all
}

// CheckExplanation compares the outcomes that the broker reports for the client's subscriptions
// with what the client has received. Without outcomes, the broker says that none matched.
func (b *Broker) CheckExplanation(q Question, outcomes []string) {
	var receipts []*receipt
	for _, s := range b.sessions {
		if s.tenant == q.Tenant && s.name == q.Client {
			receipts = append(receipts, s.receiptsOf(q.Message)...)
		}
	}
	says := func(words ...string) bool {
		return slices.ContainsFunc(outcomes, func(outcome string) bool { return slices.Contains(words, outcome) })
	}
	switch {
	case says("acknowledged", "rejected") && len(receipts) == 0:
		b.violate(RuleExplain, "%s has not received %s, but its outcome is %v", q.Client, q.Payload, outcomes)
	case !says("acknowledged", "rejected", "unacknowledged", "in_flight", "sent", "shared", "unknown") && slices.ContainsFunc(receipts, (*receipt).isLive):
		b.violate(RuleExplain, "%s has received %s, but its outcome is %v", q.Client, q.Payload, outcomes)
	}
}
