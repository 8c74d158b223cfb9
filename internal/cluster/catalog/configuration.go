package catalog

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// Configuration holds the cluster settings and their history. It is immutable. See
// docs/design/configuration.md.
type Configuration struct {
	// Versions lists the current version and the previous ones, newest first.
	Versions []*ConfigVersion `json:"versions,omitempty"`
	// ReplicationFactor is that of the cluster, or 0 for DefaultReplicationFactor.
	ReplicationFactor int `json:"replication_factor,omitempty"`
	// Routes holds the current and former topic filters of connectors; see connector.NextRoutes.
	Routes json.RawMessage `json:"routes,omitempty"`
	// Backlogs applies to the backlogs of shared subscriptions.
	Backlogs BacklogPolicy `json:"backlogs,omitzero"`
	format10Configuration
}

// ConfigVersion is one version of the cluster settings. It is immutable.
type ConfigVersion struct {
	Number uint64 `json:"number"` // counts from 1; 0 stands for the defaults
	// ID is random. After an unknown outcome, it tells the proposer whether its change was applied.
	ID       string          `json:"id"`
	Time     int64           `json:"time"` // node time in milliseconds
	Author   string          `json:"author,omitempty"`
	Comment  string          `json:"comment,omitempty"`
	Settings config.Document `json:"settings,omitempty"`
	// Files maps the keys access.users and access.rules to the documents with their content.
	Files map[string]string `json:"files,omitempty"`
	// FileKeys lists the keys of Settings that the file of a standalone node sets, sorted.
	FileKeys []string `json:"file_keys,omitempty"`
	// IsStandalone is true if a standalone node has written the version.
	IsStandalone bool `json:"standalone,omitempty"`
}

// FilePrefix begins the names of the documents in ConfigVersion.Files. The rest is a digest of the
// content.
const FilePrefix = "file/"

// Current returns the current version.
func (c *Configuration) Current() *ConfigVersion {
	if len(c.Versions) == 0 {
		return new(ConfigVersion)
	}
	return c.Versions[0]
}

// IsFormed reports whether the cluster has its first version of the settings. Other nodes may then
// join it, and no start changes its settings any more.
func (t *Table) IsFormed() bool {
	v := t.Configuration.Current()
	return v.Number > 0 && !v.IsStandalone || t.NextNode > 2
}

// ApplyConfiguration is the change that replaces the cluster settings, together with everything in
// the catalog that derives from them. It changes nothing if it fails. The error is ErrOutdated
// unless Previous is the number of the current version.
type ApplyConfiguration struct {
	Previous uint64 `json:"previous"`
	// Version is the new version. It is nil if the settings stay the same, and only what derives
	// from them, such as Queues, is updated.
	Version *ConfigVersion `json:"version,omitempty"`
	// Queues holds all declared queues by name, including those of connectors and of the history.
	Queues map[string]QueueSettings `json:"queues,omitempty"`
	// Subscribers is CreateQueue.Subscribers for the queues that are created again.
	Subscribers map[string]Subscribers `json:"subscribers,omitempty"`
	// MaxQueues and MaxPartitions exclude the history.
	MaxQueues         int             `json:"max_queues,omitempty"`
	MaxPartitions     int             `json:"max_partitions,omitempty"`
	Unreachable       []uint64        `json:"unreachable,omitempty"` // as in CreateQueue
	ReplicationFactor int             `json:"replication_factor,omitempty"`
	Routes            json.RawMessage `json:"routes,omitempty"`
	Backlogs          BacklogPolicy   `json:"backlogs,omitzero"`
	format10Apply
}

// ErrDeclared means that a queue cannot be changed directly, because the configuration defines it.
var ErrDeclared = errors.New("queue: the configuration defines this queue")

// Limits of the history of versions.
const (
	maxVersions = 20
	// maxFormerBytes limits the settings and files that only previous versions have. The version
	// before the current one is always kept.
	maxFormerBytes = 16 << 20
)

// Preview returns the table after a change of the configuration, without modifying t.
func (t *Table) Preview(c *ApplyConfiguration) (*Table, error) {
	if c.Previous != t.Configuration.Current().Number {
		return nil, ErrOutdated
	}
	next := t.Next()
	next.Configuration.ReplicationFactor, next.Configuration.Routes = c.ReplicationFactor, c.Routes
	next.setBacklogPolicy(c.Backlogs)
	if err := next.declareQueues(c); err != nil {
		return nil, err
	}
	if len(t.Nodes) > 0 && next.ReplicationFactor() != t.ReplicationFactor() {
		next.assignVoters()
		next.adjustReplicas(0)
		next.rebalance()
	}
	return next, nil
}

