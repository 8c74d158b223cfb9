package configuration

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/queues"
)

// VersionStore reads and changes the cluster settings in the catalog. It is safe for concurrent
// use.
type VersionStore struct {
	Replicas *replicas.Controller
	Queues   *queues.Set
	// IsStandalone is true unless the node has a cluster address.
	IsStandalone bool
	// HistorySize is the size of the history in bytes if history.max_bytes is 0.
	HistorySize config.Size
}

// State is the current version of the cluster settings, with its content.
type State struct {
	Content
	Version *catalog.ConfigVersion
	table   *catalog.Table
}

// Read returns this node's copy of the current version. The catalog of a standalone node does not
// store the files that the node's own configuration names, so they come from own.
func (s *VersionStore) Read(own *Own) *State {
	table := s.Replicas.Table()
	state := &State{Version: table.Configuration.Current(), table: table}
	if s.IsStandalone && !state.Version.IsStandalone {
		// A standalone node has a cluster's settings, as after restoring a cluster's backup. It
		// must not run that cluster's connectors. Marking every key as set by the file makes the
		// node's own file replace all of them.
		state.Version = new(*state.Version)
		state.Version.FileKeys = slices.Sorted(maps.Keys(state.Version.Settings))
	}
	state.Content = readVersion(table, state.Version)
	for key, f := range own.Files {
		if state.IsFromFile(key) {
			state.Files[key] = f
		}
	}
	return state
}

func readVersion(table *catalog.Table, v *catalog.ConfigVersion) Content {
	c := Content{Settings: v.Settings}.Clone()
	if len(v.Files) > 0 {
		cfg := v.Settings.Unresolved()
		for key, name := range v.Files {
			c.Files[key] = AccessFile{pathIn(cfg, key), table.Documents[name].Text, name}
		}
	}
	return c
}

// Routes returns the argument for connector.Connectors.Set.
func (s *State) Routes() []byte { return s.table.Configuration.Routes }

// Versions returns the versions that the catalog keeps, newest first.
func (s *State) Versions() []*catalog.ConfigVersion { return s.table.Configuration.Versions }

// FindVersion returns the content of a version that the catalog keeps.
func (s *State) FindVersion(number uint64) (Content, bool) {
	i := slices.IndexFunc(s.Versions(), func(v *catalog.ConfigVersion) bool { return v.Number == number })
	if i < 0 {
		return Content{}.Clone(), number == 0
	}
	return readVersion(s.table, s.Versions()[i]), true
}

// IsFromFile reports whether the file of a standalone node sets a key.
func (s *State) IsFromFile(key string) bool {
	_, found := slices.BinarySearch(s.Version.FileKeys, key)
	return found
}

// WithFile returns the content with the settings of a standalone node's file in place of those that
// the file had before. Settings from the API stay, unless the file removes their entry.
func (s *State) WithFile(own *Own) Content {
	c := s.Clone()
	for _, key := range s.Version.FileKeys {
		if _, stays := own.Settings[key]; !stays {
			c.Settings.Unset(key)
			delete(c.Files, key)
		}
	}
	maps.Copy(c.Settings, own.Settings)
	maps.Copy(c.Files, own.Files)
	return c
}

// A Proposal is a change of the cluster settings.
type Proposal struct {
	From *State
	Content
	// Config holds the settings of Content, resolved on this node.
	Config          *config.Config
	Author, Comment string
	// FileKeys is catalog.ConfigVersion.FileKeys.
	FileKeys []string
}

// declare returns the settings of the queues that cfg defines, by name.
func (s *VersionStore) declare(cfg *config.Config, from *State) map[string]catalog.QueueSettings {
	all := map[string]catalog.QueueSettings{}
	for name, q := range cfg.Queues.Declared {
		all[name] = catalog.QueueSettings{Queue: q}
	}
	for name, k := range cfg.Connectors {
		queue := connector.QueueOf(name)
		k.Overflow = cfg.ConnectorOverflow(name)
		all[queue] = catalog.QueueSettings{Queue: connector.Queue(&k, cfg.Queues.Defaults)}
		// The connector's URL is an unresolved reference, and its routes cannot be parsed without
		// it. Keep the queue's declaration: a change of such a connector would have been rejected.
		if old := from.table.FindQueue(queue); k.URL.IsReference() && old != nil && old.Declaration != nil {
			all[queue] = *old.Declaration
		}
	}
	if h := &cfg.History; h.Enabled {
		q := catalog.DefaultSettings()
		q.Retention, q.MaxAge, q.MaxBytes, q.MaxMessageSize, q.DedupWindow = "log", h.MaxAge, cmp.Or(h.MaxBytes, s.HistorySize), 0, 0
		// The automatic size must not depend on which node of a cluster has made the last change.
		if old := from.table.FindQueue(catalog.History); !s.IsStandalone && old != nil && h.MaxBytes == 0 && from.Settings.Unresolved().History.MaxBytes == 0 {
			q.MaxBytes = old.Settings.MaxBytes
		}
		all[catalog.History] = q
	}
	return all
}

