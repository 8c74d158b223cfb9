package queues

import (
	"fmt"
	"hash/fnv"
	"hash/maphash"
	"slices"
	"strings"
	"sync"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug/births"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// birthScope returns partition.Settings.BirthScope for the named queue. A connector's queue indexes
// Sparkplug B birth certificates if it captures them; see config.Connector.BirthFilters. The result
// changes with any setting that decides which certificates reach a partition.
func birthScope(s *catalog.QueueSettings, name string) int64 {
	filters := slices.DeleteFunc(slices.Clone(s.Capture), func(f string) bool { return !config.IsBirthFilter(f) })
	if len(filters) == 0 || !strings.HasPrefix(name, ConnectorGroup+".") {
		return 0
	}
	slices.Sort(filters)
	if s.Partitions > 1 {
		filters = append(filters, s.PartitionKey)
	}
	h := fnv.New64a()
	fmt.Fprintf(h, "%q", filters)
	return int64(h.Sum64()>>5) + 1
}

// FindBirth returns the payload and the offset of the Sparkplug B birth certificate that applies to
// a message on the topic t at the given offset. It uses the local replica. The caller must not
// modify the payload.
func (p *Partition) FindBirth(t births.Topic, offset uint64) (payload []byte, at uint64, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.machine.Births().Find(t, offset)
}

// BirthBytes returns the memory that Sparkplug B birth certificates use in the local replica.
func (p *Partition) BirthBytes() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.machine.Births().Bytes()
}

// propPosition is the name of the user property that holds the position at which a Sparkplug B
// message was first stored, as QUEUE-ID/PARTITION/OFFSET. It follows propArrival, so that a
// redriven message still refers to the birth certificate that preceded it.
const propPosition = "source-position"

// appendPosition appends the propPosition property if l is a Sparkplug B message.
func (p *Partition) appendPosition(props mqtt.UserProperties, l *partition.DeadLetter) mqtt.UserProperties {
	if _, ok := births.ParseTopic(string(l.Message.Topic)); !ok {
		return props
	}
	return props.Append(propPosition, fmt.Sprintf("%d/%d/%d", p.queue.ID, p.Number, l.Offset))
}

// CutPosition takes the topic of a redriven message and the properties that CutArrival returned. It
// returns the offset at which a Sparkplug B message was first stored, and the remaining properties.
// ok is false for other messages, and if that offset is not one of p.
func (p *Partition) CutPosition(topic, props []byte) (offset uint64, ok bool, rest []byte) {
	if _, ok := births.ParseTopic(string(topic)); !ok {
		return 0, false, props
	}
	value, rest, _ := cutUserProperty(props, propPosition)
	var queue uint64
	var number int
	_, err := fmt.Sscanf(string(value), "%d/%d/%d", &queue, &number, &offset)
	return offset, err == nil && queue == p.queue.ID && number == p.Number, rest
}

// Sparkplug B publishes at QoS 0, so an edge node does not notice if a partition fails to store its
// birth certificate, for example while the disk is low. Later data would then get the names of the
// previous certificate. The publisher's node therefore remembers the failure, and stores an empty
// certificate before the next data of that edge node or device.

// lostBirths holds the hashed topics whose last birth certificate was not stored.
type lostBirths struct {
	mu     sync.Mutex
	topics map[uint64]bool // guarded by mu
}

// maxLostBirths limits lostBirths. Further failures are only reported as drops.
const maxLostBirths = 1 << 18

var lostBirthSeed = maphash.MakeSeed()

// set marks or unmarks a topic, and reports whether it was marked.
func (l *lostBirths) set(t births.Topic, lost bool) (was bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !lost && len(l.topics) == 0 {
		return false
	} else if l.topics == nil {
		l.topics = map[uint64]bool{}
	}
	key := maphash.Comparable(lostBirthSeed, t)
	was = l.topics[key]
	if !lost {
		delete(l.topics, key)
	} else if len(l.topics) < maxLostBirths {
		l.topics[key] = true
	}
	return was
}

// IndexesBirths reports whether the queue indexes Sparkplug B birth certificates.
func (q *Queue) IndexesBirths() bool { return q.limits.Load().BirthScope != 0 }

// SetBirthLost records whether p has failed to store the last birth certificate with the topic t.
// It does nothing for other topics.
func (p *Partition) SetBirthLost(t births.Topic, lost bool) {
	if t.IsBirth() {
		p.lostBirths.set(t, lost)
	}
}

// PrepareSparkplug must be called before a message with the topic t is proposed to p. It proposes
// an empty birth certificate for each lost one that the message depends on. It does not block.
func (p *Partition) PrepareSparkplug(t births.Topic, now int64) {
	p.SetBirthLost(t, false)
	for _, birth := range [...]births.Topic{t.NodeBirth(), t.Birth()} {
		if p.lostBirths.set(birth, false) {
			p.Store(&partition.Message{Topic: []byte(birth.String()), Captured: true}, now, func(_ partition.AppendOutcome, err error) {
				if err != nil {
					p.lostBirths.set(birth, true)
				}
			})
		}
	}
}
