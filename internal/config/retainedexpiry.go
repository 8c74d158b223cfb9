package config

import (
	"fmt"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/topic"
)

const retainedExpiryKey = "mqtt.retained_expiry"

// ParseRetainedExpiry parses an item of mqtt.retained_expiry.
func ParseRetainedExpiry(rule string) (filter string, after time.Duration, err error) {
	filter, duration, found := strings.CutLast(rule, "=")
	if !found {
		return "", 0, fmt.Errorf("%q must have the form FILTER=DURATION, such as devices/+/status=30d", rule)
	}
	filter = strings.TrimSpace(filter)
	if err := topic.ValidateFilter([]byte(filter), 0); err != nil {
		return "", 0, fmt.Errorf("the filter in %q is invalid: %w", rule, err)
	}
	after, err = ParseDuration(strings.TrimSpace(duration))
	if err != nil || after != 0 && after < time.Second {
		return "", 0, fmt.Errorf("the duration in %q must be 0 or at least 1s, such as 90s, 12h or 30d", rule)
	}
	return filter, after, nil
}

func (m *MQTT) checkRetainedExpiry(ps *errorCollector) {
	for _, rule := range m.RetainedExpiry {
		if _, _, err := ParseRetainedExpiry(rule); err != nil {
			ps.add(retainedExpiryKey, err.Error())
		}
	}
}

// HasRetainedExpiry reports whether the document has that setting, which a node at feature level 0
// does not know.
func (d Document) HasRetainedExpiry() bool { return d[retainedExpiryKey] != "" }
