package catalog

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/topic"
)

// QueueSettings holds the settings of a queue. They are documented at config.Queue.
type QueueSettings struct{ config.Queue }

// DefaultSettings returns the built-in default settings of a queue.
func DefaultSettings() QueueSettings { return QueueSettings{config.Default().Queues.Defaults} }

// DefaultPrefetch is the default number of unacknowledged messages per consumer. It is large enough
// to keep a consumer busy while acknowledgements are in transit, and small enough not to starve the
// rest of its consumer group.
const DefaultPrefetch = 10

const (
	maxPrefetch = 65535 // the largest value of MQTT's Receive Maximum
	maxCaptures = 100   // maximum number of capture filters per queue
)

// Check validates the settings. It returns all problems joined into one error, each prefixed with
// the name of its setting.
func (s *QueueSettings) Check() error {
	errs := []error{s.Queue.Check()}
	if len(s.Capture) > maxCaptures {
		errs = append(errs, fmt.Errorf("capture: %d topic filters exceed the limit of %d", len(s.Capture), maxCaptures))
	}
	for _, f := range s.Capture {
		if err := topic.ValidateFilter([]byte(f), 0); err != nil || message.Reserved([]byte(f)) {
			errs = append(errs, fmt.Errorf("capture: %q is not a valid topic filter, or refers to reserved topics", f))
		}
	}
	if _, err := config.ParsePartitionKey(s.PartitionKey); err != nil {
		errs = append(errs, fmt.Errorf("partition_key: %w", err))
	}
	for _, text := range s.GroupPrefetch {
		if _, n := cutPrefetch(text); n < 1 || n > maxPrefetch {
			errs = append(errs, fmt.Errorf("group_prefetch: %q must have the form GROUP=NUMBER, with a number from 1 to %d", text, maxPrefetch))
		}
	}
	return errors.Join(errs...)
}

// ErrReplicas means that a queue's settings require more replicas than there are nodes.
var ErrReplicas = errors.New("not enough nodes")

// CheckReplicas returns ErrReplicas if ReplicationFactor or MinISR exceeds the number of nodes. A
// value that is the same as in the old settings is always accepted.
func (s *QueueSettings) CheckReplicas(nodes int, old *QueueSettings) error {
	for _, n := range []struct {
		setting   string
		want, had int
	}{{"replication_factor", s.ReplicationFactor, old.ReplicationFactor}, {"min_isr", s.MinISR, old.MinISR}} {
		if n.want > nodes && n.want != n.had {
			have := fmt.Sprintf("the cluster has only %d nodes", nodes)
			if nodes == 1 {
				have = "the broker has only 1 node"
			}
			return fmt.Errorf("%w: %s is %d, but %s; add nodes, lower the value, or set it to 0 to have it chosen automatically", ErrReplicas, n.setting, n.want, have)
		}
	}
	return nil
}

// PrefetchOf returns the prefetch limit of a consumer group.
func (s *QueueSettings) PrefetchOf(group string) int {
	for _, text := range s.GroupPrefetch {
		if name, n := cutPrefetch(text); name == group {
			return n
		}
	}
	if s.Prefetch > 0 {
		return s.Prefetch
	}
	return DefaultPrefetch
}

// cutPrefetch parses text of the form GROUP=NUMBER. It returns 0 for n if the group or the number
// is missing.
func cutPrefetch(text string) (group string, n int) {
	before, count, found := strings.CutLast(text, "=")
	if !found || before == "" {
		return "", 0
	}
	n, _ = strconv.Atoi(count) // on error n is 0 or out of range, which Check rejects
	return before, n
}

// ForDeadLetters returns the settings for this queue's dead-letter queue.
func (s *QueueSettings) ForDeadLetters() QueueSettings {
	return QueueSettings{s.Queue.ForDeadLetters()}
}

// follow returns the settings of a dead-letter queue after its inherited settings have changed from
// old to now. A setting that differs from the inherited one was set explicitly, and is kept.
func (s *QueueSettings) follow(old, now *QueueSettings) QueueSettings {
	next := *s
	// The replication settings are valid only in combination.
	if s.ReplicationFactor == old.ReplicationFactor && s.MinISR == old.MinISR && s.ReplicaSync == old.ReplicaSync {
		next.ReplicationFactor, next.MinISR, next.ReplicaSync = now.ReplicationFactor, now.MinISR, now.ReplicaSync
	}
	if s.MaxMessageSize == old.MaxMessageSize {
		next.MaxMessageSize = now.MaxMessageSize
	}
	if s.MaxBytes == old.MaxBytes {
		next.MaxBytes = now.MaxBytes
	}
	if s.RecordPublisher == old.RecordPublisher {
		next.RecordPublisher = now.RecordPublisher
	}
	if next.Check() != nil {
		return *s
	}
	return next
}

// Equal reports whether two sets of settings are identical.
func (s *QueueSettings) Equal(o *QueueSettings) bool {
	x, y := *s, *o
	x.Capture, y.Capture, x.GroupPrefetch, y.GroupPrefetch = nil, nil, nil, nil
	return slices.Equal(s.Capture, o.Capture) && slices.Equal(s.GroupPrefetch, o.GroupPrefetch) && reflect.DeepEqual(&x, &y)
}