func (t *Table) applyConfiguration(c *ApplyConfiguration) (uint64, error) {
	if t.Level >= feature.Keep {
		t.adoptLateChange(c)
	}
	next, err := t.Preview(c)
	if err != nil {
		return 0, err
	}
	if c.Version != nil {
		for _, name := range c.Version.Files {
			// A concurrent change may have deleted the document with the file's content.
			if t.Documents[name].Version == 0 {
				return 0, ErrOutdated
			}
		}
		next.addVersion(c)
	}
	*t = *next
	return t.Configuration.Current().Number, nil
}

// declareQueues creates and alters queues so that they agree with c.Queues. A queue that is not
// declared any more stops capturing topics, and keeps its messages.
func (t *Table) declareQueues(c *ApplyConfiguration) error {
	for i, old := range t.Queues {
		if _, stays := c.Queues[old.Name]; old.Declaration != nil && !stays {
			r := *old // copy the record, because readers may hold the old one
			r.Declaration, r.Settings.Capture = nil, []string{}
			t.Queues[i] = &r
		}
	}
	// The sorted order is the same on all replicas, and handles each source queue before its
	// dead-letter queue.
	for _, name := range slices.Sorted(maps.Keys(c.Queues)) {
		if err := t.declareQueue(c, name); err != nil {
			return fmt.Errorf("queue %s: %w", name, err)
		}
	}
	return nil
}

func (t *Table) declareQueue(c *ApplyConfiguration, name string) (err error) {
	declared := c.Queues[name]
	switch old := t.FindQueue(name); {
	case old == nil:
		_, err = t.create(&CreateQueue{
			Name: name, Settings: declared, Unreachable: c.Unreachable, Subscribers: c.Subscribers[name],
			MaxQueues: t.LimitFor(name, c.MaxQueues), MaxPartitions: t.LimitFor(name, c.MaxPartitions),
		})
	case declared.Partitions != len(old.Groups):
		return fmt.Errorf("%w: it has %d, but the configuration declares %d; set 'partitions: %[2]d', or remove the declaration and delete the queue first",
			ErrPartitions, len(old.Groups), declared.Partitions)
	case old.Declaration != nil && old.Declaration.Equal(&declared):
		return nil
	default:
		settings := declared
		if old.Declaration != nil && old.Declaration.Paused == declared.Paused {
			settings.Paused = old.Settings.Paused // an operator may have paused or resumed it
		}
		t.setDeclaration(name, nil)
		_, err = t.alter(&AlterQueue{Name: name, Settings: settings})
	}
	if err == nil {
		t.setDeclaration(name, &declared)
	}
	return err
}

func (t *Table) setDeclaration(name string, s *QueueSettings) {
	i, _ := t.find(name)
	r := *t.Queues[i] // copy the record, because readers may hold the old one
	r.Declaration, r.Inherited = s, nil
	t.Queues[i] = &r
}

// LimitFor converts a configured limit on queues or partitions into the limit for a CreateQueue of
// the named queue. The configured limit excludes the history queue, but CreateQueue counts it. 0
// means no limit.
func (t *Table) LimitFor(name string, limit int) int {
	switch {
	case name == History || limit == 0:
		return 0
	case t.FindQueue(History) != nil:
		return limit + 1
	}
	return limit
}

// addVersion records a new version, and deletes the oldest ones with their files.
func (t *Table) addVersion(c *ApplyConfiguration) {
	config := &t.Configuration
	config.addReplaced(c.Replaced)
	config.Versions = slices.Concat([]*ConfigVersion{c.Version}, config.Versions)
	used, size := map[string]bool{}, 0
	for i, v := range config.Versions {
		for _, name := range v.Files {
			if !used[name] && i > 0 {
				size += len(t.Documents[name].Text)
			}
		}
		for key, value := range v.Settings {
			size += len(key) + len(value)
		}
		if i == maxVersions || i > 1 && size > maxFormerBytes {
			config.Versions = config.Versions[:i]
			break
		}
		for _, name := range v.Files {
			used[name] = true
		}
	}
	isUnused := func(name string) bool { return strings.HasPrefix(name, FilePrefix) && !used[name] }
	maps.DeleteFunc(t.Documents, func(name string, _ ConfigDocument) bool { return isUnused(name) })
	maps.DeleteFunc(t.Uploads, func(name string, _ DocumentUpload) bool { return isUnused(name) })
}
