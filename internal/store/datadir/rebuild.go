package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

const (
	rebuildFile     = "REBUILD"
	quarantineInfix = ".damaged-"
)

// Rebuild records that this node has found damaged data, and must therefore rejoin its cluster as a
// new, empty member. The zero value means that this has never happened.
type Rebuild struct {
	Cluster string `json:"cluster"` // ID of the cluster that the node must rejoin
	// Folder is the directory's ID (Identity.Folder) at the time when the damage was found.
	// QuarantineLog assigns a new ID. If the directory still has this ID, the damaged data has
	// therefore not been quarantined yet.
	Folder string `json:"folder"`
	Cause  string `json:"cause"`
	// Predecessors lists the former node numbers of this directory, which it no longer uses. Once
	// the current node number is added to the list, the rebuild can no longer be canceled.
	Predecessors []uint64 `json:"predecessors,omitempty"`
}

// ReadRebuild returns the stored Rebuild. id is the directory's current identity. ReadRebuild
// returns the zero value if no Rebuild is stored, or if the directory has since joined another
// cluster.
func (d *Dir) ReadRebuild(id Identity) (r Rebuild, err error) {
	err = d.ReadJSON(rebuildFile, &r)
	if id.IsMember() && id.Cluster != r.Cluster {
		r = Rebuild{}
	}
	return r, err
}

// WriteRebuild durably replaces the stored Rebuild.
func (d *Dir) WriteRebuild(r Rebuild) error {
	b, _ := json.Marshal(r) // cannot fail: only numbers and strings
	return d.Write(rebuildFile, string(b)+"\n")
}

// QuarantineName returns the name to which the Log or State directory is renamed when it is
// quarantined. The parameter node is the node number that the data belonged to.
func QuarantineName(name string, node uint64) string { return fmt.Sprint(name, quarantineInfix, node) }

// QuarantineLog sets the log directory aside by renaming it; see QuarantineName. It then gives the
// data directory a new identity that belongs to no cluster. An interrupted call must be repeated
// before the log is opened.
func (d *Dir) QuarantineLog(node uint64) (Identity, error) {
	err := d.fs.Rename(path.Join(d.path, Log), path.Join(d.path, QuarantineName(Log, node)))
	if err == nil || errors.Is(err, vfs.ErrNotExist) {
		err = d.Remove(LogEnd) // also syncs the rename
	}
	if err != nil {
		return Identity{}, err
	}
	id := Identity{Folder: NewID()}
	return id, d.SetIdentity(id)
}

// ListQuarantined returns the sorted names of the quarantined directories.
func (d *Dir) ListQuarantined() ([]string, error) {
	names, err := d.fs.List(d.path)
	return slices.DeleteFunc(names, func(name string) bool { return !strings.Contains(name, quarantineInfix) }), err
}
