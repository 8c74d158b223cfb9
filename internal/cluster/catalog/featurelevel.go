package catalog

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/store/feature"
)

// RaiseLevel is the change that raises the feature level of the cluster.
type RaiseLevel struct {
	Level feature.Level `json:"level"`
	// Nodes lists the nodes that are known to support Level. The change is rejected if the cluster
	// has any other node, such as one that joined after the change was proposed.
	Nodes []uint64 `json:"nodes"`
}

// ErrNodeTooOld means that a node cannot join because it does not support the cluster's level.
var ErrNodeTooOld = errors.New("the node's version is too old for this cluster")

func (t *Table) raiseLevel(c *RaiseLevel) error {
	switch {
	case slices.ContainsFunc(t.Nodes, func(n Node) bool { return !slices.Contains(c.Nodes, n.Number) }):
		return ErrOutdated
	case slices.ContainsFunc(t.Standbys, func(s Standby) bool { return s.Supports < c.Level }):
		return ErrOutdated
	case c.Level > feature.Supported():
		return feature.Unsupported(c.Level, ErrCommand)
	}
	if t.Level < feature.Keep && c.Level >= feature.Keep {
		t.beginRevocationSweep()
		t.adoptAutoLimits()
	}
	t.Level = max(t.Level, c.Level)
	return nil
}

// CheckNodeLevel returns ErrNodeTooOld if the named node does not support the cluster's feature
// level. The second argument is the highest level that the node supports.
func (t *Table) CheckNodeLevel(name string, supported feature.Level) error {
	if supported >= t.Level {
		return nil
	}
	return fmt.Errorf("%w: the cluster is at feature level %d, and node %s supports level %d; upgrade that node", ErrNodeTooOld, t.Level, name, supported)
}

// RequiredLevel returns the feature level that the change needs, and the name of the feature for
// use in error messages. Every new kind of change, and every new field of a change, must be covered
// here.
func (c *Change) RequiredLevel() (level feature.Level, what string) {
	var key string
	switch {
	case c.Create != nil:
		level, key = feature.OfQueue(&c.Create.Settings.Queue)
	case c.Alter != nil:
		level, key = feature.OfQueue(&c.Alter.Settings.Queue)
	case c.SpreadBacklog != nil, c.OpenLayout != nil:
		return feature.Keep, "spreading a backlog"
	case c.Standby != nil:
		return feature.Keep, "a standby"
	case c.Apply != nil:
		if v := c.Apply.Version; v != nil && v.Settings.FindAuto() != "" {
			return feature.Keep, "the value auto of " + v.Settings.FindAuto()
		}
		if v := c.Apply.Version; v != nil && v.Settings.HasOpenAudience() {
			return feature.Keep, "a list or the value any in access.jwt.audience"
		}
		if v := c.Apply.Version; v != nil && v.Settings.HasCompression() {
			return feature.Keep, "a connector's compression setting"
		}
		if v := c.Apply.Version; v != nil && v.Settings.HasRetainedExpiry() {
			return feature.Keep, "mqtt.retained_expiry"
		}
		for _, s := range c.Apply.Queues {
			if l, k := feature.OfQueue(&s.Queue); l > level {
				level, key = l, k
			}
		}
	}
	return level, "queue setting " + key
}

// CheckCommand returns an ErrCommand if Apply would not be able to decode data. Such a command must
// not be proposed: once committed, it stops every replica.
func CheckCommand(data []byte) error {
	_, err := decodeChange(data)
	return err
}

func decodeChange(data []byte) (*Change, error) {
	c := new(Change)
	if err := decodeStrictly(data, c); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCommand, err)
	}
	if *c == (Change{}) {
		return nil, fmt.Errorf("%w: the command is empty", ErrCommand)
	}
	return c, nil
}

// decodeStrictly decodes a command or a snapshot into v. An unknown field is an error: newer
// replicas may act on that field, so ignoring it could make the replicas diverge.
func decodeStrictly(data []byte, v any) error {
	if len(data) == 0 || data[0] != catalogVersion {
		return fmt.Errorf("unsupported catalog data format; expected format version %d", catalogVersion)
	}
	d := json.NewDecoder(bytes.NewReader(data[1:]))
	d.DisallowUnknownFields()
	if err := d.Decode(v); err != nil {
		return err
	}
	if len(bytes.TrimSpace(data[1+d.InputOffset():])) > 0 {
		return errors.New("unexpected data after the JSON object")
	}
	return nil
}

// snapshotLevel returns the feature level that a snapshot declares, even if the rest of the
// snapshot cannot be decoded. It returns feature.Base if the snapshot declares no level.
func snapshotLevel(data []byte) feature.Level {
	var head struct {
		Level feature.Level `json:"level"`
	}
	_ = json.Unmarshal(data[1:], &head) // the caller reports the decoding error
	return head.Level
}
