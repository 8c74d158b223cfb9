package migration

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/store/mosquittodb"
	"github.com/millrace-mq/millrace/topic"
)

// subscriber is a subscription in the file.
type subscriber struct {
	session *mosquittodb.StoredSession
	mosquittodb.Filter
}

// routeInbound adds the QoS 2 messages that await PUBREL to the file's sessions and retained
// messages. Mosquitto routes such a message at PUBREL, and Millrace before PUBREC, so otherwise
// neither would. Each receiver thus gets the message together with its session, exactly once.
func routeInbound(db *mosquittodb.Database) {
	var pending []*mosquittodb.StoredMessage
	for _, s := range db.Sessions {
		for _, d := range s.Inbound {
			pending = append(pending, d.Message)
		}
	}
	if len(pending) == 0 {
		return
	}
	router := topic.NewRouter[subscriber]()
	for _, s := range db.Sessions {
		for _, f := range s.Filters {
			if f.QoS > 0 && topic.ValidateFilter([]byte(f.Filter), 0) == nil {
				router.Subscribe(f.Filter, &subscriber{s, f})
			}
		}
	}
	retained := map[string]*mosquittodb.StoredMessage{}
	for _, m := range pending {
		if topic.ValidateName(m.Topic, 0) == nil {
			enqueue(router, m)
		}
		if m.Retain {
			retained[string(m.Topic)] = m
		}
	}
	db.Retained = slices.DeleteFunc(db.Retained, func(m *mosquittodb.StoredMessage) bool { return retained[string(m.Topic)] != nil })
	for _, m := range pending {
		if retained[string(m.Topic)] == m {
			db.Retained = append(db.Retained, m)
		}
	}
}

// enqueue adds m once to each session with a matching subscription, at the highest QoS of those.
func enqueue(router *topic.Router[subscriber], m *mosquittodb.StoredMessage) {
	var matches topic.Matches[subscriber]
	router.Match(m.Topic, &matches)
	best := map[*mosquittodb.StoredSession]*subscriber{}
	for _, set := range matches.Sets {
		set.Each(func(s *subscriber) bool {
			if other := best[s.session]; (!s.NoLocal || s.session.ClientID != m.ClientID) && (other == nil || other.QoS < s.QoS) {
				best[s.session] = s
			}
			return true
		})
	}
	for session, s := range best {
		session.Outbound = append(session.Outbound, mosquittodb.SessionMessage{Message: m, SubscriptionID: s.ID, QoS: s.QoS, Retain: m.Retain && s.RetainAsPublished})
	}
}
