package catalog

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// declareAtBase returns the change that a node at feature.Base proposes for the given settings.
func declareAtBase(given config.Document) *ApplyConfiguration {
	cfg := given.Unresolved()
	c := &ApplyConfiguration{Version: &ConfigVersion{Number: 1, Settings: given}, Queues: map[string]QueueSettings{}, Backlogs: BacklogPolicyOf(cfg)}
	for name, q := range cfg.Queues.Declared {
		c.Queues[name] = QueueSettings{q}
	}
	for name, k := range cfg.Connectors {
		s := DefaultSettings()
		s.MaxBytes, s.Overflow, s.GroupExpiry = k.MaxBytes, cfg.ConnectorOverflow(name), 0
		c.Queues[connectorQueuePrefix+name] = s
	}
	Empty().MakeStorable(c)
	return c
}

func TestRaisedLevelReplacesOnlyDefaultLimits(t *testing.T) {
	given := config.Document{
		"queues.declared.plain": "{}", "queues.declared.zero": "{}", "queues.declared.zero.max_bytes": `"0"`, "queues.declared.zero.group_expiry": `"7d"`,
		"connectors.plain": "{}", "connectors.sized": "{}", "connectors.sized.max_bytes": `"10GiB"`, "limits.group_backlog_expiry": `"5m"`,
	}
	for _, isLate := range []bool{false, true} {
		table := Empty()
		apply := func(c *Change) {
			t.Helper()
			if _, err := table.Apply(c.Encode()); err != nil {
				t.Fatal(err)
			}
		}
		declare, raise := &Change{Apply: declareAtBase(given)}, &Change{Raise: &RaiseLevel{Level: feature.Keep}}
		apply(&Change{Create: &CreateQueue{Name: "created", Settings: table.Storable("created", DefaultSettings())}})
		letters := table.Storable("created.dlq", new(DefaultSettings()).ForDeadLetters())
		apply(&Change{Create: &CreateQueue{Name: "created.dlq", Settings: letters, Inherited: &letters}})
		apply(&Change{JoinBacklog: &JoinBacklog{Name: "$share/g/jobs", Create: true}})
		if isLate {
			declare, raise = raise, declare
		}
		apply(declare)
		if text, _ := json.Marshal(table); !isLate && bytes.Contains(text, []byte("auto")) {
			t.Errorf("the table at the base level has the value auto: %s", text)
		}
		apply(raise)
		for name, want := range map[string]string{
			"created": "auto auto reject", "created.dlq": "auto auto reject", "plain": "auto auto reject", "zero": "0 7d reject",
			"connector.plain": "auto 0 auto", "connector.sized": "10GiB 0 drop_oldest", "$share/g/jobs": "auto 0 drop_oldest",
		} {
			s := table.FindQueue(name).Settings
			if got := s.Get("max_bytes") + " " + s.Get("group_expiry") + " " + s.Overflow; got != want {
				t.Errorf("late: %v, %s: got %s, want %s", isLate, name, got, want)
			}
		}
		if got := table.Configuration.Backlogs.Expiry; got != baseBacklogExpiry {
			t.Errorf("late: %v: the explicit expiry of backlogs has become %d", isLate, got)
		}
	}
}

func TestExplicitAutoNeedsTheLevel(t *testing.T) {
	c := Change{Apply: declareAtBase(config.Document{"limits.max_group_backlog_bytes": `"auto"`})}
	if level, what := c.RequiredLevel(); level != feature.Keep {
		t.Errorf("%s needs level %d", what, level)
	}
}
