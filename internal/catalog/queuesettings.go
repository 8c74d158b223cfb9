package catalog

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/topic"
)

// QueueSettings are those of a queue, as config.Queue describes them.
type QueueSettings struct{ config.Queue }

// DefaultSettings are those of a queue that nobody configured.
func DefaultSettings() QueueSettings { return QueueSettings{config.Default().Queues.Defaults} }

// DefaultPrefetch keeps a consumer busy while its acknowledgements travel, and leaves the other
// members of its group their share.
const DefaultPrefetch = 10

const (
	maxPrefetch = 65535 // as Receive Maximum
	maxCaptures = 100   // filters of a queue
)

// Check tells what is wrong with the settings, each with the name of the setting.
func (s *QueueSettings) Check() error {
	errs := []error{s.Queue.Check()}
	if len(s.Capture) > maxCaptures {
		errs = append(errs, fmt.Errorf("capture: %d filters are more than %d", len(s.Capture), maxCaptures))
	}
	for _, f := range s.Capture {
		if err := topic.ValidateFilter([]byte(f), 0); err != nil || message.Reserved([]byte(f)) {
			errs = append(errs, fmt.Errorf("capture: %q is no filter of ordinary topics", f))
		}
	}
	if _, err := config.ParsePartitionKey(s.PartitionKey); err != nil {
		errs = append(errs, fmt.Errorf("partition_key: %w", err))
	}
	for _, text := range s.GroupPrefetch {
		if _, n := cutPrefetch(text); n < 1 || n > maxPrefetch {
			errs = append(errs, fmt.Errorf("group_prefetch: %q is not GROUP=NUMBER with a number from 1 to %d", text, maxPrefetch))
		}
	}
	return errors.Join(errs...)
}

// ErrReplicas: a queue cannot have so many replicas.
var ErrReplicas = errors.New("there are not so many nodes")

// CheckReplicas refuses a number of replicas that cannot be kept. What a queue with the settings
// old has already may stay.
func (s *QueueSettings) CheckReplicas(nodes int, old *QueueSettings) error {
	for _, n := range []struct {
		setting   string
		want, had int
	}{{"replication_factor", s.ReplicationFactor, old.ReplicationFactor}, {"min_isr", s.MinISR, old.MinISR}} {
		if n.want > nodes && n.want != n.had {
			return fmt.Errorf("%s: %d: %w: leave it out (0), and the queue has as many replicas as it can", n.setting, n.want, ErrReplicas)
		}
	}
	return nil
}

// PrefetchOf is that of a group.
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

// cutPrefetch reads GROUP=NUMBER. Without a number, or a group, that is 0.
func cutPrefetch(text string) (group string, n int) {
	i := strings.LastIndexByte(text, '=')
	if i <= 0 {
		return "", 0
	}
	n, _ = strconv.Atoi(text[i+1:]) // 0, or out of range, with an error
	return text[:i], n
}

// ForDeadLetters are the settings of the dead-letter queue of a queue with these settings: what it
// holds waits for a person.
func (s *QueueSettings) ForDeadLetters() QueueSettings {
	d := DefaultSettings()
	d.ReplicationFactor, d.MinISR, d.ReplicaSync = s.ReplicationFactor, s.MinISR, s.ReplicaSync
	d.MaxMessageSize = s.MaxMessageSize
	return d
}

// Equal tells whether two say the same.
func (s *QueueSettings) Equal(o *QueueSettings) bool {
	x, y := *s, *o
	x.Capture, y.Capture, x.GroupPrefetch, y.GroupPrefetch = nil, nil, nil, nil
	return slices.Equal(s.Capture, o.Capture) && slices.Equal(s.GroupPrefetch, o.GroupPrefetch) && fmt.Sprint(x) == fmt.Sprint(y)
}