// encode returns the catalog's command for a proposal.
func (s *VersionStore) encode(p *Proposal) *catalog.ApplyConfiguration {
	cfg, now, previous := p.Config, s.Queues.Clock().Now(), p.From.Version
	c := &catalog.ApplyConfiguration{
		Previous: previous.Number, Queues: s.declare(cfg, p.From), MaxQueues: cfg.Queues.MaxQueues, MaxPartitions: cfg.Queues.MaxPartitions,
		Unreachable: s.Replicas.UnreachableNodes(), Routes: connector.NextRoutes(p.From.Routes(), cfg.Connectors, now),
		// The default factor of queues is rounded up to an odd number.
		ReplicationFactor: cmp.Or(cfg.Cluster.ReplicationFactor, cfg.Queues.Defaults.ReplicationFactor|1),
		Backlogs:          catalog.BacklogPolicyOf(cfg),
	}
	p.From.table.MakeStorable(c)
	v := &catalog.ConfigVersion{
		Number: previous.Number + 1, ID: rand.Text(), Time: now, Author: p.Author, Comment: p.Comment,
		Settings: p.Settings, Files: map[string]string{}, FileKeys: p.FileKeys, IsStandalone: s.IsStandalone,
	}
	for key, f := range p.Files {
		if !slices.Contains(p.FileKeys, key) {
			v.Files[key] = f.Document
		}
	}
	isSameMode := previous.Number > 0 && v.IsStandalone == previous.IsStandalone
	if isSameMode && maps.Equal(v.Settings, previous.Settings) && maps.Equal(v.Files, previous.Files) && slices.Equal(v.FileKeys, previous.FileKeys) {
		return c
	}
	c.Version = v
	return c
}

// Commit makes a proposal the current version, and waits until this node's catalog has it. The
// error is catalog.ErrOutdated if p.From is not current. It wraps replog.ErrUnknown if the outcome
// is unknown. After any other error, nothing has changed.
func (s *VersionStore) Commit(ctx context.Context, p *Proposal) (number uint64, err error) {
	c := s.encode(p)
	next, err := p.From.table.Preview(c)
	if err != nil || c.Version == nil && !changesQueues(p.From.table, next) {
		return c.Previous, err
	}
	c.Subscribers = map[string]catalog.Subscribers{}
	for name := range c.Queues {
		if p.From.table.WasDeleted(name) {
			c.Subscribers[name] = s.Queues.FindRemainingSubscribers(name)
		}
	}
	for key, f := range p.Files {
		if c.Version == nil || c.Version.Files[key] == "" || s.Replicas.Document(f.Document).Version > 0 {
			continue
		}
		upload := catalog.WriteConfigDocument{Name: f.Document, ConfigDocument: catalog.ConfigDocument{Text: f.Text, Version: 1}}
		if err := s.Replicas.WriteDocument(ctx, upload); err != nil {
			return 0, fmt.Errorf("failed to store %s: %w", f.Name, err)
		}
	}
	// The command is idempotent, and the ID shows whether an earlier attempt has won.
	err = s.Replicas.ChangeAndAwait(ctx, &catalog.Change{Apply: c})
	for wasUnknown := false; err != nil; {
		if errors.Is(err, replog.ErrUnknown) && ctx.Err() == nil {
			wasUnknown, err = true, s.Replicas.ChangeAndAwait(ctx, &catalog.Change{Apply: c})
			continue
		}
		if !wasUnknown || c.Version == nil {
			return 0, err
		}
		if errors.Is(err, replog.ErrUnknown) || s.Replicas.Sync(ctx) != nil {
			return 0, fmt.Errorf("%w: %w", replog.ErrUnknown, err)
		}
		if !slices.ContainsFunc(s.Replicas.Table().Configuration.Versions, func(v *catalog.ConfigVersion) bool { return v.ID == c.Version.ID }) {
			return 0, err
		}
		break
	}
	if c.Version == nil {
		return c.Previous, nil
	}
	return c.Version.Number, nil
}

// changesQueues reports whether two tables differ in a queue, whose record a change replaces, or in
// the settings of backlogs.
func changesQueues(old, next *catalog.Table) bool {
	return !slices.Equal(old.Queues, next.Queues) || old.Configuration.Backlogs != next.Configuration.Backlogs
}

// Seed commits the cluster settings from a starting node's own configuration, if check accepts
// them. It does so on a standalone node, and in a cluster that has no version yet. Otherwise it
// changes no setting. No other node can join a cluster before its first version exists.
func (s *VersionStore) Seed(ctx context.Context, own *Own, check func(*Proposal) error) error {
	state := s.Read(own)
	if !s.IsStandalone && state.table.IsFormed() {
		return s.upgradeFormat10(ctx, own)
	}
	if err := own.Problem(); err != nil {
		return err
	}
	p, err := s.ProposeFile(state, own, "start")
	if err == nil {
		err = check(p)
	}
	if err == nil {
		_, err = s.Commit(ctx, p)
	}
	return err
}

// ProposeFile returns the proposal that puts a node's own cluster settings into effect.
func (s *VersionStore) ProposeFile(from *State, own *Own, cause string) (p *Proposal, err error) {
	p = &Proposal{From: from, Content: from.WithFile(own), Author: cause + " of " + own.Config.Node.Name}
	if s.IsStandalone {
		p.FileKeys = slices.Sorted(maps.Keys(own.Settings))
	}
	p.Config, err = own.Config.With(p.Settings)
	if e, ok := errors.AsType[*config.Error](err); ok && p.Settings[e.Key] != "" && own.Settings[e.Key] == "" {
		err = fmt.Errorf("%w\n%s was set through the admin API, and is stored in the data directory; to replace it, set it in the configuration file", err, e.Key)
	}
	return p, err
}

// ReadCurrent returns the current cluster settings of a table, with their files.
func ReadCurrent(table *catalog.Table) Content {
	return readVersion(table, table.Configuration.Current())
}
