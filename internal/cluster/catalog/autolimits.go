package catalog

import (
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// A catalog below feature.Keep cannot store the value auto. It stores the fixed defaults of
// feature.Base instead, and the change that raises the level replaces them.

// The defaults of feature.Base. That of a queue's max_bytes is 0.
const (
	baseGroupExpiry    = config.Week
	baseBacklogBytes   = 256 * config.MiB
	baseBacklogExpiry  = 5 * 60 * 1000 // in milliseconds
	baseConnectorBytes = 10 * config.GiB
)

// connectorQueuePrefix begins the names of the connectors' queues.
const connectorQueuePrefix = "connector."

// Storable returns the settings of the named queue in a form that every node can store.
func (t *Table) Storable(name string, s QueueSettings) QueueSettings {
	if t.Level >= feature.Keep {
		return s
	}
	isConnector := strings.HasPrefix(name, connectorQueuePrefix) && !IsDeadLetterQueue(name)
	if s.MaxBytes == config.Auto && isConnector {
		s.MaxBytes = baseConnectorBytes
	}
	if s.Overflow == "auto" && isConnector {
		s.Overflow = "drop_oldest"
	} else if s.Overflow == "auto" {
		s.Overflow = "reject"
	}
	s.MaxBytes, s.GroupExpiry = config.Or(s.MaxBytes, 0), config.Or(s.GroupExpiry, baseGroupExpiry)
	return s
}

// MakeStorable applies Storable to the queues and the backlog policy of c.
func (t *Table) MakeStorable(c *ApplyConfiguration) {
	for name, s := range c.Queues {
		c.Queues[name] = t.Storable(name, s)
	}
	if p := &c.Backlogs; t.Level < feature.Keep {
		p.MaxBytes, p.Expiry = config.Or(p.MaxBytes, baseBacklogBytes), config.Or(p.Expiry, baseBacklogExpiry)
	}
}

// adoptAutoLimits gives the value auto to the limits that have a default of feature.Base.
func (t *Table) adoptAutoLimits() {
	given := t.Configuration.Current().Settings
	t.setBacklogPolicy(adoptBacklogPolicy(t.Configuration.Backlogs, given))
	for i, old := range t.Queues {
		if IsBacklog(old.Name) {
			continue
		}
		r := *old // copy the record, because readers may hold the old one
		r.Settings = adoptQueueSettings(r.Name, r.Settings, given)
		for _, s := range []**QueueSettings{&r.Declaration, &r.Inherited} {
			if *s != nil {
				*s = new(adoptQueueSettings(r.Name, **s, given))
			}
		}
		t.Queues[i] = &r
	}
}

// adoptLateChange does the work of adoptAutoLimits for a change whose proposer may not have seen
// the level rise yet.
func (t *Table) adoptLateChange(c *ApplyConfiguration) {
	given := t.Configuration.Current().Settings
	if c.Version != nil {
		given = c.Version.Settings
	}
	if c.Backlogs.MaxBytes == baseBacklogBytes || c.Backlogs.Expiry == baseBacklogExpiry {
		c.Backlogs = adoptBacklogPolicy(c.Backlogs, given)
	}
	for name, s := range c.Queues {
		if s.GroupExpiry == baseGroupExpiry || s.MaxBytes == baseConnectorBytes {
			c.Queues[name] = adoptQueueSettings(name, s, given)
		}
	}
}

func adoptBacklogPolicy(p BacklogPolicy, given config.Document) BacklogPolicy {
	if given["limits.max_group_backlog_bytes"] == "" {
		p.MaxBytes = config.Auto
	}
	if given["limits.group_backlog_expiry"] == "" {
		p.Expiry = config.Auto
	}
	return p
}

// adoptQueueSettings replaces the defaults of feature.Base, unless the cluster settings give them
// explicitly. A queue that was created through the admin API has no record of which were explicit.
func adoptQueueSettings(name string, s QueueSettings, given config.Document) QueueSettings {
	source := SourceOf(name)
	isDefault := func(key string) bool {
		return given["queues.defaults."+key] == "" && given["queues.declared."+name+"."+key] == "" && given["queues.declared."+source+"."+key] == ""
	}
	rest, isOfConnector := strings.CutPrefix(name, connectorQueuePrefix)
	connector, _, isSecondary := strings.Cut(rest, ".")
	switch section := "connectors." + connector; {
	case isOfConnector && s.MaxBytes == baseConnectorBytes && given[section+".max_bytes"] == "":
		s.MaxBytes = config.Auto
		if s.Overflow == "drop_oldest" && given[section+".overflow"] == "" {
			s.Overflow = "auto"
		}
		if isSecondary && s.Overflow == "auto" {
			s.Overflow = "reject"
		}
	case s.MaxBytes == 0 && isDefault("max_bytes"):
		s.MaxBytes = config.Auto
	}
	if s.GroupExpiry == baseGroupExpiry && (name == History || IsDeadLetterQueue(name) && given["queues.declared."+name+".group_expiry"] == "" || isDefault("group_expiry")) {
		s.GroupExpiry = config.Auto
	}
	return s
}
