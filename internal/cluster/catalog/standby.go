package catalog

import (
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/internal/store/feature"
)

// Standby is the catalog's record of a standby. It is not among the nodes, so that nothing waits
// for it or counts it, except the feature level.
type Standby struct {
	Name     string        `json:"name"`
	Folder   string        `json:"folder"`   // see Node.Folder
	Supports feature.Level `json:"supports"` // the highest feature level of its version
}

// SetStandby is the change that adds or updates a standby, or removes the one with the given name.
type SetStandby struct {
	Standby
	IsRemoved bool `json:"is_removed,omitempty"`
}

// ErrStandbyName means that a standby with another data directory has the name.
var ErrStandbyName = errors.New("queue: another standby has this name")

// FindStandby returns the standby with the given data directory, or nil.
func (t *Table) FindStandby(folder string) *Standby {
	if i := slices.IndexFunc(t.Standbys, func(s Standby) bool { return s.Folder == folder }); i >= 0 {
		return &t.Standbys[i]
	}
	return nil
}

// CheckStandby returns the error with which the catalog would reject a standby.
func (t *Table) CheckStandby(s *Standby) error {
	if slices.ContainsFunc(t.Standbys, func(o Standby) bool { return o.Name == s.Name && o.Folder != s.Folder }) {
		return ErrStandbyName
	}
	return t.CheckNodeLevel(s.Name, s.Supports)
}

func (t *Table) setStandby(c *SetStandby) error {
	others := slices.DeleteFunc(slices.Clone(t.Standbys), func(s Standby) bool { return s.Folder == c.Folder || c.IsRemoved && s.Name == c.Name })
	if c.IsRemoved && len(others) == len(t.Standbys) {
		return ErrNoNode
	} else if !c.IsRemoved {
		if err := t.CheckStandby(&c.Standby); err != nil {
			return err
		}
		others = append(others, c.Standby)
	}
	t.Standbys = others
	return nil
}
