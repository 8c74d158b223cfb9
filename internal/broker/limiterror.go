package broker

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// nameSetting appends to an error's reason the name and value of the setting that defines a limit.
func nameSetting(reason, setting string, value any) string {
	return fmt.Sprintf("%s (%s is %v)", reason, setting, value)
}

// explainError returns the reason code and the reason for an error. Package session does not know
// the names of settings, so for an exceeded session limit explainError adds the setting that
// defines the limit.
func (c *Connection) explainError(err error) (mqtt.ReasonCode, string) {
	code, reason := codeAndReason(err)
	limits := &c.b.limits.Load().Session
	if c.state == connLive && c.client != nil {
		limits = c.client.sess.Limits() // the limits announced in CONNACK
	}
	switch code {
	case mqtt.ReceiveMaximumExceeded:
		reason = nameSetting(reason, "limits.receive_maximum", limits.ReceiveMaximum)
	case mqtt.TopicAliasInvalid:
		reason = nameSetting(reason, "limits.topic_alias_maximum", limits.TopicAliasMaximum)
	case mqtt.QoSNotSupported:
		reason = nameSetting(reason, "mqtt.max_qos", limits.MaximumQoS)
	case mqtt.RetainNotSupported:
		reason = nameSetting(reason, "mqtt.retain_available", limits.RetainAvailable)
	case mqtt.SubscriptionIdentifiersNotSupported:
		reason = nameSetting(reason, "mqtt.subscription_identifiers", limits.SubscriptionIDAvailable)
	}
	return code, reason
}

// DescribeTopicError returns the text of an error from package topic. For too many levels, it adds
// the limit.
func (l *Limits) DescribeTopicError(err error) string {
	if errors.Is(err, topic.ErrTooDeep) {
		return nameSetting(err.Error(), "limits.max_topic_levels", l.MaxTopicLevels)
	}
	return err.Error()
}

// ExplainSubscribeRefusal returns the error for a failure code that Session.Subscribe has just
// returned for s. The caller must hold c.mu.
func (c *Client) ExplainSubscribeRefusal(w *Worker, s *session.Subscription, code mqtt.ReasonCode) error {
	const reached = "the subscription would exceed a limit"
	own, reason := c.sess.Limits(), ""
	switch limit := c.sess.FindExceededLimit(s); {
	case code == mqtt.SharedSubscriptionsNotSupported:
		reason = nameSetting("shared subscriptions are disabled", "mqtt.shared_subscriptions", false)
	case code == mqtt.WildcardSubscriptionsNotSupported:
		reason = nameSetting("wildcard subscriptions are disabled", "mqtt.wildcard_subscriptions", false)
	case limit == session.SubscriptionCount && c.activeConn != nil && c.activeConn.rare != nil && c.activeConn.rare.quota != nil &&
		own.MaxSubscriptions != w.b.limits.Load().Session.MaxSubscriptions:
		reason = nameSetting(reached, "client.max_subscriptions of the client's quota", own.MaxSubscriptions)
	case limit == session.SubscriptionCount:
		reason = nameSetting(reached, "limits.max_subscriptions", own.MaxSubscriptions)
	case limit == session.SubscriptionBytes:
		reason = nameSetting(reached, "limits.max_subscription_bytes", own.MaxSubscriptionBytes)
	case limit == session.GroupsPerFilter:
		reason = nameSetting(reached, "limits.max_groups_per_filter", own.MaxGroups)
	case limit == session.FilterForms:
		reason = nameSetting(reached, "limits.max_filter_forms", own.MaxFilterForms)
	}
	return &mqtt.Error{Code: code, Reason: reason}
}
