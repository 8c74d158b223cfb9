package storage

import (
	"errors"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// AssignNewIdentity gives the data directory of a stopped standalone node a new cluster ID, and
// returns the old and the new ID. All data stays. It returns vfs.ErrLocked while a node uses the
// directory.
func AssignNewIdentity(path string) (old, assigned string, err error) {
	dir, err := datadir.OpenReadOnly(vfs.OS{}, path)
	if err != nil {
		return "", "", err
	}
	defer dir.Close()
	var nodes []any
	if err := dir.ReadJSON(datadir.NodesFile, &nodes); err != nil || len(nodes) > 1 {
		return "", "", errors.Join(err, errors.New("the directory belongs to a cluster, whose nodes share their identity; start a new node with an empty directory instead"))
	}
	id, err := dir.Identity()
	if err != nil {
		return "", "", err
	}
	old, id.Cluster = id.Cluster, datadir.NewID()
	return old, id.Cluster, errors.Join(dir.Remove(datadir.PredecessorFile), dir.SetIdentity(id))
}
